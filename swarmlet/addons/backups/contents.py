"""Finds a backup in a repository, and restores one of its volumes or directories."""

from __future__ import annotations

import posixpath
import secrets
from collections.abc import Generator, Iterable
from contextlib import closing, suppress

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.backups import bound_directory

REPLICATED = "/swarmlet/replicated-volumes"


class Occupied(BackupError):
    """Nothing was restored, because files are there already."""


def read_manifest(restic: Restic, snapshot: Snapshot) -> Manifest:
    try:
        return Manifest.read(b"".join(restic.read(snapshot.id, catalog.MANIFEST_FILE)))
    except ValueError as exc:
        raise BackupError(f"backup {snapshot.value('run')} cannot be read: {exc}") from None


def find_backup(restic: Restic, run: str | None) -> Manifest:
    """Return the backup *run*, or else the newest."""
    restic.identify()
    found = [
        one for one in catalog.manifests(restic.snapshots()) if run in (None, one.value("run"))
    ]
    if not found:
        raise BackupError("the repository has no such backup; see `swarmlet backup ls`")
    if len({one.value("cluster") for one in found}) > 1:
        raise BackupError("the repository has backups of several swarms; choose one with --id")
    return read_manifest(restic, found[-1])


def read_archive(restic: Restic, volume: Volume) -> Generator[bytes]:
    """Yield the tar of a saved volume or directory. Raises BackupError if it is not whole."""
    return restic.read(volume.snapshot, volume.file)


def local_volumes(client: Client) -> set[str]:
    return {row["Name"] for row in client.get("/volumes")["Volumes"] or ()}


def restore_volume(
    client: Client, restic: Restic, volume: Volume, name: str, *, root: str = ""
) -> None:
    """Fill the volume *name*, which must be new or empty, or a replicated one that is lost.

    Under another name, or with a *root*, a saved volume with a `device` becomes a plain one, which
    leaves the original's disk alone. Raises Occupied.
    """
    if not volume.node and client.get("/info")["Swarm"].get("ControlAvailable"):
        restore_replicated_volume(client, restic, volume, name)
        return
    is_plain = not volume.node or (volume.snapshot and (root or name != volume.name))
    options = {} if is_plain else volume.options
    if is_new := name not in local_volumes(client):
        client.post(
            "/volumes/create", {"Name": name, "Labels": volume.labels, "DriverOpts": options}
        )
    if not volume.snapshot:
        return
    try:
        if is_new and (path := bound_directory(options)):  # which may have to be created
            _fill(client, restic, volume, "/swarmlet/directories/archive", directory=path)
        else:
            _fill(client, restic, volume, f"/swarmlet/volumes/{name}/archive")
    except Occupied:
        raise
    except BaseException:
        remove_volumes(client, [name] if is_new else [])
        raise


def restore_directory(client: Client, restic: Restic, directory: Volume, *, root: str = "") -> str:
    """Restore it below *root*, and return its path. It must be new or empty. Raises Occupied."""
    path = posixpath.normpath(root.rstrip("/") + directory.name)
    _fill(client, restic, directory, "/swarmlet/directories/archive", directory=path)
    return path


def _fill(client: Client, restic: Restic, volume: Volume, target: str, **query: str) -> None:
    try:
        with closing(read_archive(restic, volume)) as pieces:
            b"".join(client.stream("PUT", target, pieces=pieces, query=query))
    except Refused as exc:
        if exc.status == 409 and "holds files already" in str(exc):
            raise Occupied(str(exc)) from None
        raise


def restore_replicated_volume(client: Client, restic: Restic, volume: Volume, name: str) -> None:
    """Fill a new volume, and give it the *name* when it is whole, so no task sees a part of it.

    The leader refuses that while any node may have a copy of a volume with that name.
    """
    known = {one["Name"]: one["Status"]["Health"] for one in client.get(REPLICATED)}
    if name in local_volumes(client) and known.get(name) != "unavailable":
        _fill(client, restic, volume, f"/swarmlet/volumes/{name}/archive")
        return
    copy = f"{name[:150]}.restoring-{secrets.token_hex(4)}"
    body = {"Name": copy, "Labels": volume.labels, "DriverOpts": volume.options}
    client.post("/volumes/create", body)
    try:
        _fill(client, restic, volume, f"/swarmlet/volumes/{copy}/archive")
        client.post(f"{REPLICATED}/{name}/replace", copy=copy)
    except BaseException:
        client.close()  # a connection may be in the middle of a call
        remove_volumes(client, [copy])
        raise


def remove_volumes(client: Client, names: Iterable[str]) -> None:
    for name in names:
        with suppress(ClientError):
            client.delete(f"/volumes/{name}")
