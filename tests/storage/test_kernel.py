"""Real storage processes under ext4, a loop device and FUSE."""

from __future__ import annotations

import errno
import os
import random
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.storage import peers, protocol
from swarmlet.storage.control import Identity, Peer, Serve, State
from tests.identity.makers import Cluster
from tests.seeds import IS_LONG, fresh
from tests.storage.rig import (
    MIB,
    PORT,
    VOLUME,
    FuseMount,
    Node,
    Rig,
    identity_in,
    in_own_mounts,
    run,
    until,
)

pytestmark = pytest.mark.level4

#: Commits rows for ever, and notes each in a file outside the volume once it is acknowledged.
LOAD = """
import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("pragma journal_mode=" + sys.argv[3]); db.execute("pragma synchronous=extra")
db.execute("create table if not exists t(n integer primary key, filler)")
noted = os.open(sys.argv[2], os.O_WRONLY)
while True:
    n = db.execute("insert into t values (null, randomblob(abs(random()) % 3000))").lastrowid
    db.execute("update t set filler = null where n = ?", (n - 500,))
    os.pwrite(noted, n.to_bytes(8), 0)
"""


class Load:
    def __init__(self, directory: Path, base: Path, journal: str = "wal") -> None:
        self._noted = base / "acknowledged"
        self._noted.write_bytes(bytes(8))
        argv = [sys.executable, "-Sc", LOAD, str(directory / "db"), str(self._noted), journal]
        self.process = subprocess.Popen(argv, stderr=subprocess.DEVNULL)

    @property
    def acknowledged(self) -> int:
        return int.from_bytes(self._noted.read_bytes())

    def goes_on(self, rows: int = 20) -> None:
        wanted = self.acknowledged + rows
        until(lambda: self.acknowledged >= wanted or self.process.poll() is not None)
        assert self.process.poll() is None, "the database got an error"

    def close(self) -> None:
        self.process.kill()
        with suppress(subprocess.TimeoutExpired):  # in a failed test, its flush may hang
            self.process.wait(10)


def assert_has_rows(directory: Path, count: int) -> None:
    with closing(sqlite3.connect(directory / "db")) as db:
        assert db.execute("pragma integrity_check").fetchone() == ("ok",)
        assert db.execute("select count(*) from t where n <= ?", (count,)).fetchone() == (count,)


def assert_clean(mount: FuseMount) -> None:
    mount.unmount()
    run("e2fsck", "-fn", mount.loop)


def assert_equal_copies(rig: Rig) -> None:
    rig.wait_in_sync()
    first, *others = (node.directory / "data" for node in rig.nodes)
    for other in others:
        run("cmp", first, other)


def put(path: Path, data: bytes) -> None:
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def has_marks(node: Node) -> bool:
    return any((node.directory / "state").read_bytes()[8192:])


@contextmanager
def full(disk: Path) -> Iterator[None]:
    with (disk / "filler").open("wb", buffering=0) as file:
        for size in (MIB, 4096):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
    yield
    (disk / "filler").unlink()


@in_own_mounts
def test_no_acknowledged_write_is_lost_in_a_power_cut(tmp_path: Path) -> None:
    rng = random.Random(fresh("power cuts")[0])
    with Rig(tmp_path, 2, 128 * MIB, disk_bytes=192 * MIB, quiet_time=0.25) as rig:
        writer, replica = rig.nodes
        mount = rig.format()
        for cut in ["writer", "replica", "all", "all, and the replica wins"] * (
            25 if IS_LONG else 1
        ):
            with closing(Load(mount.directory, tmp_path, rng.choice(["wal", "delete"]))) as load:
                load.goes_on(rng.randrange(10, 100))
                if rng.randrange(2):  # or the copies would hardly ever differ
                    os.kill(replica.pid, signal.SIGSTOP)
                    time.sleep(rng.uniform(0, 0.05))
                victims = {"writer": [writer], "replica": [replica]}.get(cut, rig.nodes)
                for node in victims:
                    node.cut_power()
                if cut == "writer":
                    os.kill(replica.pid, signal.SIGCONT)
                if cut == "replica":
                    rig.down = {replica.id}
                    rig.commit()
                    load.goes_on()
            if cut in ("writer", "all, and the replica wins"):
                writer, replica = replica, writer
                rig.down = {replica.id}
                rig.promote(writer)
            for node in victims:
                if node.id not in rig.down:
                    node.boot()
            if cut != "replica":
                mount = writer.serve()
                mount.mount()
            assert_has_rows(mount.directory, load.acknowledged)
            assert_clean(mount)
            if rig.down:
                rig.down = set()
                rig.commit()
                replica.boot()
            assert_equal_copies(rig)
            mount.mount()


