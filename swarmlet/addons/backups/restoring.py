"""Restores a whole site from a repository, through the daemon's API."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.catalog import Manifest, Volume
from swarmlet.addons.backups.contents import (
    local_volumes,
    remove_volumes,
    restore_replicated_volume,
    restore_volume,
)
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError


def restore_replicated(
    client: Client,
    restic: Restic,
    manifest: Manifest,
    say: Callable[[str], None],
    *,
    is_alone: bool,
) -> None:
    """Restore the replicated volumes of a site whose state is back, if no other node is left.

    Their tasks wait meanwhile, since the restored managers trust no copy (manager/volumecopies.py).
    """
    failed = []
    for one in (one for one in manifest.volumes if not one.node):
        if not one.snapshot:
            say(f"Replicated volume {one.name} is not in the backup.")
        elif not is_alone:
            say(
                f"Replicated volume {one.name} is not restored, since other nodes may have newer "
                f"copies. Use one with `swarmlet volume promote {one.name} NODE`, or remove those "
                "nodes and use `swarmlet backup restore-volume`."
            )
        else:
            try:
                restore_replicated_volume(client, restic, one, one.name)
            except (ClientError, BackupError) as exc:
                failed.append(f"volume {one.name} is not restored: {exc}")
                continue
            older = "" if one.run == manifest.run else f", from the older backup {one.run}"
            say(f"Restored replicated volume {one.name}{older}.")
    if failed:
        advice = "the rest of the site is; go on with `swarmlet backup restore-volume`"
        raise BackupError("; ".join([*failed, advice]))


def restore_site(
    client: Client,
    restic: Restic,
    manifest: Manifest,
    addresses: Mapping[str, str | None],
    say: Callable[[str], None],
) -> list[Volume]:
    """Make this host the manager of *manifest*, and return the volumes that it got.

    The volumes come before the state, so no service exists until all of them are whole.
    """
    if not _is_in_no_swarm(client):
        raise BackupError("this host is in a swarm; a site is restored on a host that is in none")
    chosen, left = catalog.volumes_for_host(manifest)
    before = local_volumes(client)
    for one in left:
        if one.node == manifest.node and one.is_used and one.name not in before:
            raise BackupError(
                f"volume {one.name} is not in this backup, and its service would start without "
                "data; choose another backup with --id, or create that volume first"
            )
    try:
        for one in chosen:
            try:
                restore_volume(client, restic, one, one.name)
            except ClientError as exc:
                raise BackupError(f"volume {one.name} cannot be restored: {exc}") from None
            older = "" if one.run == manifest.run else f", from the older backup {one.run}"
            say(f"Restored volume {one.name} of node {one.hostname}{older}.")
        headers = {"X-Passphrase": base64.b64encode(restic.password.encode()).decode()}
        with closing(restic.read(manifest.state, catalog.STATE_FILE)) as pieces:
            path = "/swarmlet/restore"
            b"".join(client.stream("POST", path, pieces=pieces, query=addresses, headers=headers))
    except BackupError, ClientError:
        with suppress(ClientError):
            if _is_in_no_swarm(client):  # so that the command can be repeated
                remove_volumes(client, {one.name for one in chosen} - before)
        raise
    for one in left:
        why = "another volume has its name" if one.run else "it is not in the backup"
        say(f"Volume {one.name} of node {one.hostname} is not restored: {why}.")
    return chosen


def _is_in_no_swarm(client: Client) -> bool:
    return bool(client.get("/info")["Swarm"]["LocalNodeState"] == "inactive")


def take_over(
    client: Client, own: str, restored: Iterable[Volume], say: Callable[[str], None]
) -> None:
    """Remove the other nodes, and free each replica whose volumes are all on this host now.

    The nodes go first, so that a freed replica can start nowhere but here.
    """
    here = {(one.node, one.name) for one in restored}
    bindings = client.get("/swarmlet/bindings")
    for node in client.get("/nodes"):
        if node["ID"] != own:
            client.delete(f"/nodes/{node['ID']}", force=True)
    for row in bindings:
        replica = f"{row['Service']}.{row['Slot']}"
        if row["NodeID"] in ("", own):
            continue
        if not row["Volumes"] or not all((row["NodeID"], it) in here for it in row["Volumes"]):
            say(f"{replica} waits: its volumes of node {row['Hostname']} are not restored.")
            continue
        try:
            client.post(f"/swarmlet/services/{row['Service']}/abandon-data", slot=row["Slot"])
        except ClientError as exc:
            say(f"{replica} is not moved to this host: {exc}")
