"""Those who wait for their networks: in line, in turn, and for one that cannot be made."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from overlay import NotConverged, Statistics
from overlay.names import views as names_of
from overlay.naming import GATEWAY_NAMESPACE, sandbox_port
from overlay.plan import Create
from overlay.resources import HOST, Namespace, PortEntry, Resource, Ruleset
from overlay.topology import HostPort, Protocol, SandboxId, Topology
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind
from swarmlet.model import NodeId
from swarmlet.network import controller
from swarmlet.network.controller import ATTACH_TIMEOUT, HostNetwork, NetworkFailed
from swarmlet.network.ipv6proxy import Ipv6Proxy
from swarmlet.network.local import LocalSandbox, LocalTopology
from swarmlet.network.reservations import Reservations
from tests.manager.leading import NO_FILES
from tests.network.test_topology import endpoint, usual

SLOW = 3 * ATTACH_TIMEOUT


class SlowKernel:
    """A reconciler for which each pass takes long, and that can never make "broken"."""

    refused: Resource = Namespace("broken")
    behind: frozenset[str] = frozenset()
    with_old_rules = behind

    def __init__(self, run_dir: Path, **_: object) -> None: ...

    def statistics(self) -> Statistics:
        return Statistics(0, 0, 0, 0, 1500, 0.0, 1500)

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        await trio.sleep_forever()

    async def converge(self, topology: Topology, gives_way, is_awaited) -> None:
        await trio.sleep(SLOW)
        raise NotConverged([Create(self.refused)], [])


class Names:
    def __init__(self, run_dir: Path, keeper: object) -> None: ...

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()

    def update(self, names: Mapping[str, object]) -> None: ...

    async def wait_looked(self) -> None:
        await trio.lowlevel.checkpoint()


@asynccontextmanager
async def slow_host(
    folder: Path, patch: pytest.MonkeyPatch, own: str = "n1"
) -> AsyncIterator[HostNetwork]:
    patch.setattr(controller, "Reconciler", SlowKernel)
    patch.setattr(controller, "Resolver", Names)
    host = HostNetwork(
        address=lambda: "10.0.0.1",
        gateway="172.30.0.0/16",
        run_dir=folder,
        state_dir=folder,
        boundary=NO_FILES,
    )
    patch.setattr(host.observer, "run", trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        host.join(NodeId(own), lambda: "10.0.0.1", lambda: None)
        host.open(with_tasks=True)
        yield host
        nursery.cancel_scope.cancel()


async def test_waiting_in_line_costs_no_patience(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host:
        await trio.sleep(SLOW / 2)  # a pass has begun that knows nothing of the sandbox
        assert await host.attach("late") == host.path_of("late")
        assert trio.current_time() > SLOW


async def stand_in_line(host: HostNetwork) -> None:
    async with host.turns.take("s1"):
        await trio.sleep_forever()


async def test_a_backend_waits_for_a_crowd_of_tasks_but_not_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    backends: list[int] = []

    async def converge(self: SlowKernel, topology: Topology, gives_way, is_awaited) -> None:
        await trio.lowlevel.checkpoint()
        backends.extend(len(vip.backends) for vip in topology.virtual_ips)

    monkeypatch.setattr(SlowKernel, "converge", converge)
    third = Kind.ENDPOINT, "t7.shop1", endpoint("t7", "b", 7, ready=True)
    async with slow_host(tmp_path, monkeypatch, "a") as host, trio.open_nursery() as nursery:
        host.assign(usual())
        await host.attach("t5")
        for _ in range(controller.ATTACH_AT_ONCE + 1):
            nursery.start_soon(stand_in_line, host)
        await trio.testing.wait_all_tasks_blocked()
        backends.clear()
        host.assign(usual(third))
        await trio.sleep(2 * controller.RETRY)  # nothing else happens meanwhile
        assert backends == [2, 3]
        nursery.cancel_scope.cancel()


async def test_while_sandboxes_lag_a_new_one_is_made_and_the_leader_is_not_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    steps, names = 0, {}

    async def converge(self: SlowKernel, topology: Topology, gives_way, is_awaited) -> None:
        nonlocal steps
        while True:
            await trio.sleep(1)
            steps = max(0, steps - 1)
            self.behind = self.with_old_rules = frozenset({"t5"} if steps else ())
            if not steps or gives_way():
                return

    monkeypatch.setattr(SlowKernel, "converge", converge)
    monkeypatch.setattr(Names, "update", lambda _, views: names.update(views))
    third = Kind.ENDPOINT, "t7.shop1", endpoint("t7", "b", 7, ready=True)
    async with slow_host(tmp_path, monkeypatch, "a") as host:
        host.assign(replace(usual(), index=1))
        await host.attach("t5")
        steps, known = 100, names["t5"]
        host.assign(replace(usual(third), index=2))
        await trio.sleep(5)
        await host.attach("late")
        assert (steps > 90, host.applied, names["t5"]) == (True, 1, known)
        with trio.fail_after(1000):
            while host.applied != 2:  # noqa: ASYNC110 (the clock jumps)
                await trio.sleep(1)
        await trio.sleep(1)
        assert names["t5"] != known


@pytest.mark.parametrize(
    ("comes", "cuts_short"), [("task", True), ("crowd", False), ("assignment", False)]
)
async def test_a_new_sandbox_cuts_a_step_short_unless_a_crowd_comes(
    tmp_path, monkeypatch, autojump_clock, comes, cuts_short
):
    asked = []

    async def converge(self: SlowKernel, topology: Topology, gives_way, is_awaited) -> None:
        await trio.sleep(SLOW)
        asked.append(is_awaited())

    monkeypatch.setattr(SlowKernel, "converge", converge)
    async with slow_host(tmp_path, monkeypatch) as host, trio.open_nursery() as nursery:
        await trio.sleep(SLOW / 2)
        for _ in range(controller.ATTACH_AT_ONCE + 1 if comes == "crowd" else 0):
            nursery.start_soon(stand_in_line, host)
        if comes == "assignment":
            host.assign(host.assignment)
            await host.wait_pass()
        else:
            await host.attach("late")
        assert asked == [cuts_short, False]
        nursery.cancel_scope.cancel()


async def test_a_sandbox_that_cannot_be_made_is_given_up_and_keeps_nobody(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host, trio.open_nursery() as nursery:
        nursery.start_soon(host.attach, "sound")
        with pytest.raises(NetworkFailed, match="1 differences remain"):
            await host.attach("broken")


async def test_a_container_does_not_start_without_its_port_on_the_bridge(
    tmp_path, monkeypatch, autojump_clock
):
    entry = PortEntry(GATEWAY_NAMESPACE, sandbox_port(SandboxId("web")), "02:00:00:00:00:01")
    monkeypatch.setattr(SlowKernel, "refused", entry)
    async with slow_host(tmp_path, monkeypatch) as host:
        host.set_local(LocalTopology(sandboxes=(LocalSandbox(id="web", interface="eth0"),)))
        with pytest.raises(NetworkFailed, match="port entry"):
            await host.wait_attached("web")


async def test_a_container_whose_ports_the_kernel_refuses_does_not_start_without_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(SlowKernel, "refused", Ruleset(HOST, "ip swl", ()))
    monkeypatch.setattr(Ipv6Proxy, "update", lambda *_: ())
    monkeypatch.setattr(Reservations, "update", lambda *_: None)
    port = HostPort(protocol=Protocol.TCP, port=8080, sandbox=SandboxId("web"), target_port=80)
    sandboxes = tuple(LocalSandbox(id=name, interface="eth0") for name in ("web", "quiet"))
    async with slow_host(tmp_path, monkeypatch) as host:
        host.set_local(LocalTopology(sandboxes=sandboxes, host_ports=(port,)))
        await host.wait_attached("quiet")
        with pytest.raises(NetworkFailed, match="ruleset ip swl"):
            await host.wait_attached("web")


async def test_a_sandbox_that_cannot_be_made_holds_up_no_drain_of_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host:
        host.assign(Assignment(index=7))
        with pytest.raises(NetworkFailed):
            await host.attach("broken")
        assert host.applied == 7
        host.detach("broken")
        host.adopt(["broken"])  # a container runs there, with the rules of before
        host.assign(Assignment(index=8))
        await trio.sleep(3 * SLOW)
        assert host.applied == 7


async def test_a_new_daemon_answers_names_before_it_has_looked_at_the_kernel(
    tmp_path, monkeypatch, autojump_clock
):
    (tmp_path / "netns").mkdir()
    (tmp_path / "netns/old").touch()
    told = []
    monkeypatch.setattr(Names, "update", lambda _, names: told.append(set(names)))
    monkeypatch.setattr(controller, "views", lambda _: dict.fromkeys(("old", "new")))
    async with slow_host(tmp_path, monkeypatch) as host:
        await host.wait_attached("new")
    assert told[:2] == [{"old"}, {"old", "new"}]


async def test_an_assignment_that_changes_no_network_costs_no_new_topology(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    converge, views = AsyncMock(), Mock(wraps=names_of)
    monkeypatch.setattr(SlowKernel, "converge", converge)
    monkeypatch.setattr(controller, "views", views)
    third = Kind.ENDPOINT, "t7.shop1", endpoint("t7", "b", 7, ready=True)
    async with slow_host(tmp_path, monkeypatch, "a") as host:
        host.assign(replace(usual(), index=1))
        await host.attach("t5")
        first, looks = host.topology, views.call_count
        host.assign(replace(usual(), index=2))
        await host.wait_attached("t5")
        assert converge.call_args.args[0] is first
        assert (host.applied, views.call_count) == (2, looks)
        host.assign(replace(usual(third), index=3))
        await host.wait_attached("t5")
        assert converge.call_args.args[0] != first
        assert views.call_count == looks + 1
