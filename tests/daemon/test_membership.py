"""What a host says of itself while its node ends one life and begins another."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.api.backend import LocalState, LocalStatus
from swarmlet.daemon import membership
from swarmlet.daemon.config import Settings
from swarmlet.daemon.membership import BETWEEN_LEADERS, SESSION_TIMEOUT, MembershipController
from swarmlet.manager.errors import Conflicting


def node_without_session(**given: Any) -> Mock:
    node = Mock(manager=None, lock="", credentials=given["credentials"], managers=tuple)
    node.session = trio.Event()
    node.agent.link = Mock(connected=False, why_no_session="away", wait_connected=node.session.wait)
    node.agent.link.lost_at, node.agent.keeps_newer = float("-inf"), False

    async def run(*, task_status: trio.TaskStatus[None], **_: object) -> None:
        task_status.started()
        await trio.sleep_forever()

    async def stop(**_: object) -> None:
        await trio.sleep(1)

    node.run, node.stop, node.rejoins = run, stop, False
    return node


@asynccontextmanager
async def changing_role(folder: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    monkeypatch.setattr(membership, "Node", node_without_session)
    monkeypatch.setattr(membership, "removed_text", lambda *_: "")
    names = ("boundary", "images", "supervisor", "executor", "overrides", "network")
    names += "local", "respond"
    async with trio.open_nursery() as nursery:
        settings = Settings(state_dir=folder, run_dir=folder)
        parts = {name: Mock() for name in names}
        host = MembershipController(settings=settings, nursery=nursery, begun=Mock(), **parts)
        node: Any = await host._begin(Mock(), Mock())
        node.on_role()
        await wait_all_tasks_blocked()
        yield host
        nursery.cancel_scope.cancel()


def state_of(host: MembershipController) -> tuple[str, str]:
    status = host.status(LocalStatus(state=LocalState.INACTIVE, name="h1", version=""))
    return status.state, status.error


@pytest.mark.parametrize("finds_managers", [True, False])
async def test_a_node_is_active_while_it_changes_its_role(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock, finds_managers: bool
) -> None:
    async with changing_role(tmp_path, monkeypatch) as host:
        before = host.node
        assert state_of(host) == ("active", "")
        await trio.sleep(2)
        assert host.node is not before
        assert state_of(host) == ("active", "")
        if finds_managers:  # and loses them again
            host.node.session.set()
        await trio.sleep(1 if finds_managers else SESSION_TIMEOUT)
        assert state_of(host) == ("pending", "away")


async def test_a_worker_is_active_between_two_leaders(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    async with changing_role(tmp_path, monkeypatch) as host:
        await trio.sleep(2 * SESSION_TIMEOUT)
        host.node.agent.link.lost_at = trio.current_time()
        await trio.sleep(BETWEEN_LEADERS - 1)
        assert state_of(host) == ("active", "")
        await trio.sleep(2)
        assert state_of(host) == ("pending", "away")


@pytest.mark.parametrize(
    ("manager", "missing", "has_majority"),
    [
        (Mock(fault=""), "", True),
        (Mock(fault=""), "h2 and h3 cannot be reached", False),
        (Mock(fault="its log is gone"), "", False),
        (None, "", False),
    ],
)
async def test_only_a_manager_that_misses_no_majority_counts_on_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, manager: Any, missing: str, has_majority: bool
) -> None:
    monkeypatch.setattr(membership, "votes_missed_by", lambda *_: missing)
    async with changing_role(tmp_path, monkeypatch) as host:
        host.node.manager = manager
        status = host.status(LocalStatus(state=LocalState.INACTIVE, name="h1", version=""))
        assert status.has_majority is has_majority


async def test_the_next_life_has_a_certificate_that_came_while_the_last_one_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with changing_role(tmp_path, monkeypatch) as host:
        renewed = host.node.credentials = Mock()
        await trio.sleep(2)
        assert host.node.credentials is renewed


async def test_a_node_that_cannot_begin_again_still_belongs_to_its_swarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with changing_role(tmp_path, monkeypatch) as host:
        await trio.sleep(2)
        monkeypatch.setattr(membership, "Node", Mock(side_effect=OSError("no journal")))
        with pytest.raises(OSError, match="no journal"):
            await host._restart_node(lambda: None)  # as `unlock` and `recover` do
        assert state_of(host)[0] == "error"
        with pytest.raises(Conflicting, match="no journal"):
            await host.join(Mock())  # one that fails erases the log and the identity


async def test_leaving_can_be_repeated_after_it_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    forget = AsyncMock(side_effect=[OSError("read-only"), None])
    monkeypatch.setattr(membership, "forget_cluster", forget)
    monkeypatch.setattr(membership, "end_tasks", AsyncMock())
    monkeypatch.setattr(membership, "leave_storage", AsyncMock())
    async with changing_role(tmp_path, monkeypatch) as host:
        await trio.sleep(2)
        host.node.leave, host._network.leave, host._round_trip = AsyncMock(), AsyncMock(), float
        with pytest.raises(OSError, match="read-only"):
            await host.leave(force=True)
        await host.leave(force=True)
        assert (forget.call_count, state_of(host)) == (2, ("inactive", ""))


async def test_a_locked_manager_says_why_it_makes_no_backup(tmp_path, monkeypatch) -> None:
    async with changing_role(tmp_path, monkeypatch) as host:
        host.node.lock = "run `swarmlet unlock`"
        with pytest.raises(Conflicting, match="swarmlet unlock"):
            await host.backup("phrase")


async def test_a_recovery_ends_when_the_node_has_told_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with changing_role(tmp_path, monkeypatch) as host, trio.open_nursery() as nursery:
        await trio.sleep(2)
        monkeypatch.setattr(host, "_restart_node", AsyncMock())
        nursery.start_soon(host.recovery._restart, Mock())
        await wait_all_tasks_blocked()
        assert nursery.child_tasks
        host.node.session.set()
        await wait_all_tasks_blocked()
        assert not nursery.child_tasks
