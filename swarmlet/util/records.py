"""dataclasses.dataclass, for programs that define hundreds of records and start often.

    from swarmlet.util.records import dataclass

The standard library writes and compiles six functions for each frozen class when its module is
loaded: with 500 classes that was a third of the daemon's start. Here a class shares its functions
with the others, but for __init__, which is compiled when the first object is made.

Frozen classes are frozen for the type checker, which knows no difference between the two. At run
time their fields can be set: a check would cost more than making the object. All else is as in the
standard library, which does what is not asked for with frozen=True.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from operator import attrgetter
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]


def _frozen(cls: Any, options: dict[str, Any]) -> Any:
    cls.__doc__ = cls.__doc__ or cls.__name__  # else a signature is worked out for it
    # The standard library lets only frozen classes inherit from frozen ones, and only from those.
    inherits = hasattr(cls, "__dataclass_params__")
    make = dataclasses.dataclass(init=False, repr=False, eq=False, frozen=inherits, **options)
    made: Any = make(cls)
    made.__dataclass_params__.frozen = True
    if inherits:
        del made.__setattr__, made.__delattr__
    own = vars(made)
    if "__init__" not in own:
        made.__init__ = _first_init(made)
    if "__repr__" not in own:
        made.__repr__ = _repr
    if "__eq__" not in own:
        made.__eq__, hash_of = _comparing([f.name for f in dataclasses.fields(made) if f.compare])
        if own.get("__hash__") is None:
            made.__hash__ = hash_of
    return made


def _first_init(cls: Any) -> Callable[..., None]:
    def first(self: Any, *args: Any, **kwargs: Any) -> None:
        """Put the real one in this one's place."""
        cls.__init__ = _made_init(cls)
        cls.__init__(self, *args, **kwargs)

    return first


def _made_init(cls: Any) -> Callable[..., None]:
    """The standard library's __init__, without a class that it would have to make around it."""
    known: dict[str, Any] = {"_UNSET": dataclasses.MISSING}
    arguments: list[str] = []
    by_name: list[str] = []
    body: list[str] = []
    for field in dataclasses.fields(cls):
        name, value, default = field.name, field.name, ""
        if field.default_factory is not dataclasses.MISSING:
            known[f"_make_{name}"] = field.default_factory
            default, value = "_UNSET", f"_make_{name}()"
            if field.init:
                value += f" if {name} is _UNSET else {name}"
        elif field.default is not dataclasses.MISSING:
            known[f"_default_{name}"] = field.default
            default = f"_default_{name}"
            value = name if field.init else default
        elif not field.init:
            continue  # for __post_init__ to set
        if field.init:
            argument = f"{name}={default}" if default else name
            (by_name if field.kw_only else arguments).append(argument)
        body.append(f"self.{name} = {value}")
    if hasattr(cls, "__post_init__"):
        body.append("self.__post_init__()")
    words = ", ".join(["self", *arguments, *(["*", *by_name] if by_name else [])])
    exec(f"def __init__({words}):\n " + "\n ".join(body or ["pass"]), known)
    made: Callable[..., None] = known["__init__"]
    made.__qualname__ = f"{cls.__qualname__}.__init__"
    return made


def _repr(self: Any) -> str:
    shown = [f"{f.name}={getattr(self, f.name)!r}" for f in dataclasses.fields(self) if f.repr]
    return f"{type(self).__qualname__}({', '.join(shown)})"


def _comparing(names: list[str]) -> tuple[Callable[[Any, Any], Any], Callable[[Any], int]]:
    """Return __eq__ and __hash__ of a class whose fields have these *names*."""
    values: Callable[[Any], Any] = attrgetter(*names) if names else lambda _: ()

    def equal(self: Any, other: Any) -> Any:
        return values(self) == values(other) if type(self) is type(other) else NotImplemented

    def hashed(self: Any) -> int:
        return hash(values(self))

    return equal, hashed


if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(cls=None, /, *, frozen=False, slots=False, kw_only=False, **others):
        if frozen and not others:
            return lambda cls: _frozen(cls, {"slots": slots, "kw_only": kw_only})
        return dataclasses.dataclass(cls, frozen=frozen, slots=slots, kw_only=kw_only, **others)
