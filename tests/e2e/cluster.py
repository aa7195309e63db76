"""A swarm in the lab: real daemons on hosts that can be cut and killed, and helpers for tests."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from tests.images.busybox import busybox_rootfs
from tests.lab import Completed, Host, Lab, eventually

#: What a task's web server answers with: its own name.
SERVE_NAME = ("sh", "-c", "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp")

#: Daemons that start, or join, at the same time: each keeps a processor busy for a second.
AT_ONCE = 4

#: As the first of its namespace, none of the programs used here heeds SIGTERM.
STOPS_SOON = ("--stop-grace-period", "1s")

#: For tasks that are to stay through a boot or a move. Whether their node counts as down
#: meanwhile depends on the speed of the machine.
WAITS_FOR_NODE = ("--replace-after", "10m")

#: Options of `init` for scenarios that are not about encryption, which costs each host a second of
#: the processor whenever a node comes or goes.
CLEAR_TEXT = ("--encrypt-networks=false",)


class Swarm:
    """Some *hosts* of a lab, or all, as one cluster. The first of them is its first manager."""

    def __init__(self, lab: Lab, hosts: Sequence[Host] = ()) -> None:
        self.lab, self._hosts = lab, list(hosts)
        #: Else each new service would look for the default registry.
        self.image_options: tuple[str, ...] = ("--no-resolve-image",)

    @property
    def hosts(self) -> list[Host]:
        return self._hosts or self.lab.hosts

    @property
    def first(self) -> Host:
        return self.hosts[0]

    async def token(self, role: str, host: Host | None = None) -> str:
        return (await (host or self.first).run("swarmlet", "token", role, "-q")).stdout.strip()

    async def voters(self) -> int:
        """How many managers vote. One that has just joined first gets the log."""
        answer = await self.first.api("GET", "/swarmlet/raft")
        assert answer.status == 200, answer.body
        count: int = json.loads(answer.body)["Voters"]
        return count

    async def join(self, host: Host, role: str, *, at: Host | None = None) -> None:
        target = at or self.first
        token = await self.token(role)
        await host.run("swarmlet", "join", "--token", token, f"{target.address}:7947")

    async def form(
        self, managers: int, options: Sequence[str] = (), init: Sequence[str] = CLEAR_TEXT
    ) -> None:
        """Start the daemons with *options*, and make the first hosts managers, the rest workers."""
        await a_few_at_once(lambda host: _start(host, options), self.hosts)
        await self.first.run("swarmlet", "init", *init)
        for host in self.hosts[1:managers]:
            await self.join(host, "manager")
        # Of an even number one does not vote: it would make nothing safer.
        voting = managers - (managers % 2 == 0)
        await eventually(self.voters, until=lambda count: count == voting)
        await a_few_at_once(lambda host: self.join(host, "worker"), self.hosts[managers:])

    async def load_busybox(self, host: Host | None = None) -> None:
        tar = busybox_rootfs(Path(self.lab.folder) / "busybox.tar")
        await (host or self.first).run("swarmlet", "image", "import", str(tar), "busybox")

    async def create(
        self, name: str, *options: str, command: Sequence[str] = SERVE_NAME, on: Host | None = None
    ) -> Completed:
        """Create a service and wait until it has converged."""
        words = ["swarmlet", "service", "create", "--name", name, *STOPS_SOON, *options]
        words += [*self.image_options, "busybox", *command]
        return await (on or self.first).run(*words)

    async def tasks(self, service: str, *, on: Host | None = None) -> list[dict[str, Any]]:
        """The service's tasks as the API shows them."""
        host = on or self.first
        filters = json.dumps({"service": {service: True}})
        answer = await host.api("GET", f"/tasks?filters={filters}".replace(" ", "%20"))
        assert answer.status == 200, answer.body
        found: list[dict[str, Any]] = json.loads(answer.body)
        return found

    async def running(self, service: str, *, on: Host | None = None) -> list[dict[str, Any]]:
        return [
            task
            for task in await self.tasks(service, on=on)
            if task["Status"]["State"] == "running" and task["DesiredState"] == "running"
        ]

    async def nodes(self, *, on: Host | None = None) -> dict[str, dict[str, Any]]:
        """Nodes by host name."""
        answer = await (on or self.first).api("GET", "/nodes")
        assert answer.status == 200, answer.body
        return {node["Description"]["Hostname"]: node for node in json.loads(answer.body)}

    async def wait_nodes_ready(self) -> None:
        """Until every node has a session with the leader."""
        await eventually(
            self.nodes,
            until=lambda nodes: all(node["Status"]["State"] == "ready" for node in nodes.values()),
        )

    async def wait_running(
        self, service: str, count: int, *, on: Host | None = None, within: float = 90.0
    ) -> list[dict[str, Any]]:
        return await eventually(
            lambda: self.running(service, on=on),
            until=lambda tasks: len(tasks) == count,
            within=within,
        )

    async def hosts_of(self, service: str, *, on: Host | None = None) -> list[str]:
        names = {node["ID"]: name for name, node in (await self.nodes(on=on)).items()}
        return sorted(names[task["NodeID"]] for task in await self.running(service, on=on))

    async def wait_mtu(self, service: str, mtu_bytes: int, *hosts: Host) -> None:
        """Until the tasks of a global service have that MTU on their first network."""
        allowed = mtu_bytes, mtu_bytes + 4  # on some kernels a narrow port leaves room for a tag
        for host in hosts or self.hosts:
            words = "swarmlet", "exec", f"{service}.{host.name}", "cat", "/sys/class/net/eth0/mtu"
            look = partial(self.first.run, *words)
            await eventually(look, until=lambda said: int(said.stdout) in allowed, within=90)

    async def ask(self, host: Host, port: int = 8080, *, within: float = 10.0) -> str:
        """What the published *port* of *host* answers to a client on the LAN."""
        url = f"http://{host.address}:{port}/"
        words = ["curl", "--silent", "--show-error", "--max-time", str(within), url]
        return (await self.lab.client(*words)).stdout.strip()

    async def ask_until(
        self, host: Host, wanted: set[str], port: int = 8080, *, within: float = 90.0
    ) -> None:
        """Ask again and again until each of *wanted* has answered."""
        seen: set[str] = set()

        async def look() -> set[str]:
            seen.add(await self.ask(host, port, within=3))
            return seen

        await eventually(look, until=lambda found: wanted <= found, within=within)

    def logs(self) -> str:
        return "\n".join(f"===== {host.name}\n{host.last_words(80)}" for host in self.hosts)


