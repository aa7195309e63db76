"""Finds the copies on this node that its swarm has no record of, as after `leave` and `init`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import ReplicatedVolume
from swarmlet.model.replicatedvolumes import Leftover
from swarmlet.storage.copy import HEADER_BYTES, read_header
from swarmlet.util.unusable import BadVolume

_SUFFIX = re.compile(r"\.leftover-\w{6}$")


def find_leftovers(folder: Path, volumes: Volumes) -> Iterator[Leftover]:
    """*folder* has the node's copies. Blocks.

    Each one gets a name on this node that no volume of the swarm has, so that `volume ls` shows it
    and `volume rm` can mean it.
    """
    records = volumes.replicated
    unknown = [one for one in folder.glob("*/state") if one.parent.name not in records.by_id]
    names = {id_: name for name, id_ in volumes.reserved().items()} if unknown else {}
    for state in sorted(unknown):
        id_ = state.parent.name
        name = names.get(id_, "")
        try:
            with state.open("rb") as file:
                header = read_header(id_, file.read(HEADER_BYTES))
            written_at = state.with_name("data").stat().st_mtime
            if not name or name in records.by_name:
                before, name = name, f"{name[:180] or 'volume'}.leftover-{id_[:6]}"
                volumes.reserve(ReplicatedVolume(id=id_, name=name, copies=1))
                volumes.release(before, id_)
        except BadVolume, OSError:
            continue  # it is being deleted, or the disk is full: the next look tries again
        yield Leftover(
            volume=id_,
            name=name,
            original_name=_SUFFIX.sub("", name),
            size=header.size,
            is_whole=header.is_complete and not header.is_inconsistent,
            epoch=header.epoch,
            generation=header.history.latest[1],
            written_at=written_at,
        )
