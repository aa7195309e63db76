"""The file of a backup: whole and with its passphrase, or refused with the reason."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet import model
from swarmlet.cluster.session import RESTORE_GAP
from swarmlet.cluster.state import SCHEMA, ClusterState
from swarmlet.daemon.backup import (
    Backup,
    index_after_restore,
    read_backup_untrusted,
    restore_cluster,
    write_backup,
)
from swarmlet.daemon.config import Settings
from swarmlet.identity import CertificateAuthority, KeyPair, TrustBundle, Vault
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.rootrotation import begun
from swarmlet.model import ClusterId, NodeId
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
    return write_backup(
        world.state, key=KEY, node="n1", name="h1", boot=7, schema=SCHEMA, phrase="pass wörd"
    )


def test_a_backup_gives_back_the_state_and_the_identity(world: World, file: bytes) -> None:
    backup = read_backup_untrusted(file, "pass wörd", schema=SCHEMA)
    assert backup.state == world.state
    assert (backup.node, backup.boot, backup.key.pem) == ("n1", 7, KEY.pem)


def test_another_passphrase_opens_nothing(file: bytes) -> None:
    with pytest.raises(BadRequest, match="passphrase"):
        read_backup_untrusted(file, "pass word", schema=SCHEMA)


def test_a_backup_of_a_newer_release_says_so(file: bytes) -> None:
    with pytest.raises(BadRequest, match="newer release"):
        read_backup_untrusted(file, "pass wörd", schema=SCHEMA - 1)


def test_any_damage_is_a_refusal(file: bytes) -> None:
    rng = random.Random(fresh("backup")[0])
    for _ in range(10):
        damaged = bytearray(file)
        damaged[rng.randrange(len(file))] ^= 1 << rng.randrange(8)
        with pytest.raises(BadRequest):
            read_backup_untrusted(bytes(damaged), "pass wörd", schema=SCHEMA)
    for length in (0, 10, 60, len(file) // 2, len(file) - 1):
        with pytest.raises(BadRequest):
            read_backup_untrusted(file[:length], "pass wörd", schema=SCHEMA)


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
        listen="",
        advertise="127.0.0.1",
        settings=Settings(state_dir=tmp_path, run_dir=tmp_path),
        vault=Vault(tmp_path / "identity"),
    )
    # So does one that has seen the rotation to its end since the backup.
    assert TrustBundle(roots=(new.certificate,)).vouches(credentials.certificate.der)
    async with serving(Node(old, credentials)) as address:
        stream = await worker_of(old).transport.connect(address, Protocol.CA)
        await stream.aclose()
