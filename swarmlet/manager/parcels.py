"""The way from one plan of a node to the next, packed for its messages. Pure.

A new leader tells each of a thousand nodes of thousands of endpoints, and so does a large
deployment. So what has changed in a part is found and packed once for all nodes that share it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import chain, compress, repeat
from operator import ne
from typing import TypeAlias

from swarmlet.codec import pack
from swarmlet.manager.packing import Body
from swarmlet.quickclass import dataclass
from swarmlet.session import Item, ItemKey, Kind, in_pieces

Items: TypeAlias = Mapping[ItemKey, Body]
#: What to put and what to remove.
News: TypeAlias = tuple[dict[ItemKey, Body], list[ItemKey]]
#: An item to put, or without a body one to remove.
Record: TypeAlias = tuple[ItemKey, Body | None]
EMPTY: Items = {}


class Parcel:
    """*records* that fit into a message: all are to be put, or all to be removed."""

    def __init__(self, records: tuple[Record, ...]) -> None:
        self.records = records
        self.removes = records[0][1] is None
        self.bytes_max = sum(map(_bytes_max, records))

    def pack(self) -> bytes:
        """Return them one behind the other, as an Assign has them."""
        return b"".join(
            pack(key if body is None else Item(key.kind, key.id, bytes(body)))
            for key, body in self.records
        )


class _SharedParcel(Parcel):
    @cached_property
    def _packed(self) -> bytes:
        return super().pack()

    def pack(self) -> bytes:
        return self._packed


@dataclass(frozen=True, slots=True)
class _PartNews:
    """A small service that is on several of a node's networks comes in the *parcels* of each.

    *large* items come once, and are not kept packed. *services* have left this part, which is not
    yet to say that they are to be removed.
    """

    old: Items  # kept, so that its id stays taken
    parcels: list[Parcel]
    large: Items
    services: list[ItemKey]


class Post:
    """Of the plans of one view."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], _PartNews] = {}  # by the ids of the old and the new part

    def parcels(
        self, own: tuple[Items, Items], before: Mapping[str, Items], now: Mapping[str, Items]
    ) -> list[Parcel]:
        """Lead from the first of *own* to the second, and from the parts *before* to *now*."""
        puts, removes = difference(*own)
        pairs = zip(map(before.get, now, repeat(EMPTY)), now.values(), strict=True)
        changed = [(old, new) for old, new in pairs if old is not new]
        changed += [(part, EMPTY) for name, part in before.items() if name not in now]
        parcels: list[Parcel] = []
        left: list[ItemKey] = []
        for old, new in changed:
            news = self._known.get((id(old), id(new))) or self._find(old, new)
            parcels += news.parcels
            puts.update(news.large)
            left += news.services
        removes += (key for key in dict.fromkeys(left) if all(key not in p for p in now.values()))
        if puts or removes:
            parcels += _cut(Parcel, puts.items(), removes)
        return parcels

    def _find(self, old: Items, new: Items) -> _PartNews:
        puts, removes = difference(old, new)
        small = ((key, body) for key, body in puts.items() if isinstance(body, bytes))
        large = {key: body for key, body in puts.items() if not isinstance(body, bytes)}
        services = [key for key in removes if key.kind is Kind.SERVICE]
        others = (key for key in removes if key.kind is not Kind.SERVICE)
        news = _PartNews(old, list(_cut(_SharedParcel, small, others)), large, services)
        self._known[id(old), id(new)] = news
        return news


def _cut(
    make: type[Parcel], puts: Iterable[Record], removes: Iterable[ItemKey]
) -> Iterator[Parcel]:
    for records in puts, zip(removes, repeat(None)):
        yield from map(make, filter(None, in_pieces(records, _bytes_max)))


def _bytes_max(record: Record) -> int:
    key, body = record
    return 64 + len(key.id) + len(body or b"")


def difference(old: Items, new: Items) -> News:
    """What to put and what to remove to come from *old* to *new*."""
    if old is new:
        return {}, []
    # A look-up runs Python code to hash its key. A merge uses the hashes that are stored, and has
    # the keys of the first in their order, then those that only the second has.
    both = {**old, **new}
    differs = chain(map(ne, old.values(), both.values()), repeat(True))
    puts = dict(compress(both.items(), differs))
    return puts, list({**new, **old})[len(new) :] if len(both) > len(new) else []
