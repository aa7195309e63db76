"""A daemon starts with tasks that run, and without the journal that says what they are."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from overlay.topology import Topology
from swarmlet.agent import agent
from swarmlet.agent.agent import UNTOLD_TIMEOUT, Agent
from swarmlet.agent.journal import Journal
from swarmlet.cluster.session import Assign, Item
from swarmlet.engine.executor import Executor
from swarmlet.model import NodeId, TaskId
from swarmlet.network import controller
from swarmlet.network.controller import HostNetwork
from swarmlet.util.codec import pack
from swarmlet.util.waiting import Notifier
from tests.agent.test_persistence import Plain
from tests.agent.test_worker_faults import Host, assigned, until
from tests.doubles import Images, do_without_threads
from tests.network.test_controller import Names, SlowKernel

WEB = TaskId("web")
WORK = Assign(
    sequence=1,
    epoch=1,
    index=1,
    full=True,
    puts=tuple(Item(key.kind, key.id, pack(task)) for key, task in assigned(WEB).records.items()),
)


@dataclass
class Started:
    agent: Agent
    host: Host
    passes: list[set[str]]  # the sandboxes that the kernel was to have


class HeldImages(Images):
    def assign(self, assignment: object) -> None: ...

    async def wait_assigned(self) -> None:
        await trio.sleep_forever()


@asynccontextmanager
async def started(folder: Path, patch: pytest.MonkeyPatch) -> AsyncIterator[Started]:
    """As the daemon does it; no manager is known."""
    do_without_threads(patch)
    host = Host(folder)
    passes: list[set[str]] = []
    async with host.daemon(assigned(WEB)):
        await until(lambda: bool(host.runtime.starts))

    async def converge(_: SlowKernel, topology: Topology, **_hints: Callable[[], bool]) -> None:
        await trio.lowlevel.checkpoint()
        passes.append({sandbox.id for sandbox in topology.sandboxes})

    patch.setattr(SlowKernel, "converge", converge)
    patch.setattr(SlowKernel, "given", lambda *_: nullcontext(), raising=False)
    patch.setattr(controller, "Reconciler", SlowKernel)
    patch.setattr(controller, "Resolver", Names)
    patch.setattr(agent, "Images", lambda *_: HeldImages())
    own = HostNetwork(
        address=lambda: "10.0.0.1",
        gateway="172.30.0.0/16",
        run_dir=folder,
        state_dir=folder,
        boundary=host.boundary,
    )
    patch.setattr(own.observer, "run", trio.sleep_forever)
    unused = "facts connect dial_sync distance reach assigned welcomed hear_time"
    parts: dict[str, Any] = {name: Mock() for name in unused.split()}
    parts |= {
        "executor": Executor(cast("Any", host.runtime), host.volumes),
        "images": Mock(changed=Notifier()),
        "overrides": None,
    }
    with closing(Journal(folder / "agent.db", Plain())) as journal:
        made = Agent(
            node=NodeId("n1"),
            node_name="n1",
            network=own,
            journal=journal,
            address=lambda: "10.0.0.1",
            other_managers=tuple,
            rng=random.Random(1),
            boundary=host.boundary,
            **parts,
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(own.run)
            await nursery.start(made.run)
            own.open()
            yield Started(made, host, passes)
            nursery.cancel_scope.cancel()


async def test_tasks_keep_their_networks_if_a_manager_answers_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with started(tmp_path, monkeypatch) as s:
        await trio.sleep(UNTOLD_TIMEOUT - 1)
        await s.agent.assign(WORK)
        await until(lambda: bool(s.passes))
        await trio.sleep(2 * UNTOLD_TIMEOUT)
        assert all(sandboxes == {WEB} for sandboxes in s.passes)
        assert list(s.host.runtime.containers) == s.host.runtime.starts == ["web.0"]


async def test_without_a_managers_word_they_end_and_the_host_works_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with started(tmp_path, monkeypatch) as s:
        containers = s.host.runtime.containers
        await trio.sleep(UNTOLD_TIMEOUT - 1)
        assert (list(containers), s.passes) == (["web.0"], [])
        await until(lambda: bool(s.passes))
        assert (list(containers), s.passes[-1]) == ([], set())
        await s.agent.network.wait_open()  # as a container that is run by hand does

        await s.agent.assign(WORK)
        await until(lambda: any(state.status.running for state in containers.values()))
        assert s.passes[-1] == {WEB}


async def test_an_assignment_is_carried_out_though_its_session_ends_before_it_is_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def run_late(work: Callable[..., object], *arguments: object) -> object:
        await trio.sleep(2)  # all threads are busy
        return work(*arguments)

    async with started(tmp_path, monkeypatch) as s:
        await s.agent.assign(WORK)
        await until(lambda: bool(s.passes))
        monkeypatch.setattr(trio.to_thread, "run_sync", run_late)
        nothing = Assign(sequence=1, epoch=1, index=2, full=True)
        with trio.move_on_after(1):
            await s.agent.assign(nothing)
        await s.agent.assign(nothing)  # from the next leader
        await trio.sleep(60)
        assert not s.host.runtime.containers
    with closing(Journal(tmp_path / "agent.db", Plain())) as journal:
        assert not journal.load_assignment().items


async def test_an_assignment_is_carried_out_whatever_keeps_it_from_being_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with started(tmp_path, monkeypatch) as s:
        await s.agent.assign(WORK)
        await until(lambda: bool(s.passes))
        nothing = Assign(sequence=1, epoch=1, index=2, full=True)
        with monkeypatch.context() as patch, suppress(RuntimeError):  # it would end the session
            no_thread = Mock(side_effect=RuntimeError("can't start new thread"))
            patch.setattr(Journal, "store_assignment", no_thread)
            await s.agent.assign(nothing)
        await s.agent.assign(nothing)
        await trio.sleep(60)
        assert not s.host.runtime.containers
    with closing(Journal(tmp_path / "agent.db", Plain())) as journal:
        assert not journal.load_assignment().items
