"""What earlier releases stored and sent, kept as files, and a codec that speaks as one of them did.

golden/release-<n>/ holds

    raft/           the log and a snapshot of a manager: six nodes, the first three in the snapshot
    messages.json   [kind, fields, body] of one message of each kind, with every field given

They are never made again: what breaks them breaks every cluster in the middle of an upgrade.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgpack

from swarmlet.cluster import wire
from swarmlet.util.codec import BadMessage

FIRST = Path(__file__).parent / "golden" / "release-1"


def messages(release: Path) -> list[tuple[int, int, bytes]]:
    """Kind, number of fields, and body of a message of each kind."""
    found = json.loads((release / "messages.json").read_text())
    return [(kind, fields, bytes.fromhex(body)) for kind, fields, body in found]


class OlderWire:
    """The codec of an earlier release: it knows no newer kind, and no newer field."""

    def __init__(self, release: Path) -> None:
        self._fields = {kind: fields for kind, fields, _ in messages(release)}

    def encode(self, message: Any) -> bytes:
        return self._as_then(wire.encode(message))

    def decode_untrusted(self, body: bytes) -> Any:
        return wire.decode_untrusted(self._as_then(body))

    def _as_then(self, body: bytes) -> bytes:
        version, kind, fields = msgpack.unpackb(body, strict_map_key=False)
        if kind not in self._fields:
            raise BadMessage(f"kind {kind} is not known here")
        cut: bytes = msgpack.packb([version, kind, fields[: self._fields[kind]]])
        return cut
