"""When a running task may be sent connections, and when the last one has ended.

A shell around readyports.py and the engine's checks. It looks at the sockets in the task's own
network namespace.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Container, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from socket import AF_INET6
from typing import TypeAlias

import trio

from overlay.netlink import read_addresses
from overlay.rtnetlink import NetlinkSocket
from overlay.sockets import read_connected, read_listeners, stop_refusing
from overlay.topology import Protocol
from swarmlet.agent.readyports import TIMEOUT, TIMEOUT_WITH_IPV6, ReadyPorts
from swarmlet.agent.task import LocalTask
from swarmlet.engine.executor import Executor
from swarmlet.engine.records import Health
from swarmlet.engine.run import Checks
from swarmlet.model import TaskState
from swarmlet.network.sockets import look_inside, sockets_of
from swarmlet.runtime.state import ContainerState

#: Seconds from one look at a task's sockets to the next: at first, and later.
LOOK_FIRST, LOOK_LAST = 0.01, 0.25
#: With thousands of sockets the pause grows to so many times what a look takes, and so many seconds
#: at most.
LOOK_RARER, LOOK_SLOWEST = 20, 1.0
#: Seconds until a task's ports are counted again, at least. Else the pause is as long as the task
#: has run, and so many times that if it listens: a look takes 2 ms, and tasks may be a thousand.
COUNT_FIRST, COUNT_RARER = 0.5, 3
_Port: TypeAlias = tuple[Protocol, int]
_CONNECTED = Protocol.TCP, Protocol.SCTP
_NONE: frozenset[_Port] = frozenset()


class _Pace:
    """The pauses between looks at a task's sockets."""

    def __init__(self) -> None:
        self._pause, self._woke_at = LOOK_FIRST, trio.current_time()

    async def rest(self) -> None:
        took = trio.current_time() - self._woke_at
        pause = min(self._pause, max(LOOK_LAST, LOOK_RARER * took), LOOK_SLOWEST)
        await trio.sleep(pause)
        self._pause, self._woke_at = 2 * pause, trio.current_time()


def await_readiness(
    entry: LocalTask, checks: Checks, ready_ports: ReadyPorts | None
) -> tuple[TaskState, str]:
    """Note what a container that is being started has to pass; return its state and message."""
    entry.main.begin(checks)
    entry.awaits = entry.listens = None
    if entry.main.gate.is_closed:
        return TaskState.STARTING, "started, and not ready yet"
    if checks.health is not None:
        # As Docker counts: a task with a health check runs once it has passed.
        return TaskState.STARTING, "started, and its health check has not passed yet"
    if ready_ports is not None and (
        ready_ports.awaited or ready_ports.usual or ready_ports.datagrams
    ):
        entry.awaits = ready_ports
    return TaskState.RUNNING, "started"


def note_readiness(
    executor: Executor, entry: LocalTask, coming: tuple[TaskState, str] | None = None
) -> None:
    """Leave for the next daemon what has changed of a task's containers.

    Also before a start, which may outlive this daemon: then with the *coming* state and message.
    """
    state, message = coming or (entry.reached, entry.message)
    saved = replace(
        entry.main.saved,
        is_opening=entry.awaits is not None,
        is_starting=max(entry.reached, state) < TaskState.RUNNING,
        message=message,
        held=None if coming else entry.held,  # it may get ready unseen
        ready_since=entry.ready_since,
    )
    executor.save(entry.main, saved)
    for sidecar in entry.sidecars.values():
        executor.save(sidecar)


async def follow_readiness(
    executor: Executor, entry: LocalTask, checks: Checks, reach: Callable[[TaskState, str], None]
) -> str:
    """Keep in *entry* whether the task is ready.

    Returns what its health check or its start check said, once it is unhealthy.
    """

    def tell() -> None:
        entry.error = entry.main.gate.error
        if entry.main.gate.is_closed:
            reach(entry.reached, "started, and not ready")
        else:
            reach(TaskState.RUNNING, "started")

    def tell_health(health: Health) -> None:
        reach(entry.reached if health is Health.UNHEALTHY else TaskState.RUNNING, health.value)

    async def wait_open() -> None:
        if (container := executor.supervisor.state_of(entry.container)) is not None:
            await _wait_open(entry, container, reach)

    return await executor.check(
        entry.main,
        checks,
        health_changed=tell_health,
        gate_changed=tell,
        without_health_check=wait_open,
    )


