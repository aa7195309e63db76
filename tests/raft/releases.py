"""What earlier releases stored and sent, kept as files.

golden/release-<n>/ holds

    raft/           the log and a snapshot of a manager: six nodes, the first three in the snapshot
    messages.json   [kind, fields, body] of one message of each kind, with every field given

They are never made again: what breaks them breaks every cluster in the middle of an upgrade.
"""

from __future__ import annotations

import json
from pathlib import Path

FIRST = Path(__file__).parent / "golden" / "release-1"


def messages(release: Path) -> list[tuple[int, int, bytes]]:
    """Kind, number of fields, and body of a message of each kind."""
    found = json.loads((release / "messages.json").read_text())
    return [(kind, fields, bytes.fromhex(body)) for kind, fields, body in found]
