"""Each thing at a size and at ten times that: ten times the work is to cost ten times as much.

On hosts that share one machine, perhaps with other work, so the figures to compare are seconds of
processor time: of the daemons and their helpers, not of what runs in the containers.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

from scripts.benchmarks.accounts import account
from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import IMAGE, Side, Stopwatch
from tests.lab import Lab, eventually

FACTOR = 10
#: Containers by hand, tasks of one service, services beside which there is one more, and lines of a
#: log, which are 180 bytes in its file.
CONTAINERS, TASKS, SERVICES, LINES = 50, 100, 40, 60_000
TEXT = "0123456789" * 10
#: Networks of one host, with a container each.
BRIDGES = 20
#: Seconds for a thousand of something on a busy machine.
TIMEOUT = 900.0
#: Requests at once, as from several terminals.
AT_ONCE = 8
LOOK_EVERY = 0.25
#: Seconds for which a cluster is left alone, before and while its rest is measured.
REST = 10.0
NETWORK = {"Name": "shop", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.90.0.0/20"}]}}
PINGS = "exec ping -q -i 10 $(hostname -i)"
RECEIVE_BYTES = 256 * 1024


async def measure_scale(report: Report, side: str, *, quick: bool) -> None:
    """*quick*: a fifth of everything."""
    share = 5 if quick else 1
    measured: list[tuple[Measure, int, int]] = [
        (containers_by_hand, CONTAINERS, 1),
        (bridges, BRIDGES, 1),
        (tasks, TASKS, 1),
        (tasks, TASKS, 3),
        (one_more_service, SERVICES, 1),
        (one_more_among_tasks, SERVICES, 1),
        (services_on_a_network, SERVICES // 2, 3),
        (tasks_on_a_network, TASKS, 3),
        (a_log, LINES, 1),
    ]
    for measure, full, hosts in measured:
        costs = Costs(report)
        for count in (full // share, full // share * FACTOR):
            async with Lab(hosts) as lab:
                cluster = Side(lab, side, time_limit=TIMEOUT)
                await cluster.start(*lab.hosts)
                for host in lab.hosts:
                    await cluster.load_image(host)
                await measure(costs, cluster, count)
        costs.compare(side)


@dataclass
class Costs:
    """What the same cost at both sizes."""

    report: Report
    _seconds: dict[str, list[float]] = field(default_factory=dict)  # of the processors

    @asynccontextmanager
    async def of(self, cluster: Side, what: str, count: int) -> AsyncIterator[None]:
        """Report what the block took, by the clock and of the processors; *what* has a {}."""
        hosts, name = cluster.lab.hosts, what.format(f"{count:,}")
        watch, before = Stopwatch(), account(*hosts)
        yield
        self.report.add(cluster.side, name, "s", watch.seconds())
        used = account(*hosts).cpu_since(before)
        self.report.add(cluster.side, f"{name}: processor time", "s", used)
        self._seconds.setdefault(what, []).append(used)

    def compare(self, side: str) -> None:
        """Report how many times as much processor time the larger size took."""
        for what, (small, large) in self._seconds.items():
            name = f"{what.format('ten times as many')}: factor"
            self.report.add(side, name, "times", large / small)


Measure = Callable[[Costs, Side, int], Awaitable[None]]


async def containers_by_hand(costs: Costs, cluster: Side, count: int) -> None:
    names = [f"c{number}" for number in range(count)]
    async with costs.of(cluster, "run {} containers by hand", count):
        await _each(names, partial(_run, cluster, ["sleep", "100000"]))
    async with costs.of(cluster, "rm -f of {} containers", count):
        await _each(names, partial(_remove, cluster))


async def bridges(costs: Costs, cluster: Side, count: int) -> None:
    """As with a Compose project for each. The subnets are named: Docker's pools have 31."""
    names = [f"b{number}" for number in range(count)]
    async with costs.of(cluster, "{} bridge networks with a container each", count):
        for number, name in enumerate(names):
            network = {"Name": name, "IPAM": {"Config": [{"Subnet": f"10.91.{number}.0/24"}]}}
            await cluster.call(cluster.first, "POST", "/networks/create", network)
            await _run(cluster, ["sleep", "100000"], name, name)
    async with costs.of(cluster, "rm -f of the containers of {} bridges, and a run", count):
        await _each(names, partial(_remove, cluster))
        await _run(cluster, ["sleep", "100000"], "next")


async def tasks(costs: Costs, cluster: Side, count: int) -> None:
    hosts = await _form(cluster)
    async with costs.of(cluster, f"create {{}} replicas on {hosts} until all run", count):
        await cluster.create("many", count)
        await _until_running(cluster, count)
        await cluster.wait_running("many", count)
    report, what = partial(costs.report.add, cluster.side), f"{count:,} replicas on {hosts}"
    await trio.sleep(REST)
    before = account(cluster.first)
    await trio.sleep(REST)
    used = account(cluster.first).cpu_since(before)
    report(f"the leader's host at rest with {what}", "% of a core", 100 * used / REST)
    watch = Stopwatch()
    failed = len(await cluster.tasks("many")) - count
    report(f"list {what}", "s", watch.seconds())
    report(f"of {what}, failed", "", failed)
    for path in ("/swarmlet/status", "/metrics") if cluster.side == OURS else ():
        await cluster.first.api("GET", path)  # the first call loads the code
        watch = Stopwatch()
        await cluster.first.api("GET", path)
        report(f"{path} with {what}", "s", watch.seconds())
    async with costs.of(cluster, f"remove {{}} replicas on {hosts} until none runs", count):
        await cluster.remove("many")


