"""Bad days: users who make mistakes, beside a good service whose client counts every request.

Each row is a kind of mistake, made at random from a seed. After each of them the daemons live, and
the good service has answered all requests but those that a power cut took with it. At the end all
that was made can be removed, and the hosts are as they were when they had booted.
"""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from tests.e2e.client import Client, Failure, failures_of_a_round
from tests.e2e.cluster import STOPS_SOON, Swarm, swarm
from tests.lab import Completed, Host, eventually, residue

GOOD: Final = "good"
GOOD_PORT: Final = 8080
#: Seconds within which a wrong object must be gone once somebody removes it. Programs alone have
#: taken twenty to start.
REMOVED_WITHIN: Final = 60.0
TIMEOUT: Final = 90.0
#: A task that starts again gets requests when its server listens.
HEALTH: Final = (
    *("--health-cmd", "wget -q -O /dev/null http://127.0.0.1/"),
    *("--health-interval", "5s", "--health-start-period", "30s", "--health-start-interval", "0.2s"),
)


@dataclass
class Outage:
    """A host without power: what its requests and its tasks lost is not the swarm's fault."""

    host: Host
    began: float
    noticed: float = float("inf")  # from then on no other host sends to its tasks
    ended: float = float("inf")

    def excuses(self, failure: Failure) -> bool:
        if failure.host is self.host and failure.began < self.ended:
            return failure.at > self.began
        return failure.began < self.noticed and failure.at > self.began


class BadDays:
    """A swarm with a good service in it, and the mistakes that can be made beside it."""

    def __init__(self, s: Swarm, client: Client, seed: int) -> None:
        self.swarm = s
        self.client = client
        self.rng = random.Random(seed)
        self.outages: list[Outage] = []
        self.counts: Counter[str] = Counter()
        self._services: list[str] = []
        self._number = 0

    # What the rows make their mistakes with.

    def name(self) -> str:
        self._number += 1
        return f"wrong-{self._number}"

    def host(self) -> Host:
        return self.rng.choice(self.swarm.hosts)

    async def create(self, *options: str, command: Collection[str] = ("sleep", "99")) -> Completed:
        """Create a service that may well be refused; if it is there, it is removed at the end."""
        name = self.name()
        words = ["service", "create", "--detach", "--name", name, *STOPS_SOON, *options]
        done = await self._ask_manager(*words, "busybox", *command)
        if done.code:
            assert done.stderr.strip(), f"refused without a reason: {done}"
            self.counts["refused"] += 1
        else:
            self.counts["made"] += 1
            self._services.append(name)
        return done

    async def remove_services(self) -> None:
        while self._services:
            name = self._services.pop()
            done = await self._ask_manager("service", "rm", name)
            assert not done.code, f"a wrong service cannot be removed: {done}"

    async def _ask_manager(self, *words: str) -> Completed:
        return await self.swarm.first.run("swarmlet", *words, check=False)

    # The judgement.

    def judge(self) -> None:
        """Check that every daemon lives, and that the good service lost nothing of its own."""
        for host in self.swarm.hosts:
            assert host.daemon is not None
            assert host.daemon.code is None, f"{host.name}: the daemon ended"
        lost = [
            failure
            for failure in self.client.failures
            if not any(outage.excuses(failure) for outage in self.outages)
        ]
        outages = [(o.host.name, o.began, o.noticed, o.ended) for o in self.outages]
        assert not lost, f"{len(lost)} requests lost: {lost[:3]}, without power were {outages}"

    async def play(self, row: str) -> None:
        """Make one mistake of the kind *row*, and judge."""
        answered = self.client.answered
        await ROWS[row](self)
        await eventually(lambda: self.client.answered > answered, within=TIMEOUT)
        self.judge()

    async def finish(self) -> None:
        """Remove all that was made; then nothing of it may be left on any host."""
        await self.remove_services()
        await self._ask_manager("service", "rm", GOOD)
        for host in self.swarm.hosts:
            await eventually(partial(_containers, host), until=_nothing, within=TIMEOUT)
        self.judge()
        for host in reversed(self.swarm.hosts):
            await host.run("swarmlet", "leave", "--force")
            left = await eventually(partial(left_on, host), until=_nothing, within=TIMEOUT)
            assert not left


# The rows: each makes a mistake of one kind.


async def wrong_specs(days: BadDays) -> None:
    """Services that cannot work, made by users who believe that they can."""
    where = days.swarm.first.folder / "home" / "profile.json"
    where.write_text(days.rng.choice(PROFILES))
    options = days.rng.sample([*WRONG, ("--security-opt", f"seccomp={where}")], 2)
    await days.create(*(word for option in options for word in option))


