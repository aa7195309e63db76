"""dataclasses.dataclass, for values that are made with every command, or have many classes.

Pure. Frozen classes are frozen for the type checker, which knows no difference between the two. At
run time their fields can be set: the check takes four times as long as making the value does.

The standard library compiles six functions for a frozen class when its module is loaded, which for
the events of trace.py alone is a seventh of the time that a server takes to load. Here only
__init__ is compiled. (swarmlet has the like for its records; this package depends on none of it.)
"""

from __future__ import annotations

import dataclasses
from operator import attrgetter
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]


def _value_class(cls: Any, options: dict[str, Any]) -> Any:
    assert not vars(cls).keys() & {"__eq__", "__hash__", "__repr__"}, "they would be replaced"
    cls.__doc__ = cls.__doc__ or cls.__name__  # else a signature is worked out for it
    made: Any = dataclasses.dataclass(repr=False, eq=False, **options)(cls)
    made.__dataclass_params__.frozen = True  # so that a frozen dataclass may inherit from it
    names = [field.name for field in dataclasses.fields(made) if field.compare]
    values: Any = attrgetter(*names) if names else lambda _: ()

    def equal(self: Any, other: Any) -> Any:
        return values(self) == values(other) if type(self) is type(other) else NotImplemented

    made.__eq__, made.__hash__, made.__repr__ = equal, lambda self: hash(values(self)), _repr
    return made


def _repr(self: Any) -> str:
    shown = [f"{f.name}={getattr(self, f.name)!r}" for f in dataclasses.fields(self) if f.repr]
    return f"{type(self).__qualname__}({', '.join(shown)})"


if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(*, frozen: bool = False, **options: Any) -> Any:
        if frozen:
            return lambda cls: _value_class(cls, options)
        return dataclasses.dataclass(**options)