@asynccontextmanager
async def swarm(
    managers: int = 1,
    workers: int = 2,
    *,
    image: bool = True,
    options: Sequence[str] = (),
    prepare: Callable[[Host], object] = lambda _: None,
    init: Sequence[str] = CLEAR_TEXT,
) -> AsyncIterator[Swarm]:
    """A cluster of fresh hosts, whose daemons are given *options*, once *prepare* has seen them.

    *init* are the options of `swarmlet init`. The daemons' logs are printed when the test fails.
    """
    async with Lab(managers + workers) as lab:
        for host in lab.hosts:
            prepare(host)
        formed = Swarm(lab)
        try:
            await formed.form(managers, options, init)
            if image:
                await formed.load_busybox()
            yield formed
        except BaseException:
            print(formed.logs())
            raise


async def wait_listening(host: Host, port: int) -> None:
    """Until a program that was just started on *host* takes connections at *port*."""
    look = partial(host.run, "ss", "-Hltn", f"sport = :{port}")
    await eventually(look, until=lambda done: done.stdout)


async def a_few_at_once(do: Callable[[Host], Awaitable[None]], hosts: Iterable[Host]) -> None:
    """Do it on all *hosts*. With more at a time than the machine has room for, all are late."""
    limit = trio.CapacityLimiter(AT_ONCE)

    async def one(host: Host) -> None:
        async with limit:
            await do(host)

    async with trio.open_nursery() as nursery:
        for host in hosts:
            nursery.start_soon(one, host)


async def _start(host: Host, options: Sequence[str]) -> None:
    await host.start_daemon(*options)
    await host.wait_ready()