async def taken_ports(days: BadDays) -> None:
    """A port that a program of the host has stays that program's."""
    host, port = days.host(), 9000 + days.rng.randrange(900)
    page = f"the own page of {host.name}"
    serve = f"mkdir -p /run/page; echo {page} > /run/page/index.html; exec busybox httpd -f -p"
    program = await host.popen("sh", "-c", f"{serve} {port} -h /run/page")
    try:
        await eventually(lambda: days.swarm.ask(host, port), until=lambda said: said == page)
        mode = days.rng.choice(["ingress", "host"])
        publish = f"published={port},target=80,mode={mode}"
        await days.create("--publish", publish, "--mode", "global")
        for _ in range(10):
            assert await days.swarm.ask(host, port) == page
            await trio.sleep(0.2)
    finally:
        await program.kill()
        await host.run("rm", "-r", "/run/page")


async def ending_containers(days: BadDays) -> None:
    """A container ends at any moment of what somebody does to it, and can be removed."""
    host, name = days.host(), days.name()
    await _have_image(host)
    life = f"{days.rng.random():.2f}"
    made = await host.run("swarmlet", "run", "-d", "--name", name, "busybox", "sleep", life)
    async with trio.open_nursery() as inside:
        async with trio.open_nursery() as outside:
            for words in days.rng.sample(DEEDS, 4):
                command = ["swarmlet", *(word.format(name=name) for word in words)]
                nursery = inside if words[0] in ("audit", "exec") else outside
                nursery.start_soon(partial(host.run, *command, check=False))
        if inside.child_tasks:  # their processes are paused with the container, and wait for it
            await host.run("swarmlet", "unpause", made.stdout.strip(), check=False)
    ids = await host.run("swarmlet", "ps", "-aq", "--filter", f"name={name}")
    await host.run("swarmlet", "rm", "-f", *ids.stdout.split(), within=REMOVED_WITHIN)


async def looking(days: BadDays) -> None:
    """Tools that only look, pointed at the good service's tasks: these do not notice."""
    host = days.host()
    found = await host.run("swarmlet", "ps", "-q", "--filter", f"name={GOOD}")
    for container in found.stdout.split():
        words = days.rng.choice(LOOKS)
        await host.run("sh", "-c", f"swarmlet {words.format(name=container)}", check=False)


async def failed_updates(days: BadDays) -> None:
    """A service is updated to something that cannot start, and goes back."""
    made = await days.create("--replicas", "3", "--update-failure-action", "rollback")
    assert not made.code, made
    name = days._services[-1]
    await days.swarm.wait_running(name, 3, within=TIMEOUT)
    command = ["service", "update", "--args", "/no/such/program", name]
    await days.swarm.first.run("swarmlet", *command, check=False, within=TIMEOUT)
    await days.swarm.wait_running(name, 3, within=TIMEOUT)


async def power_cut(days: BadDays) -> None:
    """One host loses its power and gets it back: the only fault that may cost requests."""
    host = days.rng.choice(days.swarm.hosts[1:])
    outage = Outage(host, time.monotonic())
    days.outages.append(outage)
    await host.kill()
    # A machine boots for longer than this takes. Back at once it would seem never to have been off.
    others = [other for other in days.swarm.hosts if other is not host]
    await eventually(
        days.swarm.nodes, until=lambda nodes: nodes[host.name]["Status"]["State"] == "down"
    )
    await eventually(
        partial(failures_of_a_round, days.client.dialer, others, GOOD_PORT), until=_nothing
    )
    outage.noticed = time.monotonic()
    await host.boot()
    await host.start_daemon()
    await host.wait_ready()
    await days.swarm.wait_running(GOOD, len(days.swarm.hosts), within=TIMEOUT)
    await days.swarm.ask_until(host, {GOOD}, GOOD_PORT)
    outage.ended = time.monotonic()


ROWS: Final[dict[str, Callable[[BadDays], Awaitable[None]]]] = {
    "specs": wrong_specs,
    "ports": taken_ports,
    "ends": ending_containers,
    "looks": looking,
    "updates": failed_updates,
    "power": power_cut,
}

