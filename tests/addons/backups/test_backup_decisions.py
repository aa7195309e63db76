"""Who makes a scheduled backup and when, what retention removes, and what a restore takes."""

from __future__ import annotations

import json
import math
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.catalog import Manifest, Snapshot, Volume
from swarmlet.addons.backups.restic import BackupError, Restic
from swarmlet.fields.errors import SpecError
from swarmlet.model import BackupResult, BackupSchedule, Node, NodeId, NodeSpec, NodeState, Role
from swarmlet.model.backups import (
    OPTIONS,
    Choice,
    check_access,
    full_reading_seconds,
    is_reading_due,
    runner_of,
    seconds_until_due,
    without_passwords,
)

A, B = NodeId("a"), NodeId("b")
HOURLY = BackupSchedule(id="default", repository="/mnt/usb", password="pw", every=3600, node=A)


def volume(name: str, node: str, run: str = "new", *, is_used: bool = True) -> Volume:
    return Volume(name=name, node=node, hostname=node, is_used=is_used, run=run, snapshot=run)


def test_the_leader_stands_in_for_a_lost_manager_but_not_for_its_directory() -> None:
    manager = Node(id=A, spec=NodeSpec(role=Role.MANAGER), role=Role.MANAGER)
    remote = replace(HOURLY, repository="s3:example/bucket")
    assert runner_of(HOURLY, {A: manager}, B) == runner_of(remote, {A: manager}, B) == A
    down, demoted = replace(manager, state=NodeState.DOWN), replace(manager, role=Role.WORKER)
    for nodes in ({A: down}, {A: demoted}, {}):
        assert (runner_of(HOURLY, nodes, B), runner_of(remote, nodes, B)) == (None, B)


def test_when_a_run_is_due() -> None:
    done = replace(HOURLY, last=BackupResult(started_at=10_000, outcome="complete"))
    failed = replace(HOURLY, last=BackupResult(started_at=10_000, outcome="failed"))
    assert seconds_until_due(HOURLY, 0) <= 0
    assert seconds_until_due(done, 10_100) == 3500
    assert seconds_until_due(failed, 10_100) == 500
    assert seconds_until_due(replace(done, request=1), 10_100) <= 0
    assert seconds_until_due(done, 5) <= 0  # the clock was set back


def test_secrets_are_not_shown_and_variables_cannot_redirect_restic() -> None:
    assert "pw" not in repr(HOURLY)
    assert without_passwords("rest:https://me:p@ss@host/x") == "rest:https://me:***@host/x"
    check_access("s3:example/bucket", "pw", {"AWS_ACCESS_KEY_ID": "key"})
    for repository, variables in (("relative", {}), ("/x", {"RESTIC_PASSWORD_COMMAND": "id"})):
        with pytest.raises(SpecError):
            check_access(repository, "pw", variables)


def test_a_partial_run_keeps_the_last_copy_of_what_it_could_not_save() -> None:
    earlier = [volume(name, "a", "old") for name in ("saved", "broken", "deleted")]
    earlier.append(volume("away", "b", "old"))
    now = [volume("saved", "a"), volume("broken", "a", "")]
    found = catalog.with_older_copies(now, {"b"}, earlier)
    assert {one.name: one.run for one in found} == {"saved": "new", "broken": "old", "away": "old"}


def test_retention_spares_parts_that_are_in_use_or_may_be_of_a_running_backup() -> None:
    now = 10.0**6
    snapshots = [
        Snapshot("m1", 1, ("run=1", "outcome=complete")),
        Snapshot("m2", 2, ("run=2", "outcome=partial")),
        Snapshot("m3", 3, ("run=3", "outcome=partial", "uses=2")),
        *(Snapshot(f"p{run}", run, (f"run={run}",)) for run in (1, 2, 3)),
        Snapshot("broken off", 4, ("run=4",)),
        Snapshot("running", now - 60, ("run=5",)),
    ]
    assert [one.id for one in catalog.manifests(snapshots)] == ["m1", "m2", "m3"]
    assert catalog.removable(snapshots, {"m1", "m2"}, now) == (["m1", "m2"], ["p1", "broken off"])


def test_a_restored_manager_gets_one_volume_of_each_name() -> None:
    wanted = [volume("own", "a"), volume("used", "b")]
    others = [volume("own", "b"), volume("used", "a", is_used=False), volume("lost", "a", "")]
    others += [volume("lost", "b"), volume("unclear", "b"), volume("unclear", "c")]
    manifest = Manifest(run="new", node="a", state="s", volumes=(*wanted, *others))
    assert catalog.volumes_for_host(Manifest.read(manifest.write())) == (wanted, others)