async def _wait_open(
    entry: LocalTask, container: ContainerState, reach: Callable[[TaskState, str], None]
) -> None:
    """Open the task to connections once its program listens for them."""
    pace = _Pace()
    counts_at: dict[_Port, float] = {}
    while (ready_ports := entry.awaits) is not None:
        ports, ipv6_only = await _look(container, _ports, (_NONE, _NONE))
        age = container.seconds_up
        counts_at = {port: counts_at.get(port, age + TIMEOUT_WITH_IPV6) for port in ipv6_only}
        counted = [port for port in ports if counts_at.get(port, age) <= age]
        listening, bound = _numbers(counted, _CONNECTED), _numbers(counted, {Protocol.UDP})
        if ready_ports.are_open(listening, age) and ready_ports.take_datagrams(bound, age):
            is_missed = not ready_ports.published <= listening
            on_loopback = await _look(container, _on_loopback, set[int]()) if is_missed else ()
            entry.awaits = None
            if not ready_ports.awaited:
                entry.listens = len(listening)  # with its readiness: the next task may start then
            missed = ready_ports.missed(
                _numbers(ports, _CONNECTED), _numbers(ipv6_only, _CONNECTED), on_loopback
            )
            reach(TaskState.RUNNING, f"started; {missed}" if missed else "started")
            return
        await pace.rest()


async def count_ports(
    executor: Executor,
    entry: LocalTask,
    tell: Callable[[LocalTask], None],
    turn: trio.Lock,
    usual: int = 0,
) -> None:
    """Keep in *entry* on how many ports the task listens; one that it has closed counts no more.

    The service's next tasks are waited for by that, on whichever node (manager/nodetasks.py). A
    host's tasks take their *turn*: after the daemon's start all are due, and would take all its
    threads. *usual* is on how many the service's tasks were last known to listen.
    """
    container = executor.supervisor.state_of(entry.container)
    assert container is not None, entry.container
    noted = executor.records.of(entry.container).most_ports
    most = math.inf if noted is None else noted
    since, pause = 0.0, 0.0
    while most or entry.listens != 0:
        await trio.sleep(max(COUNT_FIRST, pause))
        async with turn:
            listening = None if entry.awaits else await _look(container, _listening, None)
        age = container.seconds_up
        if listening is not None and (listening or age >= TIMEOUT):
            count = int(min(len(listening), most))
            if age >= TIMEOUT:
                if entry.listens is not None and count < entry.listens:
                    most = count
                    executor.records.note(entry.container, most_ports=count)
                elif count > (usual if entry.listens is None else entry.listens):
                    since = age  # a late one may be open for a moment only: look again soon
            if count != entry.listens:
                entry.listens = count
                tell(entry)
        pause = (age - since) * (COUNT_RARER if entry.listens else 1)


async def wait_unused(
    container: ContainerState, pids: Callable[[], Iterable[int]] | None = None
) -> None:
    """Return when no client is connected any more to the ports that *container* listens on.

    In a network that has other programs too, *pids* gives the processes whose ports count.
    """
    own = await _look(container, partial(_ports_of, pids), None) if pids else None
    await _wait_while(lambda: _look(container, partial(_is_used, own), False))


async def wait_delivered(namespace: Path) -> None:
    """Return when all has arrived that programs in *namespace* have sent before they ended."""

    async def connected() -> list[int]:
        return await look_inside(namespace, read_connected, [])

    if await connected():
        await look_inside(namespace, stop_refusing, None)
        await _wait_while(connected)


async def _wait_while(look: Callable[[], Awaitable[object]]) -> None:
    pace = _Pace()
    while await look():
        await pace.rest()


async def _look[T](container: ContainerState, look: Callable[[], T], ended: T) -> T:
    """Return what *look* finds from within the container's network; *ended* if that is gone."""
    return await look_inside(Path(f"/proc/{container.pid}/ns/net"), look, ended)


def _ports() -> tuple[frozenset[_Port], frozenset[_Port]]:
    """The ports at which others reach a program, and those of them that take IPv6 alone."""
    by_version: dict[int, set[_Port]] = {4: set(), 6: set()}
    for one in (found.listener for found in read_listeners(ipv6=True)):
        if not (one.address and one.address.is_loopback):
            by_version[one.address.version if one.address else 4].add((one.protocol, one.port))
    ipv6_only = frozenset(by_version[6] - by_version[4])
    if ipv6_only and not _has_ipv6():
        ipv6_only = _NONE
    return ipv6_only | by_version[4], ipv6_only


def _on_loopback() -> set[int]:
    found = (one.listener for one in read_listeners(ipv6=True))
    return {one.port for one in found if one.address and one.address.is_loopback}


def _has_ipv6() -> bool:
    with NetlinkSocket() as sock:
        return any(read_addresses(sock, AF_INET6))


def _numbers(ports: Iterable[_Port], protocols: Container[Protocol]) -> frozenset[int]:
    return frozenset(number for kind, number in ports if kind in protocols)


def _listening() -> frozenset[int]:
    return _numbers(_ports()[0], _CONNECTED)


def _ports_of(pids: Callable[[], Iterable[int]]) -> frozenset[int]:
    inodes = {inode for pid in pids() for inode in sockets_of(pid)}
    own = (one.listener for one in read_listeners(ipv6=True) if one.inode in inodes)
    return frozenset(one.port for one in own if one.protocol in _CONNECTED)


def _is_used(own: frozenset[int] | None) -> bool:
    return not (_listening() if own is None else own).isdisjoint(read_connected())
