"""Changes a service, a node or the swarm, which a daemon takes only for the version read."""

from __future__ import annotations

import time
lazy import random

from swarmlet.client.sync import Client, Refused

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing takes 3 ms to load
    from collections.abc import Callable
    from typing import Any

#: Of each round one client wins, so at least this many may change one object at a time.
TRIES_MAX = 20
#: Seconds that each lost try adds, at most, to the wait for the next.
PAUSE = 0.03


def change(client: Client, path: str, send: Callable[[Any], None], document: Any = None) -> Any:
    """Have *send* post its change to the *document* at *path*; return the one that was changed.

    Flags say what is to differ, so if another client came first they apply to what that has left.
    """
    tries = 1
    while True:
        document = document or client.get(path)
        try:
            send(document)
            return document
        except Refused as exc:
            if not exc.is_overtaken or tries == TRIES_MAX:
                raise

        time.sleep(random.uniform(0, tries * PAUSE))  # noqa: TID251 (not in the daemon)
        document, tries = None, tries + 1
