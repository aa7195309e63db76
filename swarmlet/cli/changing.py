"""A change of a service, a node or the swarm, which the daemon takes only for the version read."""

from __future__ import annotations

import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from swarmlet.cli.app import App

#: Of each round one client wins, so at least this many may change one object at a time.
TRIES_MAX = 20
#: Seconds that each lost try adds, at most, to the wait for the next.
PAUSE = 0.03


def change(app: App, path: str, send: Callable[[Any], None], document: Any = None) -> Any:
    """Have *send* post its change to the *document* at *path*; return the one that was changed.

    Flags say what is to differ, so if another client came first they apply to what that has left.
    """
    from swarmlet.api.client import Refused  # not for --help and completion

    tries = 1
    while True:
        document = document or app.client.get(path)
        try:
            send(document)
            return document
        except Refused as exc:
            if not exc.is_overtaken or tries == TRIES_MAX:
                raise
        import random

        time.sleep(random.uniform(0, tries * PAUSE))  # noqa: TID251 (not in the daemon)
        document, tries = None, tries + 1


def change_swarm(app: App, spec_for: Callable[[Any], Any] = dict, **query: Any) -> None:
    """Give the swarm the spec that *spec_for* makes of its present one."""

    def send(swarm: Any) -> None:
        version = swarm["Version"]["Index"]
        app.client.post("/swarm/update", spec_for(swarm["Spec"]), version=version, **query)

    change(app, "/swarm", send)
