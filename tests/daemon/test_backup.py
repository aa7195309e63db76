"""The file of a backup: whole and with its passphrase, or refused with the reason."""

from __future__ import annotations

import random
import tracemalloc
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet import model
from swarmlet.api.backend import RestoreRequest
from swarmlet.cluster.session import RESTORE_GAP
from swarmlet.cluster.state import SCHEMA, ClusterState
from swarmlet.daemon.backup import (
    Backup,
    as_requested,
    back_up,
    index_after_restore,
    read_backup_untrusted,
    restore_cluster,
    write_backup,
)
from swarmlet.daemon.config import Settings
from swarmlet.identity import CertificateAuthority, KeyPair, TrustBundle, Vault
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.rootrotation import begun
from swarmlet.model import ClusterId, Config, NodeId, Table
from swarmlet.transport import Protocol
from tests.identity.makers import NOW, Cluster
from tests.manager.world import World, service_spec
from tests.seeds import fresh
from tests.transport.makers import Node, serving, worker_of

KEY = KeyPair.generate()


@pytest.fixture(scope="module")
def world() -> World:
    world = World(nodes=2)
    world.add_service(service_spec("web"))
    world.tick(5)
    return world


@pytest.fixture(scope="module")
def file(world: World) -> bytes:
    return b"".join(pieces_of(world.state))


def pieces_of(state):
    return write_backup(
        state, key=KEY, node="n1", name="h1", boot=7, schema=SCHEMA, phrase="pass wörd"
    )


def with_configs(world, count):
    rows = {f"c{n}": Config(id=f"c{n}", name=f"c{n}", data=bytes(400_000)) for n in range(count)}
    return replace(world.state, tables={**world.state.tables, Table.CONFIG: rows})


def test_a_large_state_is_written_and_read_piece_by_piece(world, tmp_path):
    state, size = with_configs(world, 100), 100 * 400_000
    tracemalloc.start()
    try:
        with open(tmp_path / "backup", "w+b") as file:
            file.writelines(pieces_of(state))
            assert tracemalloc.get_traced_memory()[1] < size / 5
            file.seek(0)
            backup = read_backup_untrusted(file, "pass wörd", schema=SCHEMA)
            assert tracemalloc.get_traced_memory()[1] < size * 1.2  # the state itself
    finally:
        tracemalloc.stop()
    assert backup.state.rows(Table.CONFIG) == state.rows(Table.CONFIG)


def test_frames_cannot_be_left_out_or_swapped(world):
    head, first, second, third, *rest = pieces_of(with_configs(world, 3))
    for frames in (
        [first, third, *rest],
        [first, third, second, *rest],
        [first, second, third, *rest[:-1]],
    ):
        with pytest.raises(BadRequest):
            read_backup_untrusted(BytesIO(b"".join([head, *frames])), "pass wörd", schema=SCHEMA)


@pytest.mark.parametrize("head", [b"", b'swarmlet-backup 2\n{"salt": ""}\n'])
def test_an_endless_stream_is_refused_at_its_beginning(head):
    file = BytesIO(head + b"\x01" * 10_000_000)
    with pytest.raises(BadRequest):
        read_backup_untrusted(file, "x", schema=SCHEMA)
    assert file.tell() < 100


def test_a_backup_of_the_last_release_opens():
    with open(Path(__file__).with_name("format1.backup"), "rb") as file:
        backup = read_backup_untrusted(file, "pass wörd", schema=SCHEMA)
    assert [service.spec.name for service in backup.state.services.values()] == ["web"]
    assert (backup.node, backup.boot, len(backup.state.tasks)) == ("n1", 7, 3)


async def test_no_backup_is_made_that_restore_would_refuse(world, monkeypatch):
    node = Mock(manager=AsyncMock(fault="x", store=Mock(state=world.state)))
    monkeypatch.setattr("swarmlet.daemon.backup.STATE_BYTES_MAX", 100)
    with pytest.raises(Conflicting):
        await back_up(node, "h1", "x")


