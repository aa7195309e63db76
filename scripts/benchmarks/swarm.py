"""How long until tasks run: from nothing, ten at once, and again when a host is lost?

Every figure is the time from the request until the API of the manager shows what was waited for.
The image is in each host's store already. Hosts are namespaces of one machine: three of them share
its processors, so times that need processor time are those of a slower machine, for both sides.
"""

from __future__ import annotations

import signal

import trio

from scripts.benchmarks.report import Report
from scripts.benchmarks.scale import measure_scale
from scripts.benchmarks.sides import Side, Stopwatch
from tests.lab import Lab, LabError

REPLICAS = 10
#: Between a daemon's end and its next start, and until the manager has made up its mind.
RESTART_SECONDS, SETTLED_SECONDS = 2.0, 10.0


PARTS = ("life", "joins", "scale")


async def measure(report: Report, side: str, *, quick: bool, part: str | None = None) -> None:
    """Args: *part* is one of PARTS; only "life" is measured unless another is asked for."""
    if part not in (None, *PARTS):
        raise LabError(f"--part {part}: it is one of {', '.join(PARTS)}")
    if part == "scale":
        await measure_scale(report, side, quick=quick)
    elif part == "joins":
        await measure_joins(report, side, quick=quick)
    else:
        await measure_life(report, side, quick=quick)


async def measure_joins(report: Report, side: str, *, quick: bool) -> None:
    """A worker's first join: its daemon started a while ago, and did nothing since."""
    for _ in range(1 if quick else 5):
        async with Lab(3) as lab:
            cluster = Side(lab, side)
            await cluster.start(*lab.hosts)
            await cluster.init()
            await trio.sleep(SETTLED_SECONDS)
            for host in lab.hosts[1:]:
                watch = Stopwatch()
                await cluster.join(host)
                report.add(side, "a worker joins, until it is ready", "s", watch.seconds())


async def measure_life(report: Report, side: str, *, quick: bool) -> None:
    for _ in range(1 if quick else 3):
        async with Lab(1) as lab:
            await from_nothing(report, Side(lab, side))
    async with Lab(3) as lab:
        cluster = Side(lab, side)
        await cluster.start(*lab.hosts)
        await cluster.load_image(*lab.hosts)
        await cluster.init()
        watch = Stopwatch()
        for host in lab.hosts[1:]:
            await cluster.join(host)
        report.add(side, "two workers joined and ready", "s", watch.seconds())
        # A first use of everything: what is loaded and cached once is not the question.
        await cluster.create("warm", len(lab.hosts))
        await cluster.wait_running("warm", len(lab.hosts))
        await cluster.remove("warm")
        for number in range(1 if quick else 5):
            await ten_at_once(report, cluster, f"ten{number}")
        for number in range(1 if quick else 3):
            await restart_a_daemon(report, cluster, f"kept{number}")
        await lose_a_daemon(report, cluster, "alone")
        for number in range(1 if quick else 3):
            await lose_a_worker(report, cluster, f"lost{number}")


async def from_nothing(report: Report, cluster: Side) -> None:
    watch = Stopwatch()
    await cluster.start(cluster.first)
    report.add(cluster.side, "daemon started until it answers", "s", watch.seconds())
    await cluster.load_image(cluster.first)
    watch = Stopwatch()
    await cluster.init()
    report.add(cluster.side, "init", "s", watch.seconds())
    await cluster.create("first", 1)
    await cluster.wait_running("first", 1)
    report.add(cluster.side, "init until the first task runs", "s", watch.seconds())


async def ten_at_once(report: Report, cluster: Side, name: str) -> None:
    watch = Stopwatch()
    await cluster.create(name, REPLICAS)
    await cluster.wait_running(name, REPLICAS)
    report.add(cluster.side, f"create {REPLICAS} replicas until all run", "s", watch.seconds())
    watch = Stopwatch()
    await cluster.remove(name)
    report.add(cluster.side, f"remove {REPLICAS} until none runs", "s", watch.seconds())


async def restart_a_daemon(report: Report, cluster: Side, name: str) -> None:
    """Kill a worker's daemon and start it after 2 s, as a unit does: how many tasks move?"""
    victim = cluster.lab.hosts[-1]
    await cluster.create(name, REPLICAS)
    await cluster.wait_running(name, REPLICAS)
    before = {task["ID"] for task in await cluster.tasks(name)}
    await victim.stop_daemon(signal.SIGKILL)
    await trio.sleep(RESTART_SECONDS)
    await cluster.start(victim)
    await trio.sleep(SETTLED_SECONDS)
    await cluster.wait_running(name, REPLICAS)
    new = {task["ID"] for task in await cluster.tasks(name)} - before
    report.add(cluster.side, "tasks replaced by a daemon's restart", "", len(new))
    await cluster.remove(name)


async def lose_a_daemon(report: Report, cluster: Side, name: str) -> None:
    """Kill a worker's daemon for good, on a host that still answers: how long is it waited for?"""
    victim = cluster.lab.hosts[-1]
    await cluster.create(name, REPLICAS)
    await cluster.wait_running(name, REPLICAS)
    watch = Stopwatch()
    await victim.stop_daemon(signal.SIGKILL)
    await cluster.wait_running(name, REPLICAS, without=victim)
    report.add(cluster.side, "daemon killed until its tasks run elsewhere", "s", watch.seconds())
    await cluster.start(victim)
    await cluster.until(cluster.states, lambda states: states[victim.name] == "ready")
    await cluster.remove(name)


async def lose_a_worker(report: Report, cluster: Side, name: str) -> None:
    victim = cluster.lab.hosts[-1]
    await cluster.create(name, REPLICAS)
    await cluster.wait_running(name, REPLICAS)
    watch = Stopwatch()
    await victim.kill()
    await cluster.until(cluster.states, lambda states: states[victim.name] == "down")
    report.add(cluster.side, "worker killed until it is known to be down", "s", watch.seconds())
    await cluster.wait_running(name, REPLICAS, without=victim)
    report.add(cluster.side, "worker killed until its tasks run elsewhere", "s", watch.seconds())
    await victim.boot()
    watch = Stopwatch()
    await cluster.start(victim)
    await cluster.until(cluster.states, lambda states: states[victim.name] == "ready")
    report.add(cluster.side, "daemon started again until ready", "s", watch.seconds())
    await cluster.remove(name)