@in_own_mounts
def test_a_killed_or_stopped_process_causes_no_error(tmp_path: Path) -> None:
    rng = random.Random(fresh("kills")[0])
    with Rig(tmp_path, 2, 96 * MIB) as rig:
        writer, replica = rig.nodes
        mount = rig.format()
        data = rng.randbytes(4 * MIB)
        put(tmp_path / "large", data)
        # Large direct writes and reads, so that a kill meets every kind of request.
        copy = "dd bs=1M status=none if=$0 of=$1 oflag=direct"
        compare = "dd bs=1M status=none if=$1 iflag=direct | cmp - $0"
        script = f"while [ -e $0.go ]; do {copy} && {compare} || exit 1; done"
        (tmp_path / "large.go").touch()
        bulk = subprocess.Popen(["sh", "-c", script, tmp_path / "large", mount.directory / "large"])
        with closing(Load(mount.directory, tmp_path)) as load:
            try:
                for node in [writer, writer, replica] * (50 if IS_LONG else 1):
                    load.goes_on(rng.randrange(1, 10))
                    node.kill()
                    node.start()
                load.goes_on(1)
                os.kill(replica.pid, signal.SIGSTOP)  # so that the kill meets a waiting flush
                time.sleep(0.2)
                writer.kill()
                os.kill(replica.pid, signal.SIGCONT)
                writer.start()
                load.goes_on(2)
                assert writer.kill(signal.SIGTERM) == 0
                writer.start()
                load.goes_on(2)
            finally:
                (tmp_path / "large.go").unlink()
        assert bulk.wait(60) == 0
        assert_has_rows(mount.directory, load.acknowledged)
        assert_clean(mount)
        assert_equal_copies(rig)


@in_own_mounts
def test_an_old_writer_is_fenced_by_its_peers_and_rejoins(tmp_path: Path) -> None:
    with Rig(tmp_path, 3, 64 * MIB) as rig:
        old, new, _ = rig.nodes
        mount = rig.format()
        with closing(Load(mount.directory, tmp_path)) as load:
            load.goes_on()
            old.hears_managers = False
            rig.promote(new)
            until(lambda: load.process.poll() is not None)
        rig.wait(lambda: old.status.state == State.FENCED and old.status.is_broken)
        with pytest.raises(OSError, match=r"Input/output|Read-only"):
            put(mount.directory / "late", b"never acknowledged")
        old.release(mount)
        old.hears_managers = True
        rig.commit()
        mount = new.serve()
        assert_has_rows(mount.mount(), load.acknowledged)
        assert_clean(mount)
        assert_equal_copies(rig)


@in_own_mounts
def test_a_full_disk_degrades_a_replica_and_pauses_the_writer(tmp_path: Path) -> None:
    data = os.urandom(8 * MIB)
    with Rig(tmp_path, 2, 64 * MIB, disk_bytes=128 * MIB) as rig:
        writer, replica = rig.nodes
        mount = rig.format()
        with full(replica.disk):
            put(mount.directory / "one", data)
            rig.wait_in_sync(writer)
            rig.wait(lambda: replica.status.state == State.FAILED)
            assert os.strerror(errno.ENOSPC) in replica.status.error
        rig.wait_in_sync()
        with full(writer.disk):
            argv = ["dd", "status=none", "bs=1M", "conv=fsync", "if=one", "of=two"]
            copying = subprocess.Popen(argv, cwd=mount.directory)
            rig.wait(lambda: writer.status.state == State.FAILED)
            assert copying.poll() is None
        assert copying.wait(60) == 0
        mount.unmount()
        assert (mount.mount() / "two").read_bytes() == data
        # Room is reserved when the volume grows, not when it is written.
        rig.commit(size=256 * MIB)
        assert "MiB free" in rig.wait(lambda: writer.status.error)
        assert (writer.status.state, mount.path.stat().st_size) == (State.WRITER, 64 * MIB)
        assert_clean(mount)
        assert_equal_copies(rig)