def test_a_backup_gives_back_the_state_and_the_identity(world: World, file: bytes) -> None:
    backup = read_backup_untrusted(BytesIO(file), "pass wörd", schema=SCHEMA)
    assert backup.state == world.state
    assert (backup.node, backup.boot, backup.key.pem) == ("n1", 7, KEY.pem)


def test_another_passphrase_opens_nothing(file: bytes) -> None:
    with pytest.raises(BadRequest, match="passphrase"):
        read_backup_untrusted(BytesIO(file), "pass word", schema=SCHEMA)


def test_a_backup_of_a_newer_release_says_so(file: bytes) -> None:
    with pytest.raises(BadRequest, match="newer release"):
        read_backup_untrusted(BytesIO(file), "pass wörd", schema=SCHEMA - 1)


def test_any_damage_is_a_refusal(file: bytes) -> None:
    rng = random.Random(fresh("backup")[0])
    for _ in range(10):
        damaged = bytearray(file)
        damaged[rng.randrange(len(file))] ^= 1 << rng.randrange(8)
        with pytest.raises(BadRequest):
            read_backup_untrusted(BytesIO(bytes(damaged)), "pass wörd", schema=SCHEMA)
    for length in (0, 10, 60, len(file) // 2, len(file) - 1):
        with pytest.raises(BadRequest):
            read_backup_untrusted(BytesIO(file[:length]), "pass wörd", schema=SCHEMA)


def test_the_later_restore_is_ahead_and_a_wrong_clock_does_no_harm() -> None:
    now = 1_800_000_000.0
    first = index_after_restore(5_000, now)
    assert index_after_restore(7, now + 5) >= first + 100_000 + RESTORE_GAP
    for wrong in (0.0, 1e11):
        assert first + RESTORE_GAP < index_after_restore(first, wrong) < 2**53


@pytest.mark.parametrize("signs", [True, False])
async def test_a_node_that_missed_a_new_root_trusts_the_restored_manager(
    tmp_path: Path, signs: bool
) -> None:
    old = Cluster()
    root, new = old.authority, CertificateAuthority.create(old.id, now=NOW)
    row = model.Cluster(id=ClusterId(old.id), ca_certificate=root.certificate, ca_key=root.key.pem)
    world = World(nodes=0)
    world.state = ClusterState()
    row = begun(row, new, now=NOW)
    world.write(replace(row, ca_certificate=new.certificate, ca_key=new.key.pem) if signs else row)
    _, credentials, _ = await restore_cluster(
        Backup(NodeId(KEY.node_id), KEY, 1, world.state),
        RestoreRequest(advertise="127.0.0.1"),
        settings=Settings(state_dir=tmp_path, run_dir=tmp_path),
        vault=Vault(tmp_path / "identity"),
    )
    # So does one that has seen the rotation to its end since the backup.
    assert TrustBundle(roots=(new.certificate,)).vouches(credentials.certificate.der)
    async with serving(Node(old, credentials)) as address:
        stream = await worker_of(old).transport.connect(address, Protocol.CA)
        await stream.aclose()


async def test_no_node_of_the_original_trusts_a_rehearsal(tmp_path: Path) -> None:
    old, world = Cluster(), World(nodes=0)
    root, world.state = old.authority, ClusterState()
    world.write(
        model.Cluster(id=ClusterId(old.id), ca_certificate=root.certificate, ca_key=root.key.pem)
    )
    world.add_node(KEY.node_id)
    request, settings = (
        RestoreRequest(rehearses=True),
        Settings(state_dir=tmp_path, run_dir=tmp_path),
    )
    backup = Backup(NodeId(KEY.node_id), KEY, 1, world.state)
    backup = await as_requested(backup, request, settings, Mock(all=dict))
    membership, credentials, _ = await restore_cluster(
        backup, request, settings, Vault(tmp_path / "identity")
    )
    assert membership.listen.startswith("127.0.0.1:")
    assert not TrustBundle(roots=(root.certificate,)).vouches(credentials.certificate.der)
