"""Restores a whole site from a repository, through the daemon's API, and sees whether it runs."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any

from swarmlet.addons.backups import catalog, takeover
from swarmlet.addons.backups.catalog import Manifest, Volume
from swarmlet.addons.backups.contents import (
    REPLICATED,
    UNFINISHED,
    Occupied,
    local_volumes,
    remove_volumes,
    restore_directory,
    restore_replicated_volume,
    restore_volume,
)
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.client.waiting import looks
from swarmlet.model.localvolumes import is_of_one_node
from swarmlet.model.restores import REHEARSAL_FOLDER, REHEARSE

PATH = "/swarmlet/restore"
#: Between two looks, and for how long all services must run: one may end soon after its start.
LOOK_SECONDS, STEADY_SECONDS = 1.0, 5.0


class SiteRestore:
    """*query* is that of POST /swarmlet/restore. *missing* names the data that is not back."""

    def __init__(
        self,
        client: Client,
        restic: Restic,
        manifest: Manifest,
        query: Mapping[str, Any],
        say: Callable[[str], None],
    ) -> None:
        self._client, self._restic, self._manifest, self._say = client, restic, manifest, say
        self._query = dict(query)
        self._rehearses = query.get("mode") == REHEARSE
        self._excluded: list[str] = []
        self._here: set[tuple[str, str]] = set()  # by the node that had it, and the name
        self._before: set[str] = set()  # the volumes that this host had
        self._restored: set[str] = set()  # replicated volumes, by an earlier process
        self.missing: list[str] = []

    def check(self) -> None:
        """Raise what would refuse the restore, before anything is changed."""
        if not _is_in_no_swarm(self._client):
            raise BackupError("this host is in a swarm; restore a site on a host that is in none")
        self._excluded = self._send_state(check=True)["Excluded"]

    def run(self, *, replace_nodes: bool) -> None:
        self.restore_host(lambda _: None)
        self.finish(replace_nodes=replace_nodes)

    def restore_host(self, keep: Callable[[dict[str, Any]], None]) -> None:
        """Make this host the manifest's manager. No service exists until the files are whole.

        Just before that, *keep* gets what resume() needs.
        """
        client, manifest = self._client, self._manifest
        before = self._before = local_volumes(client)
        snapshots, (chosen, left) = self._restic.snapshots(), catalog.volumes_for_host(manifest)
        if self._rehearses:  # as plain volumes, and so with stand-ins for those on file servers
            chosen += [one for one in manifest.volumes if not one.node]
            if taken := sorted(before & {one.name for one in manifest.volumes}):
                raise BackupError(
                    f"this host has a volume {taken[0]} already, to which the rehearsal would "
                    "write; remove it, or rehearse on another host"
                )
        for one in () if self._rehearses else left:
            if one.node == manifest.node and one.is_used and one.name not in before:
                raise BackupError(
                    f"volume {one.name} is not in this backup, and its service would start without "
                    "data; choose another backup with --id, or create that volume first"
                )
        directories, _ = catalog.volumes_for_host(replace(manifest, volumes=manifest.directories))
        cluster = next(it.value("cluster") for it in snapshots if it.value("run") == manifest.run)
        try:
            for one in *chosen, *directories:
                self._restore(one)
            volumes = {"Here": sorted(self._here), "Before": sorted(before)}
            keep(volumes | {"Excluded": self._excluded, "Missing": list(self.missing)})
            self._send_state(
                pause=True,
                after=takeover.newest_mark(snapshots, cluster),
                kept=",".join(sorted(before)) + "," if self._rehearses else None,
            )
        except BaseException:
            client.close()  # a connection may be in the middle of a call
            with suppress(ClientError):
                if _is_in_no_swarm(client):  # so that the command can be repeated
                    remove_volumes(client, {one.name for one in chosen} - before)
            raise

    def resume(self, kept: Mapping[str, Any]) -> None:
        """In place of restore_host(), if finish() was cut off."""
        self._here, self._before = {(node, name) for node, name in kept["Here"]}, {*kept["Before"]}
        self._excluded, self.missing = kept["Excluded"], list(kept["Missing"])
        known = {one["Name"]: one["Status"]["Health"] for one in self._client.get(REPLICATED)}
        remove_volumes(self._client, [name for name in known if UNFINISHED in name])
        if len(self._client.get("/nodes")) == 1:
            self._restored = {name for name, health in known.items() if health != "unavailable"}

    def finish(self, *, replace_nodes: bool) -> None:
        """Do what needs the restored swarm."""
        manifest, before = self._manifest, self._before
        _, left = catalog.volumes_for_host(manifest)
        _, others = catalog.volumes_for_host(replace(manifest, volumes=manifest.directories))
        if not self._rehearses:
            self._leave_mark()
            if replace_nodes:
                self._replace_nodes()
            replicated = (one for one in manifest.volumes if not one.node)
            self._restore_replicated(one for one in replicated if one.name not in self._restored)
        for one in *left, *others:
            why = "another one has its name" if one.run else "it is not in the backup"
            # Where its node may return, the service's replica waits for it and is reported.
            is_lost = self._rehearses or replace_nodes or one.node == manifest.node
            is_given = one.node == manifest.node and one.name in before
            self._lacks(one, why, is_needed=is_lost and not is_given)

    def _send_state(self, **more: Any) -> Any:
        restic, query = self._restic, self._query | more
        headers = {"X-Passphrase": base64.b64encode(restic.password.encode()).decode()}
        with closing(restic.read(self._manifest.state, catalog.STATE_FILE)) as pieces:
            answer = self._client.stream("POST", PATH, pieces=pieces, query=query, headers=headers)
            return json.loads(b"".join(answer))

    def _lacks(self, one: Volume, why: str, *, is_needed: bool = True) -> None:
        text = f"{_title(one)} is not restored: {why}"
        if is_needed and (one.is_used or one.is_directory) and one.name not in self._excluded:
            self.missing.append(text)
        else:
            self._say(f"The {text}.")

    def _restore(self, one: Volume) -> None:
        client, restic, root = self._client, self._restic, ""
        if self._rehearses:
            root = f"{client.get('/info')['DockerRootDir']}/{REHEARSAL_FOLDER}"
        try:
            if not one.is_directory:
                restore_volume(client, restic, replace(one, options={}) if root else one, one.name)
            elif one.snapshot:
                restore_directory(client, restic, one, root=root)
        except (Occupied, ClientError) as exc:
            is_on_own_disk = one.is_directory or "device" in one.options
            if not (isinstance(exc, Occupied) and is_on_own_disk):
                raise BackupError(f"{one.title} cannot be restored: {exc}") from None
            self._say(f"The {one.title} has files already, which are used in place of the backup.")
        else:
            if one.snapshot:
                self._say_restored(one)
            elif one.options.get("type") != "tmpfs" and (
                not one.node or is_of_one_node(one.options)
            ):
                self._lacks(one, "it is not in the backup")
                if one.name not in self._excluded:
                    return  # so its replica is not started here without it
            elif root:
                self._say(f"An empty volume stands in for {one.name}.")
        self._here.add((one.node, one.name))

    def _say_restored(self, one: Volume) -> None:
        older = "" if one.run == self._manifest.run else f", from the older backup {one.run}"
        self._say(f"Restored {_title(one)}{older}.")

    def _leave_mark(self) -> None:
        try:
            takeover.check_mark(self._client, self._restic)
        except (BackupError, ClientError) as exc:
            self._say(f"The repository is not marked as taken over until the next backup: {exc}")

    def _replace_nodes(self) -> None:
        """Remove the other nodes, and free each replica whose data is all on this host now.

        The nodes go first, so that a freed replica can start nowhere but here.
        """
        client, own = self._client, self._manifest.node
        bindings = client.get("/swarmlet/bindings")
        for node in client.get("/nodes"):
            if node["ID"] != own:
                client.delete(f"/nodes/{node['ID']}", force=True)
        for row in (row for row in bindings if row["NodeID"] not in ("", own)):
            replica, data = (
                f"{row['Service']}.{row['Slot']}",
                (*row["Volumes"], *row["Directories"]),
            )
            if not data or not all(self._has(row["NodeID"], name) for name in data):
                self._say(f"{replica} waits: its data of node {row['Hostname']} is not restored.")
                continue
            try:
                client.post(f"/swarmlet/services/{row['Service']}/abandon-data", slot=row["Slot"])
            except ClientError as exc:
                self._say(f"{replica} is not moved to this host: {exc}")

    def _has(self, node: str, name: str) -> bool:
        """A directory may have been saved as a part of one above it."""
        return any(at == node and f"{name}/".startswith(f"{it}/") for at, it in self._here)

    def _restore_replicated(self, volumes: Iterable[Volume]) -> None:
        """Their tasks wait meanwhile: restored managers trust no copy (manager/volumecopies.py)."""
        is_alone = len(self._client.get("/nodes")) == 1
        for one in volumes:
            if not one.snapshot:
                self._lacks(one, "it is not in the backup")
            elif not is_alone:
                self._lacks(
                    one,
                    f"other nodes may have newer copies; use one with `swarmlet volume promote "
                    f"{one.name} NODE`, or remove them and use `swarmlet backup restore-volume`",
                )
            else:
                try:
                    restore_replicated_volume(self._client, self._restic, one, one.name)
                except (ClientError, BackupError) as exc:
                    self._lacks(
                        replace(one, is_used=True), f"{exc}; try `swarmlet backup restore-volume`"
                    )
                else:
                    self._say_restored(one)


def _title(one: Volume) -> str:
    return f"{one.title} of node {one.hostname}" if one.node else f"replicated {one.title}"


def _is_in_no_swarm(client: Client) -> bool:
    return bool(client.get("/info")["Swarm"]["LocalNodeState"] == "inactive")


def wait_for_services(client: Client, seconds: float) -> dict[str, str]:
    """Return each service that is not a job, with why it does not run; "" if it does."""
    deadline = time.monotonic() + seconds
    steady_at = time.monotonic() + STEADY_SECONDS
    for _ in looks(client, "task", every=LOOK_SECONDS):
        found, now = _look_at_services(client), time.monotonic()
        if any(found.values()):
            steady_at = now + STEADY_SECONDS
        if now >= (deadline if any(found.values()) else steady_at):
            break
    return found


def _look_at_services(client: Client) -> dict[str, str]:
    found = {}
    for row in client.get("/services", status=True):
        name, counts = row["Spec"]["Name"], row["ServiceStatus"]
        if row["Spec"]["Mode"].keys() & {"Replicated", "Global"}:
            running, desired = counts["RunningTasks"], counts["DesiredTasks"]
            is_well = running >= desired and counts["State"] != "crash-loop"
            cause = f": {counts['Reason']}" if counts["Reason"] else ""
            found[name] = "" if is_well else f"runs {running} of {desired} replicas{cause}"
    return dict(sorted(found.items()))


def end_rehearsal(client: Client) -> list[str]:
    """Remove the rehearsal on this host. Return the volumes that are still in use."""
    rehearsal = None if _is_in_no_swarm(client) else client.get(PATH)["Rehearsal"]
    if rehearsal is None:
        raise BackupError("this host runs no rehearsal, so nothing is removed")
    client.post("/swarm/leave", force=True)
    left = []
    for name in sorted(local_volumes(client).intersection(rehearsal["Volumes"])):
        try:
            client.delete(f"/volumes/{name}")
        except Refused:
            left.append(name)
    return left
