"""A host joins while the managers are busy or elect a leader, and leaves nothing if it cannot."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from raft.wal import SEGMENT_BYTES
from swarmlet.api.backend import JoinRequest
from swarmlet.daemon import joining
from swarmlet.daemon.config import Settings
from swarmlet.identity import Issued, JoinFault, Role, Token, Vault
from swarmlet.manager.errors import BadRequest, Unavailable
from swarmlet.streams.addresses import format_address
from swarmlet.transport import EnrolmentRefused, EnrolmentUnavailable, StreamBroken, Unreachable
from swarmlet.transport.limits import TaskIndex
from swarmlet.util.waiting import leaf_of
from tests.identity.makers import Cluster
from tests.transport.makers import manager_of, serving
from tests.transport.test_enrolment import Registry, enrolment_of

FIRST, SECOND = ("first", 7947), ("second", 7947)
ISSUED = Mock(Issued)
NO_LEADER = EnrolmentRefused(JoinFault.UNAVAILABLE, "no leader")
Answering = Callable[[object], AsyncMock]


@pytest.fixture
def answering(monkeypatch: pytest.MonkeyPatch) -> Answering:
    def answer(answers: object) -> AsyncMock:
        enrol = AsyncMock(side_effect=answers)
        monkeypatch.setattr(joining, "enrol", enrol)
        return enrol

    return answer


async def ask(*managers: tuple[str, int]) -> Issued:
    return await joining._enrol(managers, Mock(), Mock(), Mock())


async def test_the_next_manager_is_asked_when_one_has_no_leader(answering: Answering) -> None:
    enrol = answering([NO_LEADER, ISSUED])
    assert await ask(FIRST, SECOND) is ISSUED
    assert [call.args[0] for call in enrol.call_args_list] == [FIRST, SECOND]


async def test_a_crowd_and_a_restart_are_waited_for(
    answering: Answering, autojump_clock: trio.abc.Clock
) -> None:
    answering([EnrolmentRefused(JoinFault.BUSY, "many"), Unreachable("away"), NO_LEADER, ISSUED])
    assert await ask(FIRST) is ISSUED


async def test_a_manager_that_has_yet_to_renew_is_waited_for(answering, autojump_clock):
    answering([joining.BehindRotation("its certificate is of the old root"), ISSUED])
    assert await ask(FIRST) is ISSUED


async def test_the_wait_for_a_leader_ends(
    answering: Answering, autojump_clock: trio.abc.Clock
) -> None:
    answering(NO_LEADER)
    with pytest.raises(Unavailable, match=r"^no leader$"):
        await ask(FIRST, SECOND)


@pytest.mark.parametrize("fault", [Unreachable("typo"), EnrolmentRefused(JoinFault.TOKEN, "typo")])
async def test_a_mistake_is_told_at_once(answering: Answering, fault: Exception) -> None:
    answering([fault, ISSUED])
    with pytest.raises((BadRequest, Unavailable), match="typo"):
        await ask(FIRST)


async def test_a_lost_answer_costs_no_second_node_and_no_second_use_of_the_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(joining, "JOIN_PAUSE", 0.0)
    registry = Registry(Cluster())
    join, trust = registry.join, registry.trust()

    async def lose_answer(*arguments: Any) -> None:
        monkeypatch.setattr(registry, "join", join)
        await join(*arguments)
        raise StreamBroken

    monkeypatch.setattr(registry, "join", lose_answer)
    starting = EnrolmentUnavailable("not caught up")
    monkeypatch.setattr(registry, "trust", Mock(side_effect=[starting, trust, trust]))
    with socket.create_server(("127.0.0.1", 0)) as probe:
        free = probe.getsockname()
    await join_at(registry, tmp_path, free)
    assert len(registry.joined) == 1
    assert "Traceback" not in caplog.text


async def test_a_manager_with_too_many_connections_is_asked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "JOIN_PAUSE", 0.0)
    monkeypatch.setattr(TaskIndex, "full", Mock(side_effect=["a crowd", None, None]))
    registry = Registry(Cluster())
    with socket.create_server(("127.0.0.1", 0)) as probe:
        free = probe.getsockname()
    await join_at(registry, tmp_path, free)
    assert len(registry.joined) == 1


async def test_a_host_whose_port_is_in_use_does_not_become_a_node(tmp_path: Path) -> None:
    registry = Registry(Cluster())
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(BadRequest, match="in use"):
        await join_at(registry, tmp_path, other.getsockname())
    assert not registry.joined


async def test_a_host_whose_disk_is_full_does_not_become_a_node(tmp_path, monkeypatch):
    registry = Registry(Cluster())
    disk = Mock(f_blocks=1000, f_bfree=8, f_frsize=4096)
    monkeypatch.setattr(joining.os, "statvfs", lambda _: disk)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        free = probe.getsockname()
    with pytest.raises(BadRequest, match="is full"):
        await join_at(registry, tmp_path, free)
    assert not registry.joined
    disk.f_bfree = SEGMENT_BYTES // 4096  # enough for a worker, but not for a log
    await join_at(registry, tmp_path, free)
    monkeypatch.setattr(Token, "role", Role.MANAGER)
    with pytest.raises(BadRequest, match="is full"):
        await join_at(registry, tmp_path, free)


async def join_at(registry: Registry, folder: Path, own: tuple[str, int]) -> None:
    settings = Settings(
        state_dir=folder, run_dir=folder, listen=format_address(own), advertise=own[0], name="pi"
    )
    try:
        async with serving(manager_of(registry.cluster), enrolment_of(registry)) as address:
            token = str(registry.issue_token(uses=1))
            request = JoinRequest(addresses=(format_address(address),), token=token)
            await joining.join_cluster(request, settings, Vault(folder / "identity"))
    except ExceptionGroup as failures:
        raise leaf_of(failures) from None
