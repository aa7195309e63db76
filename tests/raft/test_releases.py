"""An upgrade goes manager by manager: each release reads what the one before wrote and says."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgpack
import pytest
import trio

from raft.boot import load
from raft.disk import Directory
from raft.machine import Committed
from raft.messages import Entry, HardState, ServerId
from raft.proposals import pack_commands, unpack_commands
from raft.records import Write
from swarmlet.cluster import wire
from swarmlet.cluster.store import Store
from tests.lab import eventually
from tests.raft import kv, node, nodes
from tests.raft.cluster import CLUSTER, KEY
from tests.raft.releases import FIRST, OlderWire, messages

HOSTS = ("127.79.1.1", "127.79.1.2")


def test_a_log_and_a_snapshot_of_the_first_release_are_read_and_gone_on_with(
    tmp_path: Path,
) -> None:
    folder = tmp_path / "raft"
    shutil.copytree(FIRST / "raft", folder)
    for number in range(2):
        disk = Directory(folder)
        booted = load(disk, KEY, CLUSTER, segment_bytes=8192)
        assert (booted.server, booted.hard_state) == (7, HardState(2, ServerId(7), 7 + number))
        assert booted.snapshot is not None
        assert booted.state is not None
        store = Store()
        store.restore(booted.snapshot.index, booted.state.state())
        assert list(store.state.nodes) == ["h1", "h2", "h3"]
        for entry in booted.wal.read(5)[:3]:
            for position, command in enumerate(unpack_commands(entry.data)):
                store.apply(entry.index, position, entry.term, command)
        assert list(store.state.nodes) == ["h1", "h2", "h3", "h4", "h5", "h6"]
        assert {row.spec.labels["rack"] for row in store.state.nodes.values()} == {
            *store.state.nodes
        }
        entry = Entry(8 + number, 2, data=pack_commands([b"of this release"]))
        booted.wal.append(HardState(2, ServerId(7), 8 + number), [Write((entry,))])
        booted.wal.close()
        disk.close()


@pytest.mark.parametrize(("kind", "body"), [(kind, body) for kind, _, body in messages(FIRST)])
def test_a_message_of_the_first_release_means_what_it_meant(kind: int, body: bytes) -> None:
    """Fields that came later have their defaults, and so are not even sent."""
    message = wire.decode_untrusted(body)
    assert type(message) is wire.all_types()[kind]
    assert wire.encode(message) == body


@pytest.mark.parametrize("older", [0, 1], ids=["the old one leads", "the new one leads"])
async def test_two_releases_make_one_cluster(older: int, tmp_path: Path) -> None:
    """One brings the other in by a snapshot, they write, and the other leads."""
    nodes.make(tmp_path, HOSTS, snapshot_entries=10)
    pair = [node.Node(tmp_path / name) for name in ("n1", "n2")]
    pair[older].transport._codec = OlderWire(FIRST)
    first, second = pair

    async def write(at: node.Node, count: int) -> None:
        for number in range(count):
            command = msgpack.packb([kv.PUT, b"%d" % number, b"%d" % count])
            assert isinstance(await at.replica.propose(command, timeout=20), Committed)

    with trio.fail_after(100):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.run)
            await eventually(lambda: first.replica.server and first.replica.status.leads)
            await write(first, 40)
            nursery.start_soon(second.run)
            await eventually(lambda: first.replica.status.voters, until=lambda v: len(v) == 2)
            assert second.replica.status.snapshot_index > 1
            await write(first, 41)
            await first.replica.transfer_leadership()
            await eventually(lambda: second.replica.status.leads)
            await write(second, 42)
            await eventually(lambda: first.store.values == second.store.values)
            assert first.store.digest() == second.store.digest()
            nursery.cancel_scope.cancel()
