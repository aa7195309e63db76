"""What `backup ls`, `verify`, `restore-volume` and `rm` do with a repository.

The command line calls answer() itself if it is given the repository. For that of the schedule, a
manager calls it in a process of its own (__main__.py), so that the password stays in the swarm.
"""

from __future__ import annotations

import base64
import posixpath
import stat
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from typing import Any

from swarmlet.addons.backups import archives, catalog, checking, contents, retention
from swarmlet.addons.backups.catalog import Manifest, Volume
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError
from swarmlet.model import BackupSchedule
from swarmlet.model.backups import BackupRequest

#: Entries of one directory that are listed.
FILES_MAX = 20_000
UPDATE = "/swarmlet/backup/schedule/update"
_KINDS = {tarfile.DIRTYPE: "d", tarfile.SYMTYPE: "l", tarfile.FIFOTYPE: "p"}

type Row = dict[str, Any]


class Repository:
    """With a *schedule* it is that swarm's, which is told of what is found."""

    def __init__(
        self, connect: Callable[[], Client], restic: Restic, schedule: BackupSchedule | None = None
    ) -> None:
        self._connect = connect  # a repository is listed and verified without a daemon
        self._restic = restic
        self._schedule = schedule
        self._cluster = connect().get("/swarm")["ID"] if schedule else ""

    def answer(self, request: BackupRequest) -> Row:
        """Raises BackupError, ClientError."""
        actions = {
            "list": self._list,
            "files": self._files,
            "verify": self._verify,
            "restore": self._restore,
            "remove": self._remove,
        }
        try:
            return actions[request.action](request)
        except archives.BadArchive as exc:
            raise BackupError(f"{request.name}: {exc}") from None

    def _snapshots(self) -> list[catalog.Snapshot]:
        self._restic.identify()
        found = self._restic.snapshots()
        return [one for one in found if self._cluster in ("", one.value("cluster"))]

    def _backup(self, request: BackupRequest) -> Manifest:
        return contents.find_backup(self._restic, request.run or None, self._cluster)

    def _tell(self, **news: Any) -> None:
        if self._schedule:
            with suppress(ClientError):  # without a leader; the next run finds it out too
                self._connect().post(UPDATE, news)

    def _list(self, request: BackupRequest) -> Row:
        if request.run:
            found = self._backup(request)
            rows: list[Row] = [
                {"Name": one.name, "Node": one.hostname, "Status": _status(one, found.run)}
                for one in (*found.volumes, *found.directories)
            ]
            return {"Rows": rows}
        damaged = self._schedule.damaged if self._schedule else ()
        rows = [
            {
                "ID": (run := one.value("run")),
                "CreatedAt": one.at,
                "Outcome": "damaged" if run in damaged else one.value("outcome"),
                "Swarm": one.value("cluster"),
            }
            for one in catalog.manifests(self._snapshots())
        ]
        return {"Rows": rows}

    def _files(self, request: BackupRequest) -> Row:
        volume, path = _choose(self._backup(request), request)
        with closing(contents.read_archive(self._restic, volume)) as pieces:
            found = list(islice(archives.listing(pieces, path), FILES_MAX + 1))
        rows = [
            {
                "Name": one.name + "/" * one.isdir(),
                "Mode": _KINDS.get(one.type, "-") + stat.filemode(one.mode)[1:],
                "Size": one.size,
                "ModifiedAt": one.mtime,
            }
            for one in found[:FILES_MAX]
        ]
        return {"Rows": rows, "IsCut": len(found) > FILES_MAX}

    def _verify(self, request: BackupRequest) -> Row:
        restic, manifest, began = self._restic, self._backup(request), time.time()
        rows: list[Row] = []

        def read(what: str, work: Callable[[], str]) -> None:
            try:
                rows.append({"Name": what, "Result": work(), "IsWhole": True})
            except (BackupError, archives.BadArchive) as exc:
                rows.append({"Name": what, "Result": str(exc), "IsWhole": False})

        def count(volume: Volume) -> str:
            found = sum(1 for _ in archives.members(contents.read_archive(restic, volume)))
            return f"{_status(volume, manifest.run)}, {max(found - 1, 0)} entries"

        state = restic.read(manifest.state, catalog.STATE_FILE)
        read("the swarm's state", lambda: _open_state(restic.password, state))
        for one in (*manifest.volumes, *manifest.directories):
            what = f"{one.title} of node {one.hostname}"
            if one.snapshot:
                read(what, partial(count, one))
            else:
                rows.append({"Name": what, "Result": "not in the backup", "IsWhole": bool(one.run)})
        if all(row["IsWhole"] for row in rows):
            self._tell(VerifiedAt=began)
        elif self._schedule and any(row["Result"].startswith("restic") for row in rows):
            with suppress(BackupError):  # the next run repairs what this finds
                if (damage := checking.examine(restic, "1/1")) != checking.Damage():
                    self._tell(Damaged=[manifest.run], BadPacks=sorted(damage.changed))
        return {"ID": manifest.run, "Rows": rows}

    def _restore(self, request: BackupRequest) -> Row:
        client, restic = self._connect(), self._restic
        volume, path = _choose(self._backup(request), request)
        name, node = request.new_name or volume.name, request.node
        # What goes back among other files, or to a path, belongs on the node that it came from.
        is_in_place = (path or volume.is_directory) and not request.new_name
        if not node and is_in_place and volume.node in _reachable_nodes(client):
            node = volume.node
        node = node or request.asked_node
        if name.startswith("/"):
            contents.restore_directory(client, restic, volume, to=name, node=node, path=path)
        else:
            contents.restore_volume(client, restic, volume, name, node=node, path=path)
        title = f"{'directory' if name.startswith('/') else 'volume'} {name}"
        what = f"{path} to {title}" if path else title
        return {"What": what, "ID": volume.run, "IsLive": volume.is_live}

    def _remove(self, request: BackupRequest) -> Row:
        snapshots, removed = self._snapshots(), []
        backups = catalog.manifests(snapshots)
        if unknown := set(request.runs) - {one.value("run") for one in backups}:
            raise BackupError(f"there is no backup {min(unknown)}; see `swarmlet backup ls`")
        clusters = sorted({one.value("cluster") for one in backups})
        for cluster in clusters:
            own = [one for one in snapshots if one.value("cluster") == cluster]
            chosen = {one.id for one in catalog.manifests(own) if one.value("run") in request.runs}
            if request.keep:
                chosen |= retention.expired_backups(self._restic, own, request.keep)
            if chosen:
                retention.remove_backups(self._restic, own, chosen, time.time(), may_prune=False)
                removed += [one.value("run") for one in backups if one.id in chosen]
        self._tell(Removed=removed)
        if not (self._schedule and {*self._schedule.damaged} - {*removed}):
            self._restic.prune()
        return {"Removed": removed}


