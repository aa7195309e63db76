"""The tables that wire.py had in the first release. They load what only managers need."""

from __future__ import annotations

from swarmlet.wire import all_types

TYPES = all_types()
KINDS = {cls: kind for kind, cls in TYPES.items()}
