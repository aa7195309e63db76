"""Each release reads what earlier ones stored, and their messages keep their meaning."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from raft.boot import load
from raft.disk import Directory
from raft.messages import Entry, HardState, ServerId
from raft.proposals import pack_commands, unpack_commands
from raft.records import Write
from swarmlet.cluster import wire
from swarmlet.cluster.store import Store
from tests.raft.cluster import CLUSTER, KEY
from tests.raft.releases import FIRST, messages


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
