"""Items for nodes, packed so that the leader holds once what many of them repeat. Pure.

Each task's item has its service's template and labels, and many services may have one config.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeAlias
from weakref import WeakValueDictionary

from swarmlet.cluster.session import LARGE_ITEM_BYTES, EndpointView, PayloadView
from swarmlet.cluster.state import ClusterState
from swarmlet.model import Config, Secret, Table
from swarmlet.util.codec import pack, partition, split_fields
from swarmlet.util.records import dataclass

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
