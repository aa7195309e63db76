"""Finds a backup in a repository, and restores one of its volumes or directories."""

from __future__ import annotations

import posixpath
import secrets
from collections.abc import Generator, Iterable
from contextlib import closing, suppress

from swarmlet.addons.backups import archives, catalog
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.backups import bound_directory
from swarmlet.util import errorcodes

REPLICATED = "/swarmlet/replicated-volumes"
#: In the name of a replicated volume while it is being filled.
UNFINISHED = ".restoring-"


class Occupied(BackupError):
    """Nothing was restored, because files are there already."""


def read_manifest(restic: Restic, snapshot: Snapshot) -> Manifest:
    try:
        return Manifest.read(b"".join(restic.read(snapshot.id, catalog.MANIFEST_FILE)))
    except ValueError as exc:
        raise BackupError(f"backup {snapshot.value('run')} cannot be read: {exc}") from None


def find_backup(restic: Restic, run: str | None, cluster: str = "") -> Manifest:
    """Return the backup *run*, or else the newest; of the swarm *cluster*, if that is given."""
    restic.identify()
    found = [
        one
        for one in catalog.manifests(restic.snapshots())
        if run in (None, one.value("run"))
        if cluster in ("", one.value("cluster"))
    ]
    if not found:
        raise BackupError("the repository has no such backup; see `swarmlet backup ls`")
    if len({one.value("cluster") for one in found}) > 1:
        raise BackupError("the repository has backups of several swarms; choose one with --id")
    return read_manifest(restic, found[-1])


def read_archive(restic: Restic, volume: Volume) -> Generator[bytes]:
    """Yield the tar of a saved volume or directory. Raises BackupError if it is not whole."""
    with closing(restic.read(volume.snapshot, volume.file)) as pieces:
        if not volume.patch:
            yield from pieces
            return
        patch = b"".join(restic.read(volume.patch, f"{volume.file}.patch"))
        try:
            yield from archives.patched(pieces, patch)
        except archives.BadArchive as exc:
            raise BackupError(f"{volume.title}: {exc}") from None


def local_volumes(client: Client) -> set[str]:
    return {row["Name"] for row in client.get("/volumes")["Volumes"] or ()}


def restore_volume(
    client: Client,
    restic: Restic,
    volume: Volume,
    name: str,
    *,
    root: str = "",
    node: str = "",
    path: str = "",
) -> None:
    """Fill the volume *name*, which must be new or empty, or a replicated one that is lost.

    Under another name, or with a *root*, a saved volume with a `device` becomes a plain one, which
    leaves the original's disk alone. With a *path* only that is restored, also among other files.
    The default *node* is the client's. Raises Occupied.
    """
    if not (volume.node or path) and client.get("/info")["Swarm"].get("ControlAvailable"):
        restore_replicated_volume(client, restic, volume, name)
        return
    is_plain = not volume.node or (volume.snapshot and (root or name != volume.name))
    options = {} if is_plain else volume.options
    volumes, host = f"{_host(node)}/volumes" if node else "/volumes", _host(node)
    if is_new := not _exists(client, f"{volumes}/{name}"):
        if path and not volume.node and name == volume.name:
            raise BackupError(f"there is no volume {name}: restore all of it, or give --as")
        body = {"Name": name, "Labels": volume.labels, "DriverOpts": options}
        client.post(volumes if node else "/volumes/create", body)
    if not volume.snapshot:
        return
    try:
        if is_new and (directory := bound_directory(options)):  # which may have to be created
            restore_directory(client, restic, volume, to=directory, node=node, path=path)
        else:
            _fill(client, restic, volume, f"{host}/volumes/{name}/archive", path)
    except Occupied:
        raise
    except BaseException:
        if is_new:
            with suppress(ClientError):
                client.delete(f"{volumes}/{name}")
        raise


def restore_directory(
    client: Client,
    restic: Restic,
    directory: Volume,
    *,
    root: str = "",
    to: str = "",
    node: str = "",
    path: str = "",
) -> str:
    """Restore it below *root*, or *to* another place, and return where. As restore_volume()."""
    to = posixpath.normpath(to or root.rstrip("/") + directory.name)
    _fill(client, restic, directory, f"{_host(node)}/directories/archive", path, directory=to)
    return to


def _host(node: str) -> str:
    return f"/swarmlet/nodes/{node}" if node else "/swarmlet"


def _exists(client: Client, target: str) -> bool:
    try:
        client.get(target)
    except Refused as exc:
        if exc.status == 404:
            return False
        raise
    return True


def _fill(
    client: Client, restic: Restic, volume: Volume, target: str, path: str = "", **query: str
) -> None:
    try:
        with closing(read_archive(restic, volume)) as whole:
            pieces = archives.part_of(whole, path) if path else whole
            b"".join(
                client.stream("PUT", target, pieces=pieces, query=query | {"path": path or None})
            )
    except Refused as exc:
        if exc.code == errorcodes.NOT_EMPTY:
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
    copy = f"{name[:150]}{UNFINISHED}{secrets.token_hex(4)}"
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
