"""The identity on disk: cut at every step, damaged, locked."""

from __future__ import annotations

import itertools
import os
import stat
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from swarmlet.identity import (
    BadCertificate,
    Credentials,
    DamagedIdentity,
    KeyPair,
    Locked,
    NodeCertificate,
    Role,
    Vault,
    machine,
    new_key,
)
from swarmlet.identity.vault import CURRENT, PENDING, STORAGE, TRUST
from tests.damage import DAMAGES, damage
from tests.identity.makers import NOW, Cluster

CLUSTER = Cluster()


@pytest.fixture
def vault(tmp_path: Path) -> Vault:
    return Vault(tmp_path / "identity")


def issue(key: KeyPair, node: str | None = None, role: Role = Role.WORKER) -> tuple[bytes, ...]:
    node = node or key.node_id
    return (CLUSTER.authority.issue(key.public_key, node=node, role=role, now=NOW),)


def join(vault: Vault) -> Credentials:
    vault.store_pending(issue(vault.pending_key()), CLUSTER.trust)
    return vault.promote_pending()


def renew(vault: Vault) -> Credentials:
    current = vault.load()
    assert current is not None
    vault.store_pending(issue(vault.pending_key(), current.node), CLUSTER.trust)
    return vault.promote_pending()


def test_new_node_has_no_identity(vault: Vault) -> None:
    assert vault.load() is None
    assert vault.load_pending() is None
    assert vault.trust() is None
    assert not vault.locked


def test_joined_node_keeps_its_identity(vault: Vault) -> None:
    joined = join(vault)
    again = Vault(vault.folder).load()
    assert again is not None
    assert again.certificate == joined.certificate
    assert again.key.public_key == joined.key.public_key
    assert again.trust == CLUSTER.trust
    assert vault.load_pending() is None


def test_retried_join_asks_with_the_same_key(vault: Vault) -> None:
    """The answer was lost, or the daemon died: the same node asks again, not a twin."""
    assert vault.pending_key().node_id == Vault(vault.folder).pending_key().node_id


def test_renewal_has_a_new_key_and_the_same_node(vault: Vault) -> None:
    joined = join(vault)
    storage_key = vault.storage_key()
    renewed = renew(vault)
    assert renewed.node == joined.node
    assert renewed.key.public_key != joined.key.public_key
    assert vault.storage_key() == storage_key
    renew(vault)
    assert vault.storage_key() == storage_key


def test_certificate_for_another_key_is_not_kept(vault: Vault) -> None:
    with pytest.raises(BadCertificate, match="another key"):
        vault.store_pending(issue(KeyPair.generate()), CLUSTER.trust)
    assert vault.load_pending() is None


def test_promoting_twice_is_promoting_once(vault: Vault) -> None:
    first = join(vault)
    assert vault.promote_pending().certificate == first.certificate


def test_older_bundle_does_not_replace_a_newer_one(vault: Vault) -> None:
    newer = CLUSTER.trust.with_root(Cluster().authority.certificate)
    vault.store_trust(newer)
    vault.store_trust(CLUSTER.trust)
    assert vault.trust() == newer


def test_erased_node_is_nobody(vault: Vault) -> None:
    join(vault)
    vault.storage_key()
    vault.erase()
    assert vault.load() is None
    assert list(vault.folder.iterdir()) == []
    vault.erase()


def test_nobody_else_can_read_it(vault: Vault) -> None:
    join(vault)
    vault.storage_key()
    vault.pending_key()
    assert stat.S_IMODE(vault.folder.stat().st_mode) == 0o700
    files = sorted(path.name for path in vault.folder.iterdir())
    assert files == sorted([CURRENT, PENDING, STORAGE, TRUST])
    assert {stat.S_IMODE(path.stat().st_mode) for path in vault.folder.iterdir()} == {0o600}


def test_openssl_reads_the_files(vault: Vault) -> None:
    credentials = join(vault)
    for name, text in ((CURRENT, credentials.node), (TRUST, CLUSTER.id)):
        done = subprocess.run(
            ["openssl", "x509", "-noout", "-subject", "-in", vault.folder / name],
            capture_output=True,
            text=True,
            check=True,
        )
        assert text in done.stdout


# Damage:


def read_all(vault: Vault) -> None:
    vault.load()
    vault.storage_key()


@pytest.mark.parametrize("name", [CURRENT, TRUST, STORAGE])
@pytest.mark.parametrize("position", [0, 12, 100, -40])
def test_flipped_bit_is_named_and_advised(vault: Vault, name: str, position: int) -> None:
    join(vault)
    vault.storage_key()
    path = vault.folder / name
    text = bytearray(path.read_bytes())
    text[position] ^= 1
    path.write_bytes(text)
    with pytest.raises(DamagedIdentity, match=f"{name} cannot be read.*swarmlet leave --force"):
        read_all(vault)


