"""Computes and encodes the difference between two assignments of a node. Pure.

A new leader tells each of a thousand nodes of thousands of endpoints, and so does a large
deployment. So what has changed in a part is found and packed once for all nodes that share it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import chain, compress, repeat
from operator import attrgetter, is_not, ne
from typing import TypeAlias
from weakref import WeakValueDictionary

from swarmlet.cluster.session import (
    LARGE_ITEM_BYTES,
    RECORDS_BYTES_MAX,
    RECORDS_MAX,
    EndpointView,
    ItemKey,
    Kind,
    PayloadView,
)
from swarmlet.cluster.state import ClusterState
from swarmlet.model import Config, Secret, Table
from swarmlet.util.codec import pack, pack_columns, partition, split_fields
from swarmlet.util.records import dataclass

# Items for nodes, packed so that the leader holds once what many of them repeat.
#
# Each task's item has its service's template and labels, and many services may have one config.


#: More ports than these are packed once for all endpoints that have them.
PORTS_FEW = 16


@dataclass(frozen=True)
class _Part:
    """Bytes that a weak reference can point to."""

    data: bytes


@dataclass(frozen=True, slots=True)
class Split:
    """The body of an item, in parts that other bodies may share."""

    parts: tuple[_Part, ...]

    def __bytes__(self) -> bytes:
        return b"".join(part.data for part in self.parts)

    def __len__(self) -> int:
        return sum(len(part.data) for part in self.parts)


Body: TypeAlias = bytes | Split


class Packer:
    """For one *state*. It takes over what still holds from the one *before*."""

    def __init__(self, state: ClusterState, before: Packer | None) -> None:
        self._parts: WeakValueDictionary[bytes, _Part] = (
            before._parts if before else WeakValueDictionary()
        )
        self._payloads: dict[tuple[Table, str], tuple[Secret | Config, bytes]] = {
            key: known
            for key, known in (before._payloads.items() if before else ())
            if state.find(*key) is known[0]
        }
        #: By the id() of an endpoint's ports; those are kept, so that it stays taken.
        self._ports: dict[int, tuple[object, bytes]] = {}

    def pack(self, record: object) -> Body:
        if isinstance(record, EndpointView) and len(record.ports) > PORTS_FEW:
            return self._pack_with_ports(record)
        body = pack(record)
        if len(body) < LARGE_ITEM_BYTES:
            return body
        return self._share(*split_fields(body))

    def _pack_with_ports(self, endpoint: EndpointView) -> Split:
        ports = endpoint.ports
        if id(ports) not in self._ports:
            self._ports[id(ports)] = ports, partition(EndpointView, "ports", pack(endpoint))[1]
        # With one port: an empty field may be left out.
        head, _, tail = partition(EndpointView, "ports", pack(replace(endpoint, ports=ports[:1])))
        return self._share(head, self._ports[id(ports)][1], tail)

    def _share(self, *parts: bytes) -> Split:
        return Split(tuple(self._parts.setdefault(part, _Part(part)) for part in parts))

    def pack_payload(self, table: Table, row: Secret | Config) -> bytes:
        if (table, row.id) not in self._payloads:
            view = PayloadView(id=row.id, data=row.data, is_template=bool(row.templating))
            self._payloads[table, row.id] = row, pack(view)
        return self._payloads[table, row.id][1]


Items: TypeAlias = Mapping[ItemKey, Body]
#: What to put and what to remove.
News: TypeAlias = tuple[dict[ItemKey, Body], list[ItemKey]]
EMPTY: Items = {}
#: Bytes of an item in a message beside its id and its body, at most.
ITEM_OVERHEAD = 64
_kind, _id = attrgetter("kind"), attrgetter("id")


class AssignmentDiff:
    """Items that fit into a message: to be put with their *bodies*, or without any to be removed.

    A network may have thousands, so no Python runs for each.
    """

    def __init__(self, keys: Sequence[ItemKey], bodies: Sequence[Body] = ()) -> None:
        self.keys, self.bodies = keys, bodies
        self.bytes_max = ITEM_OVERHEAD * len(keys) + sum(map(len, chain(map(_id, keys), bodies)))

    def pack(self) -> bytes:
        """Return them one behind the other, each as an Item or an ItemKey."""
        bodies = [map(bytes, self.bodies)] if self.bodies else []
        return pack_columns(map(_kind, self.keys), map(_id, self.keys), *bodies)


class _SharedDiff(AssignmentDiff):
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
    parcels: list[AssignmentDiff]
    large: Items
    services: list[ItemKey]


class DiffCache:
    """Of the plans of one view."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], _PartNews] = {}  # by the ids of the old and the new part

    def parcels(
        self, own: tuple[Items, Items], before: Mapping[str, Items], now: Mapping[str, Items]
    ) -> list[AssignmentDiff]:
        """Lead from the first of *own* to the second, and from the parts *before* to *now*."""
        puts, removes = difference(*own)
        olds = list(map(before.get, now, repeat(EMPTY)))
        changed = list(
            compress(
                zip(olds, now.values(), strict=True), map(is_not, olds, now.values(), strict=False)
            )
        )
        if before.keys() != now.keys():
            changed += [(part, EMPTY) for name, part in before.items() if name not in now]
        diffs: list[AssignmentDiff] = []
        left: list[ItemKey] = []
        for old, new in changed:
            news = self._known.get((id(old), id(new))) or self._find(old, new)
            diffs += news.parcels
            puts.update(news.large)
            left += news.services
        if left:
            removes += (
                key for key in dict.fromkeys(left) if all(key not in p for p in now.values())
            )
        if puts or removes:
            diffs += _cut(AssignmentDiff, puts, removes)
        return diffs

    def _find(self, old: Items, new: Items) -> _PartNews:
        puts, removes = difference(old, new)
        large = dict(compress(puts.items(), map(isinstance, puts.values(), repeat(Split))))
        for key in large:
            del puts[key]
        services = [key for key in removes if key.kind is Kind.SERVICE]
        if services:
            removes = [key for key in removes if key.kind is not Kind.SERVICE]
        news = _PartNews(old, list(_cut(_SharedDiff, puts, removes)), large, services)
        self._known[id(old), id(new)] = news
        return news


def _cut(
    make: type[AssignmentDiff], puts: Items, removes: list[ItemKey]
) -> Iterator[AssignmentDiff]:
    for keys, bodies in (list(puts), list(puts.values())), (removes, []):
        for start in range(0, len(keys), RECORDS_MAX):
            part = slice(start, start + RECORDS_MAX)
            yield from _fitting(make(keys[part], bodies[part]))


def _fitting(diff: AssignmentDiff) -> Iterator[AssignmentDiff]:
    """Halve *parcel* until each part fits into a message, or is one item."""
    if diff.bytes_max <= RECORDS_BYTES_MAX or len(diff.keys) == 1:
        yield diff
        return
    half = len(diff.keys) // 2
    for part in slice(half), slice(half, None):
        yield from _fitting(type(diff)(diff.keys[part], diff.bodies[part]))


def difference(old: Items, new: Items) -> News:
    """What to put and what to remove to come from *old* to *new*."""
    if old is new:
        return {}, []
    if not old or not new:
        return dict(new), list(old)
    # A look-up runs Python code to hash its key. A merge uses the hashes that are stored, and has
    # the keys of the first in their order, then those that only the second has.
    both = {**old, **new}
    differs = chain(map(ne, old.values(), both.values(), strict=False), repeat(True))
    puts = dict(compress(both.items(), differs))
    return puts, list({**new, **old})[len(new) :] if len(both) > len(new) else []
