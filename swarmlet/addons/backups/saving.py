"""One run: a check, the state, each volume, another check, the manifest, and then retention."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Collection, Generator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, cast

from swarmlet.addons.backups import archives, catalog, checking, takeover
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.checking import Damage
from swarmlet.addons.backups.contents import read_manifest
from swarmlet.addons.backups.restic import BackupError, Locked, Restic
from swarmlet.addons.backups.retention import expired_backups, remove_backups
from swarmlet.addons.backups.sources import Source, survey
from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.model import BackupSchedule, backups
from swarmlet.model.backups import COMPLETE, PARTIAL, Choice, volume_key
from swarmlet.util import errorcodes

#: Starts a new stream of a tar at each call.
type Archive = Callable[[], Generator[bytes]]


class Run:
    """*is_upgraded*: no manager may return to 1.0.0, which cannot restore a patch."""

    def __init__(
        self,
        client: Client,
        restic: Restic,
        schedule: BackupSchedule,
        now: float,
        *,
        is_upgraded: bool,
    ) -> None:
        self.id = secrets.token_hex(6)
        self.started_at = now
        #: What the schedule's record is told besides the outcome, also after a failure.
        self.findings: dict[str, Any] = {}
        self._client = client
        self._restic = restic
        self._schedule = schedule
        self._choice = Choice.of(schedule)
        self._is_upgraded = is_upgraded
        self._cluster = ""  # as a tag
        self._gaps: list[str] = []  # why the backup is partial
        self._warnings: list[str] = []
        self._earlier: tuple[Volume, ...] = ()  # of the newest backup
        self._intact: set[str] = set()  # snapshots that a patch may refer to

    def make(self) -> tuple[str, str]:
        """Return the outcome and what went wrong. Raises if no backup was made."""
        restic = self._restic
        if restic.identify() != self._schedule.repository_id:
            raise BackupError(
                f"{restic.repository} is not the repository that was scheduled; to use it, run "
                "`swarmlet backup schedule` again"
            )
        restic.remove_stale_locks()
        takeover.check_mark(self._client, restic)
        self._cluster = f"cluster={self._client.get('/swarm')['ID']}"
        node = self._client.get("/info")["Swarm"]["NodeID"]
        changed = self._prepare()
        # The state goes first, so that every volume which its services have is listed afterwards.
        body = json.dumps({"Passphrase": restic.password}).encode()
        stream = partial(self._client.stream, "POST", "/swarmlet/backup", body=body)
        state = restic.patiently(lambda: restic.save(catalog.STATE_FILE, self._tags(), stream()))
        saved = self._save_all()
        manifest = Manifest(
            run=self.id,
            node=node,
            state=state,
            volumes=tuple(one for one in saved if not one.is_directory),
            directories=tuple(one for one in saved if one.is_directory),
        )
        self._confirm(manifest, changed)
        outcome = PARTIAL if self._gaps else COMPLETE
        needs = catalog.needs(manifest, self._earlier, by_run=not self._is_upgraded)
        tags = [*self._tags(), "manifest", f"outcome={outcome}", *needs]
        restic.save(catalog.MANIFEST_FILE, tags, manifest.write())
        for kind, is_own in (("Saved", True), ("Kept", False)):
            chosen = (one for one in saved if one.snapshot and (one.run == self.id) == is_own)
            self.findings[kind] = [volume_key(one.node, one.name) for one in chosen]
        self.findings["Live"] = sorted({one.name for one in saved if one.is_live})
        self._remove_old()
        return outcome, "; ".join((*self._gaps, *self._warnings))

    def _tags(self) -> list[str]:
        return [self._cluster, f"run={self.id}"]

    def _snapshots(self) -> list[Snapshot]:
        found = self._restic.snapshots()
        self.findings["OtherSwarms"] = len(
            catalog.other_swarms(found, self._cluster.partition("=")[2])
        )
        return [one for one in found if self._cluster in one.tags]

    # The checks.

    def _prepare(self) -> Collection[str]:
        """Read a share back, and repair what is damaged. Return the changed packs that are left."""
        restic, snapshots = self._restic, self._snapshots()
        if not snapshots:
            return ()
        if earlier := catalog.manifests(snapshots):
            with suppress(BackupError):  # the check says why
                newest = read_manifest(restic, earlier[-1])
                self._earlier = (*newest.volumes, *newest.directories)

        def needs_repair(found: Damage) -> bool:
            lacking = {one.id for one in snapshots if one.tree[:8] in found.trees}
            is_new = not catalog.damaged(snapshots, lacking) <= {*self._schedule.damaged}
            return bool(found.packs or found.has_bad_index or (lacking and is_new))

        share, known = self._share(), self._schedule.bad_packs
        try:
            damage = checking.examine(restic, share, known)
            if needs_repair(damage):  # or it was being pruned, which a lock rules out
                with suppress(Locked):
                    damage = checking.examine(restic, changed=damage.changed, lock=True)
        except BackupError as exc:
            self._warnings.append(f"the repository was not read back: {exc}")
            return known
        if share:
            self.findings["SharesRead"] = self._schedule.shares_read + 1
        if damage.other:
            self._warnings.append(f"the repository is damaged: {damage.other}")
        if needs_repair(damage):
            return self._repair(damage)
        self._intact = {one.id for one in snapshots if one.tree[:8] not in damage.trees}
        return ()

    def _share(self) -> str:
        """Return the share of the packs that is to be read back now, as restic names it, or ""."""
        schedule = self._schedule
        if not backups.is_reading_due(schedule, self.started_at):
            return ""
        with suppress(BackupError):
            schedule = replace(schedule, size=self._restic.size())
        self.findings["Size"] = schedule.size
        shares, _ = backups.reading_plan(schedule)
        return f"{schedule.shares_read % shares + 1}/{shares}"

    def _repair(self, damage: Damage) -> Collection[str]:
        files = ", ".join(map(checking.pack_path, sorted(damage.packs)[:3])) or "its index"
        self.findings["BadPacks"] = sorted(damage.changed)
        try:
            checking.repair(self._restic, damage)
        except BackupError as exc:
            self._warnings.append(f"the repository is damaged ({files}), and not repaired: {exc}")
            return damage.changed
        self.findings["BadPacks"] = []
        self._warnings.append(f"the repository was damaged ({files}){backups.REPAIRED}")
        return ()

    def _confirm(self, manifest: Manifest, changed: Collection[str]) -> None:
        """Make the backup partial unless the repository has all that it needs."""
        try:
            damage = checking.examine(self._restic, changed=changed)
            snapshots = self._snapshots()
        except BackupError as exc:
            self._gaps.append(f"the backup could not be checked: {exc}")
            return
        lacking = checking.affected(self._restic, damage, snapshots)
        intact = {one.id[:8] for one in snapshots if one.id not in lacking}
        damaged = catalog.damaged(snapshots, lacking)
        if lost := [what for what, ids in manifest.parts() if not {it[:8] for it in ids} <= intact]:
            self._gaps.append(f"the repository lacks data of {', '.join(lost)}")
            damaged.add(self.id)
        self.findings |= {"Damaged": sorted(damaged), "BadPacks": sorted(damage.changed)}

    # Volumes and directories.

    def _save_all(self) -> tuple[Volume, ...]:
        choice, repository = self._choice, self._restic.repository
        never = [repository] if backups.is_directory(repository) else []
        found = survey(self._client, never)
        self._gaps += found.warnings
        # What is excluded is not saved as a part of another directory either.
        never += [one for one in choice.excluded if one.startswith("/")]
        volumes: list[Volume | None] = []
        undecided: set[str] = set()
        for source in found.sources:
            volume, is_saved = source.volume, source.is_saved(choice)
            if is_saved is None and not self._is_upgraded:  # nothing can be included yet
                volumes += () if volume.is_directory else (replace(volume, run=self.id),)
            elif is_saved:
                volumes.append(self._save(source, never))
            elif not source.fault:
                volumes.append(replace(volume, run=self.id))
                undecided |= {volume.name} if is_saved is None else set()
        self.findings["Undecided"] = sorted(undecided)
        self._gaps += [backups.undecided_text(sorted(undecided))] if undecided else []
        earlier = (one for one in self._earlier if one.name not in choice.excluded)
        return catalog.with_older_copies(filter(None, volumes), found.silent, earlier)

    def _save(self, source: Source, never: list[str]) -> Volume | None:
        """Return None for a volume that was removed meanwhile."""
        volume, fault = source.volume, source.fault
        try:
            if not fault:
                return replace(self._read(source, never), run=self.id)
        except (ClientError, BackupError, archives.BadArchive) as exc:
            if isinstance(exc, Refused) and exc.code == errorcodes.NO_SUCH_VOLUME:
                return None
            fault = str(exc)
        self._gaps.append(f"{volume.title} of node {volume.hostname} was not saved: {fault}")
        return volume

    def _read(self, source: Source, never: list[str]) -> Volume:
        volume, node = source.volume, f"/swarmlet/nodes/{source.node}"
        path = f"{node}/volumes/{volume.name}/archive"
        query: dict[str, Any] = {"stale": True}
        if volume.is_directory:
            path, query = f"{node}/directories/archive", {"directory": volume.name}
        if may_be_live := volume.is_directory or source.is_device:
            own = backups.bound_directory(volume.options) or volume.name
            without = (one for one in never if not f"{own}/".startswith(f"{one}/"))
            query |= {"local": True, "without": tuple(without)}

        def archive() -> Generator[bytes]:
            return cast("Generator[bytes]", self._client.stream("GET", path, query=query))

        try:
            return self.store(volume, archive)
        except Refused as exc:
            if not (may_be_live and exc.code == errorcodes.NO_SPACE):
                raise
        query["live"] = True
        return replace(self.store(volume, archive), is_live=True)

    def store(self, volume: Volume, archive: Archive) -> Volume:
        """Save the tar, or a patch to an earlier one (archives.py)."""
        restic, tags, index = self._restic, self._tags(), b""
        same = (one for one in self._earlier if (one.node, one.name) == (volume.node, volume.name))
        old, intact = next(same, volume), {one[:8] for one in self._intact}
        if old.index and {old.index[:8], old.snapshot[:8]} <= intact:
            with suppress(BackupError):
                index = b"".join(restic.read(old.index, f"{volume.file}.index"))
        if index and not old.is_busy:
            with closing(archive()) as pieces:
                patch = archives.make_patch(index, pieces)
            if patch is not None:
                stored = restic.save(f"{volume.file}.patch", tags, patch) if patch else ""
                return replace(volume, snapshot=old.snapshot, index=old.index, patch=stored)

        def save_whole() -> Volume:
            indexer = archives.Indexer(index)
            with closing(archive()) as pieces:
                content = indexer.passing(pieces) if self._is_upgraded else pieces
                saved = replace(volume, snapshot=restic.save(volume.file, tags, content))
            if not (new := indexer.index):
                return saved
            is_busy = indexer.changed > archives.PATCH_BYTES_MAX
            return replace(
                saved, index=restic.save(f"{volume.file}.index", tags, new), is_busy=is_busy
            )

        return restic.patiently(save_whole)

    def _remove_old(self) -> None:
        if not (keep := self._schedule.keep):
            return
        try:
            snapshots = self._snapshots()
            expired = expired_backups(self._restic, snapshots, keep)
            expired -= {one.id for one in snapshots if one.value("run") == self.id}  # a wrong clock
            gone = {one.value("run") for one in snapshots if one.id in expired}
            left = sorted({*self.findings.get("Damaged", self._schedule.damaged)} - gone)
            # Restic refuses to prune while a snapshot lacks data.
            remove_backups(self._restic, snapshots, expired, self.started_at, may_prune=not left)
            self.findings["Damaged"] = left
        except Locked:
            pass  # another site is saving, and the next run removes them
        except BackupError as exc:
            advice = "if the server is append-only, schedule with --keep all"
            self._warnings.append(f"old backups were not removed ({advice}): {exc}")
