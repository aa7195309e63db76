"""Whatever happens to tasks and hosts, and in whatever order: who should meet does, nobody else.

Five hosts follow a cluster in which tasks are made, removed, moved and started again while daemons
restart and hosts get other addresses. Between the steps every task speaks to every other one, on
each network, and tries to pass for another one. Level 4. `scripts/test --long` goes on for longer,
SWARMLET_SEED replays a run.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network
from pathlib import Path

import pytest
import trio

from overlay.topology import Network, NetworkId
from tests.overlay.lab import (
    INGRESS,
    TIMEOUT,
    UNDERLAY,
    Host,
    Lab,
    Task,
    laboratory,
    mac_of,
    run_in,
    settle,
    socket_in,
    topology_of,
)
from tests.overlay.test_isolation import PORT, send_frame
from tests.seeds import IS_LONG, fresh, run_seed

pytestmark = pytest.mark.level4

HOSTS, TASKS_MAX = 5, 12
NETWORKS = tuple(
    Network(
        id=NetworkId(name),
        name=name,
        vni=6000 + number,
        subnet=IPv4Network(f"10.{20 + number}.0.0/24"),
    )
    for number, name in enumerate(("red", "green", "blue"))
)
SEQUENCES, ROUNDS = (8, 25) if IS_LONG else (1, 6)
#: Changes between two looks.
STEPS = 5


@dataclass
class Cluster:
    """What the managers know, and the hosts that follow it."""

    lab: Lab
    rng: random.Random
    nursery: trio.Nursery
    tasks: dict[int, Task] = field(default_factory=dict)
    did: list[str] = field(default_factory=list)
    _lives: dict[int, tuple[trio.CancelScope, trio.Event]] = field(default_factory=dict)
    _number: int = 10

    async def start(self, place: int) -> None:
        """Start the host's daemon, in place of the one that runs."""
        if place in self._lives:
            scope, ended = self._lives[place]
            scope.cancel()
            await ended.wait()  # a pass that is under way would undo what the next daemon does
        host = self.lab.hosts[place] = self.lab.hosts[place].restarted()
        scope, ended = self._lives[place] = trio.CancelScope(), trio.Event()

        async def live(*, task_status: trio.TaskStatus[None]) -> None:
            with scope:
                await host.reconciler.run(task_status=task_status)
            ended.set()

        await self.nursery.start(live)

    async def change(self) -> None:
        steps = (
            [self.create]
            if not self.tasks
            else [
                self.create,
                self.create,
                self.remove,
                self.move,
                self.restart_task,
                self.restart_daemon,
                self.renumber,
            ]
        )
        await self.rng.choice(steps)()

    async def create(self) -> None:
        if len(self.tasks) == TASKS_MAX:
            await self.remove()
        # An address is used again soon, by a task that may be anywhere.
        self._number = min(set(range(10, 30)) - self.tasks.keys())
        networks = self.rng.sample([*NETWORKS, INGRESS], self.rng.randint(1, 3))
        place = self.rng.randrange(HOSTS)
        name = f"task{self._number}-{self.rng.randrange(1 << 16):x}"
        task = self.tasks[self._number] = Task(name, place, tuple(networks), self._number)
        self.did.append(f"create {task.name} on {place}: {[n.name for n in networks]}")

    async def remove(self) -> None:
        task = self.tasks.pop(self.rng.choice(sorted(self.tasks)))
        self.did.append(f"remove {task.name}")

    async def move(self) -> None:
        number = self.rng.choice(sorted(self.tasks))
        task = self.tasks[number] = replace(self.tasks[number], host=self.rng.randrange(HOSTS))
        self.did.append(f"move {task.name} to {task.host}")

    async def restart_task(self) -> None:
        """Its namespace goes and comes back, while the others are told of nothing."""
        task = self.tasks[self.rng.choice(sorted(self.tasks))]
        host = self.lab.hosts[task.host]
        without = [one for one in self.tasks.values() if one is not task]
        await host.reconciler.converge(topology_of(self.lab, host, without))
        self.did.append(f"restart {task.name}")

    async def restart_daemon(self) -> None:
        place = self.rng.randrange(HOSTS)
        await self.start(place)
        self.did.append(f"restart the daemon of {place}")

    async def renumber(self) -> None:
        place = self.rng.randrange(HOSTS)
        host = self.lab.hosts[place]
        host.address = UNDERLAY[place + 1 + 10 * self.rng.randint(0, 4)]
        commands = f"ip address flush dev eth0; ip address add {host.address}/24 dev eth0"
        run_in(host.namespace, "sh", "-c", commands)
        self.did.append(f"renumber {place} to {host.address}")

    async def tell(self) -> None:
        """Tell the hosts, each in its own time; some hear of an older state first."""
        now = list(self.tasks.values())

        async def follow(host: Host, delay: float) -> None:
            await trio.sleep(delay)
            await host.reconciler.converge(topology_of(self.lab, host, now))

        async with trio.open_nursery() as nursery:
            for host in self.lab.hosts:
                nursery.start_soon(follow, host, self.rng.random() * 0.05)
        for host in self.lab.hosts:
            settle(*host.namespaces)

    def place_of(self, task: Task) -> Path:
        return self.lab.hosts[task.host].sandbox(task.name)


