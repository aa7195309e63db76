"""Autolock: after a start only people open the managers' logs, with a key that the cluster holds.

Pure. Another unlock key always comes with another number for the keys of the logs. So a manager
that follows the number (daemon/logkeys.py) follows both, and seals again what others could open.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from swarmlet.identity import format_unlock_key
from swarmlet.manager.errors import BadRequest
from swarmlet.model import Cluster


def locked(cluster: Cluster, new_key: Callable[[], bytes], *, rotate: bool = False) -> Cluster:
    """Return *cluster* with the unlock key that its spec asks for, or none; another to *rotate*.

    Raises:
        BadRequest: there is none to rotate.
    """
    wanted = cluster.spec.autolock
    if rotate and not wanted and not cluster.unlock_key:
        raise BadRequest(
            "autolock is off, so there is no unlock key to rotate; `swarmlet update --autolock` "
            "turns it on"
        )
    if wanted == bool(cluster.unlock_key) and not rotate:
        return cluster
    key = new_key() if wanted else b""
    return dataclasses.replace(cluster, unlock_key=key, log_key=cluster.log_key + 1)


def shown_key(cluster: Cluster) -> str:
    """What opens a manager after a start; "" while autolock is off."""
    return format_unlock_key(cluster.unlock_key) if cluster.unlock_key else ""