@in_own_mounts
def test_a_lost_copy_is_not_served_and_is_rebuilt(tmp_path: Path) -> None:
    data = os.urandom(4 * MIB)
    with Rig(tmp_path, 2, 64 * MIB) as rig:
        first, second = rig.nodes
        mount = rig.format()
        put(mount.directory / "kept", data)
        first.release(mount)
        first.kill()
        shutil.rmtree(first.directory)
        first.start()
        rig.wait(lambda: first.status.state == State.EMPTY)
        rig.promote(second)
        mount = second.serve()
        assert (mount.mount() / "kept").read_bytes() == data
        rig.wait(lambda: first.status.state == State.REPLICA)
        assert_clean(mount)
        assert_equal_copies(rig)


@in_own_mounts
def test_growth_trim_snapshot_idleness_and_scrub(tmp_path: Path) -> None:
    data = os.urandom(16 * MIB)
    with Rig(tmp_path, 2, 64 * MIB, quiet_time=0.25) as rig:
        writer, replica = rig.nodes
        mount = rig.format()
        put(mount.directory / "file", data)

        snapshot = writer.serve(is_snapshot=True)
        with (mount.directory / "file").open("r+b", buffering=0) as file:
            file.write(bytes(MIB))
            os.fsync(file.fileno())
        before = [(node.directory / "data").stat().st_blocks * 512 for node in rig.nodes]
        (mount.directory / "file").unlink()
        run("sync", "-f", mount.directory)
        run("fstrim", mount.directory)
        put(mount.directory / "small", data[: 2 * MIB])
        for node, old in zip(rig.nodes, before, strict=True):
            assert (node.directory / "data").stat().st_blocks * 512 < old - 12 * MIB
        assert (snapshot.mount() / "file").read_bytes() == data
        assert not (snapshot.directory / "small").exists()
        writer.release(snapshot)
        rig.wait(lambda: not writer.status.has_snapshot)

        rig.commit(size=96 * MIB)
        rig.wait(lambda: writer.status.size == replica.status.size == 96 * MIB)
        assert mount.path.stat().st_size == 96 * MIB
        run("losetup", "--set-capacity", mount.loop)
        mount.unmount()  # ext4 grows while mounted only with CAP_SYS_RESOURCE
        run("resize2fs", "-f", mount.loop)
        assert shutil.disk_usage(mount.mount()).total > 64 * MIB
        run("sync", "-f", mount.directory)

        until(lambda: not any(map(has_marks, rig.nodes)))
        files = [file for node in rig.nodes for file in node.directory.iterdir()]
        changed = [file.stat().st_mtime_ns for file in files]
        time.sleep(1)  # four rounds of clearing marks
        assert [file.stat().st_mtime_ns for file in files] == changed

        mount.unmount()
        until(lambda: not any(map(has_marks, rig.nodes)))
        for node, piece in ((writer, data[:4096]), (replica, data[MIB : MIB + 4096])):
            with (node.directory / "data").open("r+b") as copy:
                copy.seek(copy.read().index(piece))
                copy.write(b"rot")
        rig.settings["scrub_interval"] = 1.0
        rig.commit()
        rig.wait(lambda: {node.status.repaired_blocks for node in rig.nodes} == {1})
        assert (mount.mount() / "small").read_bytes() == data[: 2 * MIB]
        assert_clean(mount)
        assert_equal_copies(rig)