def meet(one: Task, other: Task, network: Network) -> bool:
    """On the ingress network are only hosts for a task."""
    return network in one.networks and network in other.networks and network is not INGRESS


async def speak(cluster: Cluster) -> tuple[set[str], set[str]]:
    """Have all say something to all, by each address; return what should arrive, and what did."""
    tasks = sorted(cluster.tasks.values(), key=lambda task: task.number)
    wanted: set[str] = set()
    heard: set[str] = set()
    with ExitStack() as stack:
        sockets: dict[str, socket.socket] = {}
        for task in tasks:
            sock = stack.enter_context(socket_in(cluster.place_of(task), socket.SOCK_DGRAM))
            sock.bind(("", PORT))
            sockets[task.name] = sock
        for one, other, network in forgeries(tasks, cluster.rng):
            victim = next(t for t in tasks if t not in (one, other) and network in t.networks)
            send_frame(
                cluster.place_of(one),
                f"eth{one.networks.index(network)}",
                to_mac=mac_of(victim.address(network)),
                from_mac=mac_of(other.address(network)),
                source=str(other.address(network)),
                target=str(victim.address(network)),
            )
        pairs = [(a, b, n) for a in tasks for b in tasks if a is not b for n in b.networks]
        # What must not arrive is sent first.
        for one, other, network in sorted(pairs, key=lambda pair: meet(*pair)):
            words = f"{one.name} to {other.name} on {network.name}"
            if meet(one, other, network):
                wanted.add(words)
            with suppress(OSError):  # what is refused on the way out does not arrive either
                sockets[one.name].sendto(words.encode(), (str(other.address(network)), PORT))
        with trio.move_on_after(TIMEOUT):
            while not wanted <= heard:
                heard |= set(hear(sockets.values()))
                await trio.sleep(0.005)
        heard |= set(hear(sockets.values()))
    return wanted, heard


def forgeries(tasks: list[Task], rng: random.Random) -> Iterator[tuple[Task, Task, Network]]:
    """Who pretends to be whom, on networks with somebody left to be deceived."""
    for network in NETWORKS:
        there = [task for task in tasks if network in task.networks]
        if len(there) > 2:
            one, other = rng.sample(there, 2)
            yield one, other, network


def hear(sockets: Iterable[socket.socket]) -> Iterator[str]:
    for sock in sockets:
        sock.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                yield sock.recv(1000).decode()


@pytest.mark.parametrize("seed", fresh("overlay sequences", SEQUENCES))
async def test_all_who_should_meet_do_and_nobody_else(tmp_path: Path, seed: int) -> None:
    with laboratory(tmp_path, hosts=HOSTS) as lab:
        async with trio.open_nursery() as nursery:
            cluster = Cluster(lab, random.Random(seed), nursery)
            for place in range(HOSTS):
                await cluster.start(place)
            met = 0
            for _ in range(TASKS_MAX - 2):
                await cluster.create()
            for _ in range(ROUNDS):
                for _ in range(STEPS):
                    await cluster.change()
                await cluster.tell()
                wanted, heard = await speak(cluster)
                scenario = "\n".join([f"SWARMLET_SEED={run_seed()} seed {seed}", *cluster.did])
                assert wanted - heard == set(), f"lost, after\n{scenario}"
                assert heard - wanted == set(), f"heard by others, after\n{scenario}"
                met += len(wanted)
            assert met > ROUNDS, "hardly two tasks had a network in common"
            nursery.cancel_scope.cancel()
