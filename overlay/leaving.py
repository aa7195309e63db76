"""A sandbox whose programs have ended, and that stays a moment for their last answers.

Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

from overlay import nftables, tables
from overlay.balancing import REFUSAL


def stop_refusing() -> None:
    """Leave each SYN unanswered, for the rest of the sandbox's life. Raises OSError.

    One that is repeated after a loss comes here as the first did. Unless it is refused, its client
    finds another backend when this one is gone (retirement.py).
    """
    chain = tables.Chain("refusals", (f"{REFUSAL} drop",), "type filter hook output priority raw")
    nftables.open_nft()(tables.whole("inet leaving", [chain]))
