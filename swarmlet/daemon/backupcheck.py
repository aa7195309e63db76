"""Opens a backup of the swarm as a restore would, and says what is in it. For `backup verify`.

The standard input has the passphrase in base64, a line break, and the file.
"""

from __future__ import annotations

import base64
import sys

from swarmlet.cluster.state import SCHEMA
from swarmlet.daemon.backup import read_backup_untrusted
from swarmlet.manager.errors import BadRequest


def main() -> str | None:
    phrase = base64.b64decode(sys.stdin.buffer.readline()).decode()
    try:
        state = read_backup_untrusted(sys.stdin.buffer, phrase, schema=SCHEMA).state
    except BadRequest as exc:
        return str(exc)
    sys.stdout.write(f"opened; nodes: {len(state.nodes)}, services: {len(state.services)}\n")
    return None


if __name__ == "__main__":
    sys.exit(main())