#: Options of services that contradict themselves, the host or the kernel.
WRONG: Final = [
    ("--mount", "type=bind,source=/no/such/folder,target=/data"),
    ("--mount", "type=volume,source=v,target=/d,volume-opt=type=nfs,volume-opt=device=:/x"),
    ("--mount", "type=volume,source=w,target=/w,volume-driver=nobody"),
    ("--mount", "type=tmpfs,target=/t,tmpfs-size=1"),
    ("--limit-memory", "6m", "--reserve-memory", "6m"),
    ("--limit-cpu", "0.001"),
    ("--reserve-cpu", "900"),
    ("--user", "nobody-knows-him"),
    ("--workdir", "/proc/1/root/../../nowhere"),
    ("--hostname", "a" * 64),
    ("--env", "A=" + "x" * 100_000),
    ("--health-cmd", "exit 1", "--health-interval", "1s", "--health-retries", "1"),
    ("--publish", "7947:80"),
    ("--publish", "22:22"),
    ("--dns", "0.0.0.0"),
    ("--host", "odd:999.1.1.1"),
    ("--constraint", "node.labels.moon==full"),
    ("--sysctl", "net.ipv4.ip_forward=maybe"),
    ("--sysctl", "kernel.panic=1"),
    ("--ulimit", "nofile=1:1"),
    ("--cap-add", "CAP_EVERYTHING"),
    ("--log-driver", "json-file", "--log-opt", "max-size=nothing"),
    ("--stop-signal", "SIGNOTHING"),
]

#: Seccomp profiles as people write them, each wrong in its own way.
PROFILES: Final = [
    "[]",
    "null",
    "{",
    "",
    json.dumps({"defaultAction": "SCMP_ACT_ERRNO"}),
    json.dumps({"defaultAction": "SCMP_ACT_NO"}),
    json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": "chmod"}),
    json.dumps({"defaultAction": 1, "syscalls": [{"names": ["chmod"], "action": 2}]}),
    json.dumps(
        {
            "defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": ["chmod"], "action": "SCMP_ACT_ERRNO", "errnoRet": "1"}],
        }
    ),
]

#: What somebody may do to a container by hand while it ends.
DEEDS: Final = [
    ("pause", "{name}"),
    ("unpause", "{name}"),
    ("commit", "{name}", "{name}-image"),
    ("export", "-o", "/dev/null", "{name}"),
    ("cp", "{name}:/etc/passwd", "/dev/null"),
    ("update", "--memory", "64m", "{name}"),
    ("audit", "{name}"),
    ("rename", "{name}", "{name}-renamed"),
    ("restart", "-t", "0", "{name}"),
    ("exec", "{name}", "true"),
    ("stop", "-t", "0", "{name}"),
]

LOOKS: Final = [
    "audit {name}",
    "export {name} > /dev/null",
    "diff {name}",
    "inspect {name}",
    "logs --tail 5 {name}",
    "top {name}",
    "commit {name} looked-at",
]


def _nothing(found: Collection[object]) -> bool:
    return not found


async def _containers(host: Host) -> list[str]:
    return (await host.run("swarmlet", "ps", "-aq")).stdout.split()


async def left_on(host: Host) -> list[str]:
    """What a host without a swarm has that it did not have when it booted, but for its daemon."""
    return [line for line in await residue(host) if not _is_daemons_own(line, host)]


def _is_daemons_own(line: str, host: Host) -> bool:
    own = ("swarmlet daemon", "swarmlet-zygote", str(host.run_dir), host.cgroup_parent)
    return any(word in line for word in own)


async def _have_image(host: Host) -> None:
    # By its name: a task's image may be here by its digest alone.
    found = await host.run("swarmlet", "image", "inspect", "busybox", check=False)
    if found.code:
        tar = host.folder.parent / "busybox.tar"
        await host.run("swarmlet", "image", "import", str(tar), "busybox")


@asynccontextmanager
async def bad_days(hosts: int, *, seed: int) -> AsyncIterator[BadDays]:
    """A swarm of *hosts*, the good service on each, and its client at work. Judged at the end."""
    managers = 3 if hosts >= 3 else 1
    async with swarm(managers, hosts - managers) as s:
        serve = ("sh", "-c", f"echo {GOOD} > /tmp/index.html; exec httpd -f -p 80 -h /tmp")
        publish = ("--mode", "global", "--publish", f"{GOOD_PORT}:80")
        await s.create(GOOD, *publish, *HEALTH, command=serve)
        for host in s.hosts:
            await s.ask_until(host, {GOOD}, GOOD_PORT)
        client = Client(s.lab.dialer(), s.hosts, GOOD_PORT)
        days = BadDays(s, client, seed)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.run)
                yield days
                nursery.cancel_scope.cancel()
            await days.finish()
        finally:
            client.dialer.close()