@pytest.mark.parametrize("name", [CURRENT, TRUST, STORAGE])
@pytest.mark.parametrize("contents", [b"", b"\0" * 5000, b"-----BEGIN PRIVATE KEY-----\n"])
def test_foreign_contents_are_named(vault: Vault, name: str, contents: bytes) -> None:
    join(vault)
    vault.storage_key()
    (vault.folder / name).write_bytes(contents)
    with pytest.raises(DamagedIdentity, match="does not begin as"):
        read_all(vault)


def test_file_of_a_newer_version_is_not_guessed_at(vault: Vault) -> None:
    join(vault)
    path = vault.folder / CURRENT
    path.write_bytes(path.read_bytes().replace(b"identity 1\n", b"identity 2\n"))
    with pytest.raises(DamagedIdentity, match="newer swarmlet"):
        vault.load()


def test_identity_without_its_trust_is_damaged(vault: Vault) -> None:
    join(vault)
    (vault.folder / TRUST).unlink()
    with pytest.raises(DamagedIdentity, match="it is missing"):
        vault.load()


# Locks:


def test_data_of_another_node_stay_shut(vault: Vault, tmp_path: Path) -> None:
    other = Vault(tmp_path / "other")
    join(vault)
    join(other)
    vault.storage_key()
    (other.folder / STORAGE).write_bytes((vault.folder / STORAGE).read_bytes())
    with pytest.raises(Locked, match="two different nodes"):
        other.storage_key()


# The key of the log:


def test_the_log_has_another_key_when_asked_and_the_old_one_until_it_is_forgotten(
    vault: Vault,
) -> None:
    join(vault)
    first = vault.log_keys()
    assert (first.number, len(first.keys)) == (0, 1)
    both = vault.renew_log_key(3)
    assert (both.number, both.keys[1:]) == (3, first.keys)
    assert vault.renew_log_key(3) == vault.renew_log_key(2) == both
    renew(vault)
    renew(vault)  # the node's first key is gone, and opens nothing any more
    assert Vault(vault.folder).log_keys() == both
    vault.forget_older_log_keys()
    assert vault.log_keys().keys == both.keys[:1]
    vault.erase()
    assert not list(vault.folder.glob("*.key"))


def test_a_locked_log_opens_with_the_unlock_key_only_and_all_else_without(vault: Vault) -> None:
    join(vault)
    storage_key, first, unlock = vault.storage_key(), vault.log_keys(), new_key()
    both = vault.renew_log_key(1, unlock=unlock)
    assert both.keys[1:] == first.keys
    assert not vault.locked  # as long as this process lives
    woken = Vault(vault.folder)
    assert woken.locked
    assert woken.storage_key() == storage_key
    renew(woken)  # a renewal opens nothing
    with pytest.raises(Locked, match="run `swarmlet unlock`"):
        woken.log_keys()
    with pytest.raises(Locked, match="not the unlock key of this manager"):
        woken.unlock(new_key())
    assert woken.locked
    woken.unlock(unlock)
    assert woken.log_keys() == both


def test_another_unlock_key_opens_what_the_one_before_did_and_without_one_the_node_does(
    vault: Vault,
) -> None:
    join(vault)
    old, new = new_key(), new_key()
    vault.renew_log_key(1, unlock=old)
    all_keys = vault.renew_log_key(2, unlock=new).keys
    woken = Vault(vault.folder)
    with pytest.raises(Locked):
        woken.unlock(old)
    woken.unlock(new)
    assert woken.log_keys().keys == all_keys
    woken.renew_log_key(3)
    woken = Vault(vault.folder)
    assert not woken.locked
    assert woken.log_keys().keys[1:] == all_keys
    woken.forget_log_keys()
    assert woken.log_keys().number == 0


# Crashes:


def test_a_host_that_becomes_a_node_syncs_each_file_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    real = os.fsync

    def fsync(fd: int) -> None:
        synced.append(Path(os.readlink(f"/proc/self/fd/{fd}")))
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    vault = Vault(tmp_path / "identity")
    vault.begin()
    join(vault)
    vault.storage_key()
    assert synced == []
    vault.settle()
    assert sorted(synced) == sorted([tmp_path, vault.folder, *vault.folder.iterdir()])
    renew(vault)
    assert synced.count(vault.folder) > 1, "a node's own changes are synced one by one"


