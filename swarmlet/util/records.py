"""dataclasses.dataclass, for programs that define hundreds of records and start often.

    from swarmlet.util.records import dataclass

The standard library writes and compiles six functions for each frozen class when its module is
loaded: with 500 classes that was a third of the daemon's start. Here a class shares its functions
with the others, but for __init__, which is compiled when the first object is made.

Refusing assignments to a frozen class makes each object slower to create. So in production only the
type checker refuses them. With SWARMLET_CHECK_FROZEN in the environment, as in all tests, they
raise FrozenInstanceError. Classes that are not frozen are the standard library's.

Mappings in records are typed Mapping. Their defaults, and what is decoded, are frozendicts.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable
from operator import attrgetter
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]

CHECKS_FROZEN = bool(os.environ.get("SWARMLET_CHECK_FROZEN"))


def _frozen(cls: Any, options: dict[str, Any]) -> Any:
    cls.__doc__ = cls.__doc__ or cls.__name__  # else a signature is worked out for it
    # The standard library lets only frozen classes inherit from frozen ones, and only from those.
    inherits = hasattr(cls, "__dataclass_params__")
    make = dataclasses.dataclass(init=False, repr=False, eq=False, frozen=inherits, **options)
    made: Any = make(cls)
    made.__dataclass_params__.frozen = True
    if inherits:
        del made.__setattr__, made.__delattr__
    if CHECKS_FROZEN:
        made.__setattr__ = made.__delattr__ = _refuse
        made.__setstate__ = _set_state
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


def _refuse(self: Any, name: str, *_: object) -> None:
    raise dataclasses.FrozenInstanceError(f"cannot change {name!r} of a {type(self).__name__}")


def _set_state(self: Any, state: Any) -> None:
    """For pickle and copy, which would assign the slots."""
    for values in state if isinstance(state, tuple) else (state,):
        for name, value in (values or {}).items():
            object.__setattr__(self, name, value)


def _first_init(cls: Any) -> Callable[..., None]:
    def first(self: Any, *args: Any, **kwargs: Any) -> None:
        """Put the real one in this one's place."""
        cls.__init__ = _made_init(cls)
        cls.__init__(self, *args, **kwargs)

    return first


def _made_init(cls: Any) -> Callable[..., None]:
    """The standard library's __init__, without a class that it would have to make around it."""
    known: dict[str, Any] = {"_UNSET": dataclasses.MISSING, "_set": object.__setattr__}
    is_checked = cls.__setattr__ is _refuse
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
        body.append(f"_set(self, {name!r}, {value})" if is_checked else f"self.{name} = {value}")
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
