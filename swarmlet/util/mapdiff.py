"""Which keys differ between two copies of a large mapping, without a look at the others. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain

#: Copies that one remembers. Who is further behind has so much to do that a whole look is cheap.
WRITES_KEPT = 64


class Successor[K, V](dict[K, V]):
    """A copy of *items* that is the same as *before* but at the keys *written*.

    Its maker may still change it there. Once others have it, it stays as it is.
    """

    __slots__ = ("writes",)

    def __init__(self, items: Mapping[K, V], before: object, written: Iterable[K]) -> None:
        super().__init__(items)
        earlier = before.writes[1 - WRITES_KEPT :] if isinstance(before, Successor) else ()
        #: The keys that made each copy, this one's last. The very list stands for its copy.
        self.writes: tuple[list[K], ...] = (*earlier, list(written))


def differing[K](old: Mapping[K, object], new: Mapping[K, object]) -> list[K]:
    """The keys that only one has, or for which they have not the very same object."""
    if old is new:
        return []
    get = old.get
    if (written := _written_since(old, new)) is not None:
        return [key for key in written if get(key) is not new.get(key)]
    found = [key for key, value in new.items() if get(key) is not value]
    if len(old) + sum(key not in old for key in found) != len(new):
        found += [key for key in old if key not in new]
    return found


def _written_since[K](old: Mapping[K, object], new: Mapping[K, object]) -> Iterable[K] | None:
    if isinstance(old, Successor) and isinstance(new, Successor):
        for number, keys in enumerate(new.writes, 1):
            if keys is old.writes[-1]:
                return dict.fromkeys(chain.from_iterable(new.writes[number:]))
    return None