def test_only_a_manifest_that_needs_it_has_the_new_format() -> None:
    plain = Manifest(run="new", node="a", state="s", volumes=(volume("data", "a"),))
    found = json.loads(plain.write())
    assert (found["format"], "directories" in found, len(found["volumes"][0])) == (1, False, 8)
    richer = replace(plain, directories=(replace(volume("/srv/x", "a"), is_live=True),))
    assert (json.loads(richer.write())["format"], Manifest.read(richer.write())) == (2, richer)


def test_a_tar_that_a_later_patch_refers_to_outlives_its_backup() -> None:
    snapshots = [
        Snapshot("m1", 1, ("run=1", "outcome=complete")),
        Snapshot("m2", 2, ("run=2", "outcome=complete", "part=tar1")),
        *(Snapshot(name, 1, ("run=1",)) for name in ("tar1", "state1")),
    ]
    assert catalog.removable(snapshots, {"m1"}, 3) == (["m1"], ["state1"])
    assert catalog.removable(snapshots[1:3], {"m2"}, 3) == (["m2"], ["tar1"])
    assert catalog.damaged(snapshots, {"state1"}) == {"1"}
    assert catalog.damaged(snapshots, {"tar1"}) == {"1", "2"}
    assert catalog.damaged(snapshots[1:2], ()) == {"2"}


def test_nothing_is_saved_that_nobody_has_chosen_but_plain_volumes() -> None:
    old = Choice()
    assert [old.saves("data", is_device=False), old.saves("disk"), old.saves("/srv")] == [
        True,
        None,
        None,
    ]
    new = Choice(saves_devices=True).changed(["/srv/a"], ["/srv/a/cache", "disk"])
    names = ("other-disk", "disk", "/srv/a", "/srv/a/b", "/srv/a/cache/x", "/srv/ab")
    assert list(map(new.saves, names)) == [True, False, True, True, False, None]
    assert new.changed(["disk"], ["/srv/a"]) == Choice(("disk",), ("/srv/a", "/srv/a/cache"), True)


@pytest.mark.parametrize("every", [60, 3600, 86_400, 7 * 86_400])
@pytest.mark.parametrize("size", [0, 10**7, 10**9, 10**12])
def test_all_is_read_back_within_a_month_unless_a_limit_forbids(every: int, size: int) -> None:
    free = replace(HOURLY, repository="s3:example/bucket", every=every, size=size)
    assert (full_reading_seconds(free) or math.inf) <= 28 * 86_400
    limited = replace(free, read_limit=10**7, read_at=1000)
    assert size / (full_reading_seconds(limited) or 0) <= 10**7 / 86_400 * 1.001
    assert is_reading_due(limited, 1001) == (size == 0)
    never = replace(free, read_limit=0)
    assert (full_reading_seconds(never), is_reading_due(never, 10**9)) == (None, False)


def test_options_cannot_name_a_program() -> None:
    check_access("rclone:nas:x", "pw", {"RCLONE_CONFIG_NAS_TYPE": "smb"})
    check_access("s3:example/bucket", "pw", {OPTIONS: "s3.bucket-lookup=dns s3.connections=2"})
    for bad in ({OPTIONS: "sftp.command=id"}, {OPTIONS: "x"}, {"RCLONE_CONFIG_NAS_SSH": "id"}):
        with pytest.raises(SpecError):
            check_access("s3:example/bucket", "pw", bad)


def test_no_repository_is_begun_where_a_disk_is_missing_or_among_other_files(
    tmp_path: Path,
) -> None:
    with pytest.raises(BackupError, match="root file system"):
        Restic("/no-such-disk/site", "pw", {}).open_or_create(on_root_disk=False)
    (tmp_path / "photo.jpg").touch()
    with pytest.raises(BackupError, match="neither empty nor"):
        Restic(str(tmp_path), "pw", {}).open_or_create(on_root_disk=True)


@pytest.mark.skipif(shutil.which("restic") is None, reason="needs restic")
def test_a_stream_that_breaks_off_leaves_no_snapshot(tmp_path: Path) -> None:
    def pieces() -> Iterator[bytes]:
        yield bytes(1 << 20)  # more than a pipe holds, so restic is reading by now
        raise ConnectionError

    restic = Restic(str(tmp_path), "pw", {})
    restic.open_or_create(on_root_disk=True)
    with pytest.raises(ConnectionError):
        restic.save("volume.tar", ["run=1"], pieces())
    assert restic.snapshots() == []
