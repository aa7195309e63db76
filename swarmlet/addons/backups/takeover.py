"""The mark that a take-over leaves in a repository, which stops the backups of the original.

It is a snapshot with the tags `taken-over=CLUSTER` and `takeover=NUMBER`, the swarm's number since
that restore. It has no tag `cluster`, so no rule for old backups removes it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from swarmlet.addons.backups.catalog import Snapshot
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client


def newest_mark(snapshots: Iterable[Snapshot], cluster: str) -> int:
    numbers = (one.value("takeover") for one in snapshots if one.value("taken-over") == cluster)
    return max((int(text) for text in numbers if text.isdecimal()), default=0)


def check_mark(client: Client, restic: Restic) -> None:
    """Leave this swarm's mark if it is missing. Raises BackupError if there is a later one."""
    cluster, own = client.get("/swarm")["ID"], client.get("/swarmlet/restore")["Takeover"]
    newest = newest_mark(restic.snapshots(), cluster)
    if newest > own:
        day = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(min(newest, 2**35)))
        raise BackupError(
            f"a restored copy has taken this swarm over at {day}, and makes the backups now; shut "
            "this one down, or schedule its backups to another repository"
        )
    if newest < own:
        tags = [f"taken-over={cluster}", f"takeover={own}"]
        restic.save("takeover.txt", tags, f"{cluster} {own}\n".encode())