def _status(volume: Volume, run: str) -> str:
    if not volume.snapshot:
        return "left out" if volume.run else "not saved"
    older = "" if volume.run == run else f" by the older backup {volume.run}"
    return ("read live" if volume.is_live else "saved") + older


def _reachable_nodes(client: Client) -> set[str]:
    is_manager = client.get("/info")["Swarm"].get("ControlAvailable")
    return {one["ID"] for one in client.get("/nodes")} if is_manager else set()


def _choose(manifest: Manifest, request: BackupRequest) -> tuple[Volume, str]:
    """Return what the request names, and the path in it. A file's absolute path is enough."""
    name, path = request.name, request.path
    saved = [one for one in (*manifest.volumes, *manifest.directories) if one.snapshot]
    if name.startswith("/"):
        whole = posixpath.normpath(f"{name}/{path}")
        parents = (one.name for one in saved if f"{whole}/".startswith(f"{one.name}/"))
        name = max(parents, key=len, default=name)
        path = whole.removeprefix(name)
    saved = [one for one in saved if one.name == name]
    found = [one for one in saved if request.of_node in ("", one.node, one.hostname)]
    if len(found) != 1:
        nodes = ", ".join(one.hostname for one in saved)
        hint = f"it of {nodes}: choose with --of-node" if saved else "no files of it"
        raise BackupError(f"{name}: backup {manifest.run} has {hint}")
    return found[0], posixpath.normpath(f"/{path.lstrip('/')}")[1:]


def _open_state(password: str, pieces: Iterable[bytes]) -> str:
    """Only the daemon's code can read a state, so that runs as a program here."""
    done = subprocess.run(  # noqa: TID251 (a process of its own)
        [sys.executable, "-Pm", "swarmlet.daemon.backupcheck"],
        input=b"".join((base64.b64encode(password.encode()), b"\n", *pieces)),
        capture_output=True,
        check=False,
    )
    if done.returncode:
        raise BackupError(done.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return done.stdout.decode().strip()
