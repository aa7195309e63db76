"""A worker's stored secrets open only on its own machine."""

from __future__ import annotations

import shutil
import socket
import sqlite3
import subprocess
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.agent.journal import Journal
from swarmlet.cluster.assignment import Assignment, Difference, load
from swarmlet.cluster.session import ItemKey, Kind, PayloadView, TaskAssignment
from swarmlet.identity import machine
from swarmlet.identity.machine import MachineSeal
from swarmlet.identity.sealing import BadSeal, Seal
from swarmlet.model import ContainerTemplate, Desired, ServiceId, TaskId, TaskTemplate
from swarmlet.util.codec import pack

KEY = bytes(32)
SECRET, CONFIG, TASK = (ItemKey(kind, "x") for kind in (Kind.SECRET, Kind.CONFIG, Kind.TASK))
WITH_LOGIN = TaskAssignment(
    id=TaskId("x"),
    service=ServiceId("s"),
    service_name="db",
    slot=1,
    spec_version=1,
    desired=Desired.RUNNING,
    template=TaskTemplate(container=ContainerTemplate(image="db")),
    registry_auth="a login",
)
ITEMS = {
    SECRET: pack(PayloadView(id="x", data=b"precious")),
    CONFIG: pack(PayloadView(id="x", data=b"plain")),
    TASK: pack(WITH_LOGIN),
}


@pytest.fixture
def board(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (serial := tmp_path / "serial").write_text("10000000a1b2c3d4\0")
    monkeypatch.setattr(machine, "SERIALS", (str(tmp_path / "missing"), str(serial)))
    monkeypatch.setattr(machine, "TPM_DEVICE", tmp_path / "no tpm")
    return serial


def start(folder: Path, *, sealed: bool = True, store: bool = False) -> Assignment:
    seal = MachineSeal(folder / "machine.key", KEY) if sealed else None
    with closing(Journal(folder / "agent.db", Seal(KEY), seal)) as journal:
        found = journal.load_assignment()
        if store:
            journal.store_assignment(load(1, 1, ITEMS), Difference(ITEMS, frozenset()))
        return found


def test_another_board_has_all_but_secrets_and_logins_until_it_is_told(tmp_path, board):
    start(tmp_path, store=True)
    own = board.read_text()
    board.write_text("another")
    moved = start(tmp_path)
    assert moved.items.keys() == {CONFIG, TASK}
    assert moved.records[TASK] == replace(WITH_LOGIN, registry_auth="")
    board.write_text(own)
    assert start(tmp_path).items == ITEMS, "the other board has destroyed nothing"
    board.write_text("another")
    start(tmp_path, store=True)
    assert start(tmp_path).items == ITEMS


def test_what_an_earlier_release_stored_is_sealed(tmp_path, board):
    start(tmp_path, sealed=False, store=True)  # the rows that a manager of 1.0.0 writes
    with closing(sqlite3.connect(tmp_path / "agent.db")) as db:
        ((old,),) = db.execute("SELECT body FROM item WHERE kind = 'secret'")
    assert start(tmp_path).items == ITEMS
    assert not any(old in path.read_bytes() for path in tmp_path.glob("agent.db*"))
    board.write_text("another")
    assert SECRET not in start(tmp_path).items


@pytest.mark.level4
@pytest.mark.skipif(not all(map(shutil.which, ("swtpm", "systemd-creds"))), reason="no swtpm")
def test_with_a_tpm_the_board_s_numbers_do_not_open_them(tmp_path, board, monkeypatch):
    def use_tpm(name: str) -> None:
        (folder := tmp_path / name).mkdir()
        # The test listens for it, so that it cannot be asked too early.
        control = stack.enter_context(socket.socket(socket.AF_UNIX))
        control.bind(f"{folder}/tpm.ctrl")
        control.listen()
        command = f"swtpm socket --tpm2 --tpmstate dir={folder} --flags not-need-init,startup-clear"
        command += (
            f" --server type=unixio,path={folder}/tpm --ctrl type=unixio,fd={control.fileno()}"
        )
        process = subprocess.Popen(command.split(), pass_fds=[control.fileno()])
        stack.enter_context(process)
        stack.callback(process.kill)
        with socket.socket(socket.AF_UNIX) as ask:
            ask.connect(f"{folder}/tpm.ctrl")
            ask.sendall((1).to_bytes(4))  # CMD_GET_CAPABILITY
            assert ask.recv(8)
        monkeypatch.setenv("SYSTEMD_TPM2_DEVICE", f"swtpm:path={folder}/tpm")

    def reopen() -> bytes:
        return MachineSeal(tmp_path / "machine.key", KEY).open_untrusted(sealed, b"")

    sealed = MachineSeal(tmp_path / "machine.key", KEY).seal(b"precious", b"")
    with ExitStack() as stack:
        use_tpm("own")
        assert reopen() == b"precious"  # and from now on the TPM has the key
        board.write_text("another")
        assert reopen() == b"precious"
        use_tpm("other")
        with pytest.raises(BadSeal):
            reopen()
