"""One run: the state, each volume, the manifest, and then the removal of old backups."""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.contents import read_manifest
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model.backups import COMPLETE, PARTIAL, volume_key


class Run:
    def __init__(self, client: Client, restic: Restic, now: float) -> None:
        self.id = secrets.token_hex(6)
        self.started_at = now
        self._client = client
        self._restic = restic
        self._cluster = ""  # as a tag
        self._problems: list[str] = []
        self._volumes: tuple[Volume, ...] = ()  # once the manifest is stored

    def make(self, repository_id: str, keep: Mapping[str, int]) -> tuple[str, str]:
        """Return the outcome and what went wrong. Raises if no backup was made."""
        restic = self._restic
        if restic.identify() != repository_id:
            raise BackupError(
                f"{restic.repository} is not the repository that was scheduled; to use it, run "
                "`swarmlet backup schedule` again"
            )
        restic.remove_stale_locks()
        self._cluster = f"cluster={self._client.get('/swarm')['ID']}"
        node = self._client.get("/info")["Swarm"]["NodeID"]
        # The state goes first, so that every volume which its services have is listed afterwards.
        body = json.dumps({"Passphrase": restic.password}).encode()
        pieces = self._client.stream("POST", "/swarmlet/backup", body=body)
        state = restic.save(catalog.STATE_FILE, self._tags(), pieces)
        volumes = self._save_volumes()
        outcome = PARTIAL if self._problems else COMPLETE
        uses = sorted({f"uses={one.run}" for one in volumes if one.run not in ("", self.id)})
        manifest = Manifest(run=self.id, node=node, state=state, volumes=volumes)
        tags = [*self._tags(), "manifest", f"outcome={outcome}", *uses]
        restic.save(catalog.MANIFEST_FILE, tags, manifest.write())
        self._volumes = volumes
        try:
            self._remove_old(keep)
        except BackupError as exc:
            self._problems.append(f"old backups were not removed: {exc}")
        return outcome, "; ".join(self._problems)

    def saved_volumes(self) -> dict[str, list[str]]:
        """For the result: the volumes that this run has saved, and those with an older copy."""
        found: dict[str, list[str]] = {"Saved": [], "Kept": []}
        for one in self._volumes:
            if one.snapshot:
                found["Saved" if one.run == self.id else "Kept"].append(
                    volume_key(one.node, one.name)
                )
        return found if self._volumes else {}

    def _tags(self) -> list[str]:
        return [self._cluster, f"run={self.id}"]

    def _snapshots(self) -> list[Snapshot]:
        return [one for one in self._restic.snapshots() if self._cluster in one.tags]

    def _save_volumes(self) -> tuple[Volume, ...]:
        listing = self._client.get("/swarmlet/nodes/volumes")
        rows = listing["Volumes"]
        self._problems += [warning.partition("; only")[0] for warning in listing["Warnings"]]
        volumes = tuple(filter(None, map(self._save_volume, rows)))
        if not self._problems or not (earlier := catalog.manifests(self._snapshots())):
            return volumes
        answered = {
            row["NodeID"] for row in rows if row["InUse"] is not None and "Copies" not in row
        }
        nodes = self._client.get("/nodes") if listing["Warnings"] else ()
        silent = {node["ID"] for node in nodes} - answered
        before = read_manifest(self._restic, earlier[-1])
        return catalog.with_older_copies(volumes, silent, before.volumes)

    def _save_volume(self, row: Mapping[str, Any]) -> Volume | None:
        """Return None for a volume that needs no backup."""
        volume = Volume(
            name=row["Name"],
            node="" if "Copies" in row else row["NodeID"],
            hostname=row["Node"],
            is_used=bool(row["Services"]),
        )
        what = f"volume {volume.name} of node {volume.hostname} was not saved"
        if "abandoned by" in row["Status"]:
            return None
        if row.get("Health") == "pending" or (not volume.node and ".converting-" in volume.name):
            return None
        if row.get("Health") == "unavailable":
            self._problems.append(f"{what}: {row['Status']}")
            return volume
        if row["InUse"] is None:  # its node did not answer
            if not volume.is_used:
                return None
            self._problems.append(f"{what}: {row['Status']}")
            return volume
        path = f"/swarmlet/nodes/{row['NodeID']}/volumes/{volume.name}"
        try:
            options = row.get("Options") or self._client.get(path)["Options"] or {}
            snapshot = ""
            if not options.keys() & {"type", "device"}:
                pieces = self._client.stream("GET", f"{path}/archive", query={"stale": True})
                snapshot = self._restic.save(volume.file, self._tags(), pieces)
        except (ClientError, BackupError) as exc:
            if isinstance(exc, Refused) and exc.status == 404 and "volume" in str(exc):
                return None  # it was removed meanwhile
            self._problems.append(f"{what}: {exc}")
            return volume
        return replace(
            volume, labels=row["Labels"], options=options, run=self.id, snapshot=snapshot
        )

    def _remove_old(self, keep: Mapping[str, int]) -> None:
        """Partial backups compete with all others, but never push out a complete one."""
        restic, snapshots = self._restic, self._snapshots()
        expired = restic.expired([self._cluster, "manifest"], keep)
        if any(one.value("outcome") == PARTIAL for one in snapshots):
            expired -= {one.id for one in snapshots if one.value("outcome") == COMPLETE}
            expired |= restic.expired([self._cluster, f"outcome={COMPLETE}"], keep)
        expired -= {one.id for one in snapshots if one.value("run") == self.id}  # a wrong clock
        backups, parts = catalog.removable(snapshots, expired, self.started_at)
        restic.forget(backups)  # first, so that no backup is ever listed without its parts
        restic.forget(parts)
        if backups or parts:
            restic.prune()
