"""A disk of /etc/fstab is mounted after the daemon has started, as one with `nofail` may be."""

from __future__ import annotations

import errno

import pytest
import trio

from swarmlet.daemon.preflight import wait_for_state_disks
from swarmlet.engine.volumes import mounts
from swarmlet.util.unusable import BadVolume
from tests.e2e.cluster import swarm
from tests.lab import eventually


def test_what_is_mounted_at_boot():
    table = r"""
    # /dev/sdz1 /old ext4 defaults 0 2
    PARTUUID=6c586e13-02  /  ext4  defaults,noatime  0  1
    /swapfile none swap sw 0 0
    LABEL=ssd	/mnt/my\040ssd	ext4	nofail
    /dev/sr0 /media/cdrom0 udf,iso9660 user,noauto 0 0
    nas:/data /mnt/nas nfs noauto,x-systemd.automount 0 0
    tmpfs /mnt/short tmpfs
    nonsense
    """
    assert mounts.places_in(table) == ["/", "/mnt/my ssd", "/mnt/nas", "/mnt/short"]


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """A place of the table, where nothing is mounted."""
    (tmp_path / "fstab").write_text(f"LABEL=ssd {tmp_path}/ssd/ ext4 nofail\nproc /proc proc\n")
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "fstab")
    return tmp_path / "ssd"


def test_only_what_is_on_the_disk_misses_it(disk):
    (disk.parent / "link").symlink_to(disk / "db")
    for path in disk, disk / "db", disk.parent / "link":
        assert mounts.missing_disk([str(path)]) == str(disk)
    assert not mounts.missing_disk(["/", "/proc/1", f"{disk}2"])
    assert mounts.missing_disk([str(disk.parent)], below=True) == str(disk)


def test_enabled_mount_units_count_too(tmp_path, monkeypatch):
    monkeypatch.setattr(mounts, "FSTAB", tmp_path / "none")
    monkeypatch.setattr(mounts, "UNITS", tmp_path)
    for wanted_by, name in [
        ("multi-user.target.wants", r"mnt-my\x2dssd.mount"),
        ("remote-fs.target.requires", r"mnt-b\xc3\xbcro.automount"),
        ("dev-sdb1.device.wants", "mnt-stick.mount"),
        ("multi-user.target.wants", "mnt-deleted.mount"),
    ]:
        (tmp_path / name).touch()
        (tmp_path / wanted_by).mkdir(exist_ok=True)
        (tmp_path / wanted_by / name).symlink_to(tmp_path / name)
    (tmp_path / "mnt-deleted.mount").unlink()
    for place in "/mnt/my-ssd", "/mnt/büro":
        assert mounts.missing_disk([f"{place}/db"]) == place
    assert not mounts.missing_disk(["/mnt/stick", "/mnt/deleted"])


def test_no_empty_state_is_begun_below_a_disk_that_does_not_come(disk, monkeypatch, caplog):
    monkeypatch.setattr("swarmlet.engine.host.BOOT_SECONDS", 0)
    with pytest.raises(OSError, match="which is not mounted") as refused:
        wait_for_state_disks(disk, disk / "lock")
    assert refused.value.errno == errno.ENOMEDIUM
    disk.mkdir()
    (disk / "lock").touch()  # it has run like this before
    wait_for_state_disks(disk, disk / "lock")
    assert "which is not mounted" in caplog.text


async def test_long_after_the_boot_a_task_waits_and_a_client_is_refused(disk, monkeypatch):
    monkeypatch.setattr("swarmlet.engine.host.BOOT_SECONDS", 0)
    monkeypatch.setattr(mounts, "LOOK_EVERY", 0)
    with pytest.raises(BadVolume, match=f"a disk for {disk}"):
        await mounts.require_disks([f"{disk}/db"])
    told, looks = [], iter([str(disk)] * 3 + [""])
    monkeypatch.setattr(mounts, "missing_disk", lambda *_, **__: next(looks))
    await mounts.wait_for_disks([f"{disk}/db"], told.append)
    assert next(looks, None) is None
    assert told == [f"waiting for a disk: {mounts.advice_for_disk(str(disk))}"]


@pytest.mark.level5
@pytest.mark.skipif(not mounts.FSTAB.exists(), reason="no /etc/fstab to cover")
async def test_the_daemon_and_containers_wait_for_their_disks(tmp_path):
    disk, place, state = tmp_path / "disk", tmp_path / "ssd", tmp_path / "state"
    (disk / "db").mkdir(parents=True)
    (disk / "db" / "rows").write_text("all rows\n")
    place.mkdir()
    show = "sh", "-c", "cat /db/rows; trap exit TERM; sleep 1000 & wait"
    async with swarm(1, 0) as s:
        host = s.first

        async def count(*words):
            said = await host.run("swarmlet", *words, check=False)
            assert "No such file" not in said.stderr
            return said.stdout.count("all rows")

        await host.run("mount", "--bind", str(disk), str(place))
        await s.create("db", "--mount", f"type=bind,src={place}/db,dst=/db", command=show)
        bound = "-o", "type=none", "-o", "o=bind", "-o", f"device={place}/db"
        await host.run("swarmlet", "volume", "create", *bound, "bound")
        for name, source in {"bind": f"{place}/db", "volume": "bound", "other": "plain"}.items():
            options = "-d", "--restart=always", "--name", name, "-v", f"{source}:/db"
            await host.run("swarmlet", "run", *options, "busybox", *show)

        await host.kill()
        host.state_dir.rename(state)
        await host.boot()
        table = tmp_path / "fstab"
        table.write_text(f"a {host.state_dir} ext4 nofail\nb {place} ext4 nofail\n")
        await host.run("mount", "--bind", str(table), str(mounts.FSTAB))
        await host.start_daemon()
        await eventually(lambda: f"place={host.state_dir}" in host.last_words())
        await host.run("mount", "--bind", str(state), str(host.state_dir))
        await host.wait_ready()
        await eventually(lambda: host.last_words(1000).count(f"place={place}") == 3)
        await eventually(host.main_pids, until=lambda pids: len(pids) == 1)  # `other`
        assert not await trio.Path(place, "db").exists()
        await eventually(
            lambda: host.run("swarmlet", "service", "ps", "--no-trunc", "db"),
            until=lambda done: f"has a disk for {place}, which is not mounted" in done.stdout,
        )
        await host.run("mount", "--bind", str(disk), str(place))
        for logs in ("logs", "bind"), ("logs", "volume"), ("service", "logs", "db"):
            await eventually(lambda words=logs: count(*words), until=lambda found: found == 2)
