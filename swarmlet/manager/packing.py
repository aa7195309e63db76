"""Items for nodes, packed so that the leader holds once what many of them repeat. Pure.

Each task's item has its service's template and labels, and many services may have one config.
"""

from __future__ import annotations

from typing import TypeAlias
from weakref import WeakValueDictionary

from swarmlet.codec import pack, split_fields
from swarmlet.model import Config, Secret, Table
from swarmlet.quickclass import dataclass
from swarmlet.session import LARGE_ITEM_BYTES, PayloadView
from swarmlet.state import ClusterState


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

    def pack(self, record: object) -> Body:
        body = pack(record)
        if len(body) < LARGE_ITEM_BYTES:
            return body
        parts = split_fields(body)
        return Split(tuple(self._parts.setdefault(part, _Part(part)) for part in parts))

    def pack_payload(self, table: Table, row: Secret | Config) -> bytes:
        if (table, row.id) not in self._payloads:
            view = PayloadView(id=row.id, data=row.data, is_template=bool(row.templating))
            self._payloads[table, row.id] = row, pack(view)
        return self._payloads[table, row.id][1]