@in_own_mounts
def test_a_read_of_a_damaged_block_is_repaired_or_fails(tmp_path: Path) -> None:
    data = os.urandom(MIB)
    with Rig(tmp_path, 2, 32 * MIB, quiet_time=0.25) as rig:
        mount = rig.format()
        put(mount.directory / "file", data)

        def read_after_rot(*nodes: Node) -> bytes:
            mount.unmount()
            until(lambda: not any(map(has_marks, rig.nodes)))
            for node in nodes:
                with (node.directory / "data").open("r+b") as copy:
                    copy.seek(copy.read().index(data[MIB // 2 :][:4096]))
                    copy.write(b"rot")
            return (mount.mount() / "file").read_bytes()

        assert read_after_rot(rig.nodes[0]) == data
        rig.wait(lambda: rig.nodes[0].status.repaired_blocks == 1)
        with pytest.raises(OSError, match="Input/output"):
            read_after_rot(*rig.nodes)
        rig.wait(lambda: all(node.status.damaged_blocks == 1 for node in rig.nodes))
        (mount.directory / "file").unlink()
        run("sync", "-f", mount.directory)
        run("fstrim", mount.directory)
        rig.wait(lambda: not any(node.status.damaged_blocks for node in rig.nodes))


@in_own_mounts
def test_a_disk_that_hangs_counts_as_failed_until_it_answers(tmp_path: Path) -> None:
    with Rig(tmp_path, 1, 32 * MIB, disk_bytes=64 * MIB, hang_time=1.0) as rig:
        (node,) = rig.nodes
        mount = rig.format()
        with closing(Load(mount.directory, tmp_path)) as load:
            load.goes_on()
            run("fsfreeze", "--freeze", node.disk)
            try:
                rig.wait(lambda: node.status.state == State.FAILED)
                assert node.status.error == "the disk does not answer"
            finally:
                run("fsfreeze", "--unfreeze", node.disk)
            rig.wait_in_sync()
            load.goes_on()


def test_only_the_writer_that_the_record_names_is_admitted(tmp_path: Path) -> None:
    with Rig(tmp_path, 3, MIB) as rig:
        writer, replica, other = rig.nodes
        rig.wait_in_sync()
        writer.kill()
        target = Peer(node=replica.id, host=replica.host, port=PORT)

        def answers(identity: Identity, *more: tuple[int, int, int, bytes]) -> list[int]:
            """Return the kinds of all messages that come before the replica hangs up."""
            with closing(peers.connect(target, peers.Tls(identity))) as connection:
                connection.socket.settimeout(60)
                connection.send(protocol.HELLO, 1, MIB, VOLUME.encode())
                kinds: list[int] = []
                while not connection.is_broken:
                    kinds += [kind for kind, *_ in connection.receive()]
                    for message in more:
                        connection.send(*message)
                        connection.push()
                return kinds

        with socket.create_connection((replica.host, PORT)) as stranger:
            stranger.sendall(b"GET / HTTP/1.0\r\n\r\n")
        foreign = identity_in(Cluster())
        assert answers(Identity(node="", pem=foreign.pem, roots=writer.identity.roots)) == []
        assert answers(identity_in(rig.cluster)) == []
        assert answers(other.identity) == [protocol.REFUSED]
        assert answers(writer.identity, (protocol.WRITE, MIB, 0, b"beyond")) == [protocol.WELCOME]
        assert (replica.directory / "data").stat().st_size == MIB
        ours = writer.identity
        with pytest.raises(ConnectionError, match="another node"):
            peers.connect(Peer(node=other.id, host=replica.host, port=PORT), peers.Tls(ours))
        ended = Identity(node="", pem=ours.pem, roots=ours.roots, floor=2.0**33)
        with pytest.raises(ConnectionError, match="has ended"):
            peers.connect(target, peers.Tls(ended))


def test_a_bad_request_or_a_taken_port_is_reported_and_ends_nothing(tmp_path: Path) -> None:
    with Rig(tmp_path, 1, MIB) as rig:
        (node,) = rig.nodes
        rig.wait_in_sync()
        desired = rig.desired(node)

        def reports(text: str) -> None:
            rig.wait(lambda: text in node.reported.error)
            assert node.status.state == State.WRITER

        assert node.socket
        node.socket.send(b"\xc1")
        reports("not msgpack")
        node.tell(Serve(volume=VOLUME, epoch=1))
        reports("two descriptors")
        node.tell(replace(desired, identity=replace(node.identity, pem=b"no key")))
        reports("PEM")
        with socket.create_server((node.host, PORT + 1)):
            node.tell(replace(desired, port=PORT + 1))
            reports(f"cannot listen on port {PORT + 1}")
        rig.wait(lambda: not node.reported.error)
        node.tell(replace(desired, volumes=()))
        rig.wait(lambda: not node.reported.copies)
        assert (node.directory / "data").stat().st_size == MIB
