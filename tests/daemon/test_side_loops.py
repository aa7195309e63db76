"""A fault in a loop beside the others ends no daemon: it is logged once, and the loop goes on."""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from operator import attrgetter
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
import trio
from trio.testing import MockClock

from overlay import Reconciler, monitor
from overlay.naming import Naming
from overlay.netlink import PROTOCOL
from overlay.reconciler import NOTICES_AGAIN_SECONDS
from swarmlet.agent import images as copies
from swarmlet.agent.agent import Agent
from swarmlet.cluster.session import ImageView
from swarmlet.daemon import components, daemon
from swarmlet.daemon.node import Node
from swarmlet.engine import monitor as loops
from swarmlet.network import ipv6proxy
from swarmlet.network.encryption import Encryption
from swarmlet.util.boundary import LOOP_PAUSE, Boundary
from swarmlet.util.waiting import Notifier
from tests.network.test_controller import SLOW, slow_host
from tests.network.test_ipv6proxy import PORT, topology


@pytest.fixture
def boundary(tmp_path: Path) -> Boundary:
    return Boundary(tmp_path)


@pytest.fixture
def broken() -> AsyncMock:
    return AsyncMock(side_effect=ValueError("odd content"))


async def idle(*_: object, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    task_status.started()
    await trio.sleep_forever()


async def for_a_while(run: Callable[..., Awaitable[None]], *arguments: object) -> None:
    with trio.move_on_after(2.5 * LOOP_PAUSE) as scope:
        await run(*arguments)
        await trio.sleep_forever()
    assert scope.cancelled_caught


def set_at(owner: object, path: str, value: object) -> None:
    *way, name = path.split(".")
    setattr(attrgetter(".".join(way))(owner) if way else owner, name, value)


def tracebacks(caplog: pytest.LogCaptureFixture) -> int:
    return sum(bool(record.exc_info) for record in caplog.records)


async def test_a_loop_begins_again_until_it_returns(
    autojump_clock: MockClock, boundary: Boundary, caplog: pytest.LogCaptureFixture
) -> None:
    loop = AsyncMock(side_effect=[KeyError(1), ExceptionGroup("", [KeyError(1)]), None])
    await boundary.keep_up(loop)
    assert (loop.call_count, trio.current_time(), tracebacks(caplog)) == (3, 2 * LOOP_PAUSE, 1)


@pytest.mark.parametrize("side", ["observer", "_encryption", "nat_tunnel", "_paths"])
async def test_loops_of_the_network(
    autojump_clock: MockClock,
    side: str,
    broken: AsyncMock,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host:
        set_at(host, f"{side}.run", broken)
        await trio.sleep(2.5 * LOOP_PAUSE)
    assert broken.call_count == 3


async def test_a_nat_tunnel_that_fails_keeps_no_sandbox_from_its_network(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host:
        set_at(host, "nat_tunnel.want", Mock(side_effect=ValueError))
        await trio.sleep(SLOW / 2)
        assert await host.attach("late") == host.path_of("late")


async def test_a_network_that_cannot_be_removed(
    autojump_clock: MockClock, broken: AsyncMock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with slow_host(tmp_path, monkeypatch) as host:
        set_at(host, "_resolver.close_all", AsyncMock())
        set_at(host, "_reconciler.remove_all", broken)
        await host._remove_all()
    assert broken.called


async def test_new_keys_are_told_though_the_tunnel_fails(broken: AsyncMock, tmp_path: Path) -> None:
    changed = Mock()
    encryption = Encryption(tmp_path, tmp_path, changed)
    encryption.want(Mock(), 1, ())
    new_keys = AsyncMock(side_effect=lambda: set_at(encryption, "_keys", Mock()))
    set_at(encryption, "_reconcile_keys", new_keys)
    set_at(encryption, "_reconcile_device", broken)
    with pytest.raises(ValueError, match="odd content"):
        await encryption.run()
    assert changed.called


async def test_a_port_for_ipv6_keeps_its_socket(
    autojump_clock: MockClock,
    broken: AsyncMock,
    boundary: Boundary,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ipv6proxy, "_serve_streams", broken)
    monkeypatch.setattr(ipv6proxy, "_listen", lambda _: trio.socket.socket())
    ports = ipv6proxy.Ipv6Proxy(boundary)
    ports.update(topology(PORT))
    await for_a_while(ports.run)
    assert broken.call_count == 3
    assert len({call.args[1] for call in broken.call_args_list}) == 1


@pytest.mark.parametrize("side", ["volumes", "overlays", "overrides", "starter.unstored"])
async def test_loops_beside_containers(
    autojump_clock: MockClock,
    side: str,
    broken: AsyncMock,
    boundary: Boundary,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own = Mock(boundary=boundary, table={}, overlays=Mock(run=idle), overrides=Mock(run=idle))
    own.starter.unstored.run = idle
    set_at(own, f"{side}.run", broken)
    monkeypatch.setattr(loops, "unmount_idle", broken if side == "volumes" else idle)
    await for_a_while(loops.Monitor.run, Mock(_own=own, _follow_supervisor=idle))
    assert broken.call_count == 3


async def test_storing_the_assignment(
    autojump_clock: MockClock, broken: AsyncMock, boundary: Boundary
) -> None:
    agent = Mock(_boundary=boundary, _tell_of_images=idle, _work=idle, link=Mock(run=idle))
    agent._writer = Mock(run=broken)
    agent.assignment.all.return_value, agent.images.wait_assigned = (), trio.sleep_forever
    await for_a_while(Agent.run, agent)
    assert broken.call_count == 3


async def test_one_image_keeps_no_other_from_being_copied(
    autojump_clock: MockClock, broken: AsyncMock, boundary: Boundary
) -> None:
    views = [ImageView(digest=digest, is_copy=True) for digest in "ab"]
    images = Mock(has_copy=lambda _: False, copy=broken, wait_assigned=trio.sleep_forever)
    with trio.move_on_after(2.5 * copies.TIMEOUT):
        await copies.keep_copies(images, lambda: views, boundary)
    assert broken.call_count == 4


async def test_following_the_address(
    autojump_clock: MockClock, broken: AsyncMock, boundary: Boundary, monkeypatch
) -> None:
    node = Mock(boundary=boundary, manager=None, _serve_when_possible=idle, _follow_address=broken)
    monkeypatch.setattr("swarmlet.daemon.node.run_components", idle)
    node._prepare_log = AsyncMock()
    node.renewer = node._roots = node.agent = node.calls = Mock(run=idle)
    await for_a_while(lambda: Node.run(node, must_listen=False))
    assert broken.call_count == 3


async def test_a_component_runs_once_it_is_wanted_and_begins_again_after_a_fault(
    autojump_clock: MockClock, broken: AsyncMock, boundary: Boundary, monkeypatch
) -> None:
    node = Mock(boundary=boundary, changed=Notifier(), is_on=False)
    one = components.Component("one", components.NODE, lambda node: node.is_on, broken)
    monkeypatch.setattr(components, "COMPONENTS", (one,))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(components.run_components, node, components.NODE)
        await for_a_while(idle)
        assert broken.call_count == 0
        node.is_on = True
        node.changed.ring()
        await for_a_while(idle)
        nursery.cancel_scope.cancel()
    assert broken.call_count == 3


async def test_counting_kills_for_memory(
    autojump_clock: MockClock,
    broken: AsyncMock,
    boundary: Boundary,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("make_router", "NodeRegistry", "TaskEvents", "ResolvConfWatcher"):
        monkeypatch.setattr(daemon, name, lambda *_: Mock(run=idle))
    monkeypatch.setattr(daemon, "lasting_listener", lambda *_: nullcontext())
    monkeypatch.setattr(daemon, "watch_oom_kills", broken)
    host = Mock(boundary=boundary, settings=MagicMock())
    host.images = host.supervisor = host.network = host.engine = Mock(run=idle, load=idle)
    await for_a_while(daemon.Daemon.run, host)
    assert broken.call_count == 3


async def test_a_notice_that_cannot_be_read_is_a_reason_to_look(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(monitor, "subscribed", lambda proto, _: nullcontext(Mock(proto=proto)))
    monkeypatch.setattr(monitor, "NetlinkSocket", nullcontext)
    monkeypatch.setattr(monitor, "read_links", lambda *_: {})
    monkeypatch.setattr(monitor, "messages", lambda _: [(monitor.RTM_NEWLINK, b"")])
    with monitor.Monitor(Naming()) as told:
        assert told.read().others
    assert tracebacks(caplog) == 1


def test_a_flood_of_notices_is_read_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    def route_removed(protocol: int) -> tuple[bytes, object]:
        return struct.pack("=IH15xB6x", 28, monitor.RTM_DELROUTE, protocol), (0, monitor.ROUTES)

    flood = [route_removed(0)] * monitor.DATAGRAMS_MAX
    routes = Mock(recvfrom=Mock(side_effect=[*flood, route_removed(PROTOCOL), BlockingIOError]))
    rules = Mock(recvfrom=Mock(side_effect=BlockingIOError))
    monkeypatch.setattr(monitor, "subscribed", Mock(side_effect=map(nullcontext, (routes, rules))))
    monkeypatch.setattr(monitor, "NetlinkSocket", nullcontext)
    monkeypatch.setattr(monitor, "read_links", lambda *_: {})
    with monitor.Monitor(Naming()) as told:
        assert [told.read().others, told.read().others] == [False, True]


@pytest.mark.parametrize("failure", [OSError, ValueError])
@pytest.mark.parametrize("is_late", [False, True])
async def test_the_network_does_without_notices(
    autojump_clock: MockClock,
    failure: type[Exception],
    is_late: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    told = nullcontext(Mock(wait=AsyncMock(side_effect=failure)))
    subscribe = AsyncMock(side_effect=3 * [told if is_late else failure])
    monkeypatch.setattr(Reconciler, "_in_thread", subscribe)
    async with trio.open_nursery() as nursery:
        await nursery.start(Reconciler(run_dir=tmp_path)._follow_notices)
        await trio.sleep(2.5 * NOTICES_AGAIN_SECONDS)
        nursery.cancel_scope.cancel()
    assert subscribe.call_count == 3
