"""A replicated volume as Docker's API shows a volume."""

from __future__ import annotations

from typing import Any

from swarmlet.docker.times import timestamp
from swarmlet.model import ReplicatedVolume
from swarmlet.model.replicatedvolumes import write_options


def write_replicated(volume: ReplicatedVolume, mountpoint: str = "") -> dict[str, Any]:
    return {
        "CreatedAt": timestamp(volume.created_at),
        "Driver": "local",
        "Labels": dict(volume.labels) or None,
        "Mountpoint": mountpoint,
        "Name": volume.name,
        "Options": write_options(volume),
        "Scope": "global",
    }