class PowerCut(BaseException):
    """The machine stops here."""


#: What changes a disk or makes a change durable; the machine may stop before any of them.
STEPS = ("open", "write", "fsync", "replace", "unlink", "mkdir")


def cut_before(step: int, monkeypatch: pytest.MonkeyPatch) -> Callable[[], int]:
    """Stop the machine before the *step*th call; an odd cut in a write tears it in the middle.

    Returns a function that says how many calls there have been.
    """
    count = 0

    def wrapped(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            nonlocal count
            count += 1
            if count >= step:
                if name == "write" and count == step:
                    real(args[0], bytes(args[1])[: len(args[1]) // 2])
                raise PowerCut
            return real(*args, **kwargs)

        return call

    for name in STEPS:
        monkeypatch.setattr(os, name, wrapped(name, getattr(os, name)))
    return lambda: count


def states(vault: Vault) -> tuple[bytes | None, bytes | None]:
    """What a node that wakes up finds: the key in use and the storage key."""
    credentials = vault.load()
    if credentials is None:
        return None, None
    return credentials.key.public_key, vault.storage_key()


def test_renewal_cut_anywhere_leaves_a_usable_identity(tmp_path: Path) -> None:
    """Stop before each step; then the old key or the new one is in use, both are known to the
    store (keys_after_renewal), the storage key opens, and the renewal can be finished.
    """
    step = 0
    while True:
        step += 1
        vault = Vault(tmp_path / f"cut-{step}")
        joined = join(vault)
        storage_key = vault.storage_key()
        asked_for = None
        with pytest.MonkeyPatch.context() as monkeypatch:
            calls = cut_before(step, monkeypatch)
            try:
                asked_for = vault.pending_key().public_key
                renew(vault)
                finished = True
            except PowerCut:
                finished = False
        woken = Vault(vault.folder)
        credentials = woken.load()
        assert credentials is not None
        assert credentials.node == joined.node
        assert credentials.key.public_key in (joined.key.public_key, asked_for)
        assert woken.storage_key() == storage_key
        again = renew(woken)
        assert again.node == joined.node
        assert (
            asked_for is None
            or again.key.public_key == asked_for
            or credentials.key.public_key == asked_for
        )
        assert woken.storage_key() == storage_key
        if finished:
            assert step > calls() > 5
            break


@pytest.mark.parametrize("unlock", [None, new_key()], ids=["open", "locked"])
def test_a_new_log_key_cut_anywhere_leaves_the_old_one_open(
    tmp_path: Path, unlock: bytes | None
) -> None:
    step, finished = 0, False
    while not finished:
        step += 1
        vault = Vault(tmp_path / f"cut-{step}")
        join(vault)
        (old,) = vault.log_keys().keys
        with pytest.MonkeyPatch.context() as monkeypatch:
            cut_before(step, monkeypatch)
            try:
                vault.renew_log_key(1, unlock=unlock)
                finished = True
            except PowerCut:
                pass
        woken = Vault(vault.folder)
        if woken.locked:
            assert unlock is not None
            woken.unlock(unlock)
        assert woken.log_keys().keys[-1] == old
        assert woken.renew_log_key(1, unlock=unlock).keys[1] == old
    assert step > 8


def test_join_cut_anywhere_is_the_same_node_when_retried(tmp_path: Path) -> None:
    step = 0
    while True:
        step += 1
        vault = Vault(tmp_path / f"cut-{step}")
        asked = None
        with pytest.MonkeyPatch.context() as monkeypatch:
            cut_before(step, monkeypatch)
            try:
                asked = vault.pending_key().node_id
                join(vault)
                finished = True
            except PowerCut:
                finished = False
        woken = Vault(vault.folder)
        credentials = woken.load() or join(woken)
        assert asked is None or credentials.node == asked
        assert NodeCertificate.from_der_untrusted(credentials.chain[0]).cluster == CLUSTER.id
        if finished:
            break
    assert step > 8


def test_full_disk_leaves_the_old_identity(vault: Vault, monkeypatch: pytest.MonkeyPatch) -> None:
    joined = join(vault)

    def full(*args: object) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "write", full)
    with pytest.raises(OSError, match="No space left"):
        vault.pending_key()
    monkeypatch.undo()
    again = vault.load()
    assert again is not None
    assert again.certificate == joined.certificate
    assert not [path for path in vault.folder.iterdir() if path.name.startswith(".")]


@pytest.mark.parametrize("how", ["zeros", "unreadable"])
def test_damaged_renewal_is_begun_again(vault: Vault, how: str) -> None:
    joined = join(vault)
    storage_key = vault.storage_key()
    vault.store_pending(issue(vault.pending_key(), joined.node), CLUSTER.trust)
    damage(vault.folder / PENDING, how)
    assert vault.load_pending() is None
    assert renew(vault).node == joined.node
    assert vault.storage_key() == storage_key


@pytest.mark.parametrize("how", DAMAGES)
def test_damaged_identity_is_named_with_what_to_do(vault: Vault, how: str) -> None:
    join(vault)
    damage(vault.folder / CURRENT, how)
    with pytest.raises(DamagedIdentity, match=f"{CURRENT} cannot be read.*put back a copy"):
        vault.load()


def test_autolock_that_met_a_full_disk_is_finished_when_there_is_room(vault: Vault) -> None:
    join(vault)
    before, unlock = vault.log_keys().keys, new_key()
    (vault.folder / ".log-1.key.new").symlink_to("/dev/full")
    with pytest.raises(OSError, match="No space"):
        vault.renew_log_key(1, unlock=unlock)
    assert vault.renew_log_key(1, unlock=unlock).keys[1:] == before


@pytest.mark.parametrize("forget", ["forget_older_log_keys", "forget_log_keys", "erase"])
@pytest.mark.parametrize("after_writes", [1, 2, 3])
def test_keys_that_are_forgotten_during_a_renewal_stay_away(
    vault, monkeypatch, forget, after_writes
):
    """A demotion asks for both at once, and so may two rotations."""
    first = join(vault)
    vault.renew_log_key(1)
    vault.store_pending(issue(vault.pending_key(), first.node), CLUSTER.trust)
    beside = threading.Thread(target=getattr(vault, forget))
    writes, replace = itertools.count(1), os.replace

    def replace_late(*paths):
        if next(writes) == after_writes:
            beside.start()
            beside.join(0.1)  # in vain, if it waits for its turn
        replace(*paths)

    monkeypatch.setattr(os, "replace", replace_late)
    vault.promote_pending()
    beside.join()
    left = [path.name for path in vault.folder.glob("log-*")]
    assert left == (["log-1.key"] if forget == "forget_older_log_keys" else [])


@pytest.fixture
def board(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (serial := tmp_path / "serial").write_text("one board")
    monkeypatch.setattr(machine, "SERIALS", (str(serial),))
    monkeypatch.setattr(machine, "TPM_DEVICE", tmp_path / "no tpm")
    return serial


def restarted(vault: Vault) -> Vault:
    (woken := Vault(vault.folder)).open_with_machine()
    return woken


def test_a_sealed_log_opens_on_its_machine_and_elsewhere_with_the_recovery_key(vault, board):
    join(vault)
    recovery = new_key()
    vault.renew_log_key(1, unlock=recovery, to_machine=True)
    vault.forget_older_log_keys()
    keys = vault.log_keys()
    renew(vault)
    assert restarted(vault).log_keys() == keys

    board.write_text("another board")
    moved = restarted(vault)
    assert moved.locked
    assert moved.is_sealed
    with pytest.raises(Locked):
        moved.log_keys()
    moved.unlock(recovery)
    moved.seal_to_this_machine()
    assert restarted(vault).log_keys() == keys
    board.write_text("one board")
    assert restarted(vault).locked, "the machine before opens it no more"


def test_autolock_takes_the_log_from_the_machine_and_no_sealing_frees_it(vault, board):
    join(vault)
    vault.renew_log_key(1, unlock=new_key(), to_machine=True)
    vault.renew_log_key(2, unlock=new_key())
    assert restarted(vault).locked
    assert not vault.is_sealed
    vault.renew_log_key(3, unlock=new_key(), to_machine=True)
    keys = vault.renew_log_key(4)
    board.write_text("another board")
    assert restarted(vault).log_keys() == keys


@pytest.mark.parametrize("was_sealed", [False, True])
def test_sealing_cut_anywhere_needs_no_key_on_the_same_machine(tmp_path, board, was_sealed):
    step, finished = 0, False
    while not finished:
        step += 1
        join(vault := Vault(tmp_path / f"cut-{step}"))
        if was_sealed:
            vault.renew_log_key(1, unlock=new_key(), to_machine=True)
            vault.forget_older_log_keys()
        (old,) = vault.log_keys().keys
        with pytest.MonkeyPatch.context() as monkeypatch, suppress(PowerCut):
            cut_before(step, monkeypatch)
            vault.renew_log_key(2, unlock=new_key(), to_machine=True)
            finished = True
        assert restarted(vault).log_keys().keys[-1] == old
    assert step > 8