async def tasks_on_a_network(costs: Costs, cluster: Side, count: int) -> None:
    """Each of them is an endpoint that all others have to know."""
    hosts = await _form(cluster)
    await cluster.call(cluster.first, "POST", "/networks/create", NETWORK)
    async with costs.of(cluster, f"{{}} replicas on one network of {hosts} until all run", count):
        await cluster.create("many", count, "shop")
        await _until_running(cluster, count)
        await cluster.wait_running("many", count)
    await trio.sleep(REST)
    await cluster.call(cluster.first, "DELETE", "/services/many")
    waits: list[float] = []
    while not waits or cluster.containers():
        watch, name = Stopwatch(), f"c{len(waits)}"
        await _run(cluster, ["sleep", "100000"], name)
        waits.append(watch.seconds())
        await _remove(cluster, name)
    what = f"the longest run by hand while those {count:,} are removed"
    costs.report.add(cluster.side, what, "s", max(waits))


async def services_on_a_network(costs: Costs, cluster: Side, count: int) -> None:
    hosts = await _form(cluster)
    await cluster.call(cluster.first, "POST", "/networks/create", NETWORK)
    names = [f"s{number}" for number in range(count)]
    async with costs.of(cluster, f"{{}} services on one network of {hosts} until all run", count):
        await _each(names, lambda name: cluster.create(name, 1, "shop"))
        await _until_running(cluster, count)


async def one_more_service(costs: Costs, cluster: Side, count: int) -> None:
    await cluster.init()
    names = [f"s{number}" for number in range(count)]
    await _each(names, partial(cluster.create, replicas=1))
    for name in names:
        await cluster.wait_running(name, 1)
    async with costs.of(cluster, "one more service beside {} until it runs", count):
        await cluster.create("more", 1)
        await cluster.wait_running("more", 1)
    for name in (*names, "more"):
        await cluster.call(cluster.first, "DELETE", f"/services/{name}")
    await cluster.until(cluster.containers, lambda found: found == 0)
    async with costs.of(cluster, "one more service after {} were removed", count):
        await cluster.create("last", 1)
        await cluster.wait_running("last", 1)


async def one_more_among_tasks(costs: Costs, cluster: Side, count: int) -> None:
    """They have used their network: only then the kernel has connections to keep up to date."""
    await cluster.init()
    await cluster.call(cluster.first, "POST", "/networks/create", NETWORK)
    await cluster.create("many", count, "shop", command=("sh", "-c", PINGS))
    await _until_running(cluster, count)
    await trio.sleep(REST)
    async with costs.of(cluster, "a service comes and goes on a network of {} busy tasks", count):
        await cluster.create("more", 1, "shop")
        await cluster.wait_running("more", 1)
        await trio.sleep(REST / 2)
        await cluster.call(cluster.first, "DELETE", "/services/more")
        await trio.sleep(REST / 2)


async def a_log(costs: Costs, cluster: Side, count: int) -> None:
    async with costs.of(cluster, "write a log of {} lines", count):
        await _run(cluster, ["sh", "-c", f"yes {TEXT} | head -n {count}"], "writer")
        await cluster.call(cluster.first, "POST", "/containers/writer/wait")
    async with costs.of(cluster, "read a log of {} lines", count):
        target = "/v1.41/containers/writer/logs?stdout=1&tail=all"
        request = f"GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        async with await trio.open_unix_socket(str(cluster.first.socket)) as stream:
            await stream.send_all(request.encode())
            while await stream.receive_some(RECEIVE_BYTES):
                pass


async def _form(cluster: Side) -> str:
    """Make a swarm of all hosts, and say how many they are."""
    await cluster.init()
    for host in cluster.lab.hosts[1:]:
        await cluster.join(host)
    return f"{len(cluster.lab.hosts)} host{'s' if cluster.lab.hosts[1:] else ''}"


async def _until_running(cluster: Side, count: int) -> None:
    """Not by the API: it would be asked for a thousand tasks all the time."""
    await eventually(
        cluster.containers, until=lambda found: found >= count, within=TIMEOUT, every=LOOK_EVERY
    )


async def _run(cluster: Side, command: list[str], name: str, network: str = "default") -> None:
    body = {"Image": IMAGE, "Cmd": command, "StopSignal": "SIGKILL"}
    log = {"Type": "json-file", "Config": {"max-size": "1g"}}
    await cluster.call(
        cluster.first,
        "POST",
        f"/containers/create?name={name}",
        {**body, "HostConfig": {"LogConfig": log, "NetworkMode": network}},
    )
    await cluster.call(cluster.first, "POST", f"/containers/{name}/start")


async def _remove(cluster: Side, name: str) -> None:
    await cluster.call(cluster.first, "DELETE", f"/containers/{name}?force=1")


async def _each(names: list[str], work: Callable[[str], Awaitable[None]]) -> None:
    """Do *work* for each name, some at once."""
    waiting = iter(names)

    async def take() -> None:
        for name in waiting:
            await work(name)

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(take)
