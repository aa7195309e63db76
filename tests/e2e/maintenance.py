"""Upkeep: operators change a swarm while its hosts and links fail.

A round has a few chores and a few faults, chosen by a seed, which overlap. A command that fails is
typed again, as an operator would. When the faults are over, the swarm must become what was asked
for by itself: every node, role, task, secret and network.
"""

from __future__ import annotations

import json
import random
import signal
import time
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from swarmlet.manager.membership import voters_wanted
from tests.e2e.cluster import swarm
from tests.lab import Host, eventually
from tests.lab.host import PORT

TIMEOUT = 120.0
#: Seconds within which the chores and faults of a round begin, and for which a fault may last.
SPREAD, LASTS = 1.5, (0.0, 1.0, 3.0, 8.0, 15.0)
SERVE = "httpd", "-f", "-p", "80", "-h", "/run/secrets"
#: So that the daemons follow their hosts' addresses.
DAEMON = "--listen", f"0.0.0.0:{PORT}", "--advertise", "eth0"
SLEEP = "sleep", "100000"


class Upkeep:
    """A swarm with the service `web`, its client `desk` on each node, and what was asked of it."""

    def __init__(self, s, seed):
        self.swarm, self.hosts = s, s.hosts
        self.rng = random.Random(seed)
        self.managers = {host.name for host in s.hosts[:3]}
        self.drained = set()
        self.word, self.replicas, self.network = "word0", 3, "net0"
        self.guests = set()  # hosts with a container that was run by hand on an overlay
        self.unlock_keys = []
        self.scenario = []
        self.moves_tasks = False  # whether this round has a reason to
        self._round = 0
        self._asker = random.Random(seed)  # apart, since it is drawn from at each try

    @property
    def page(self):
        return f"src={self.word},target=index.html"

    def name(self, kind):
        return f"{kind}{self._round}"

    def manager(self):
        return self._asker.choice([host for host in self.hosts if host.name in self.managers])

    async def type(self, *words, on=None, done_if=(), stdin=""):
        """Until it succeeds, or its refusal shows that an earlier try has. Returns its output."""

        async def once():
            host = on or self.manager()
            said = await host.run("swarmlet", *words, stdin=stdin, check=False, within=TIMEOUT)
            self.note(f"{host.name}$ {' '.join(words)[:90]}: {said.code} {said.stderr.strip()}")
            return said

        def is_done(said):
            return not said.code or any(text in said.stderr for text in done_if)

        return (await eventually(once, until=is_done, within=TIMEOUT, every=1)).stdout.strip()

    def note(self, text):
        self.scenario.append(f"{time.strftime('%T')} {text}")

    async def update(self, service, *options):
        self.moves_tasks = True
        await self.type("service", "update", "--detach", *options, service, done_if=["given twice"])

    def draw(self, faults):
        """Return the chores of a round, and some of *faults*."""
        chores = self.rng.sample(list(CHORES), self.rng.randint(1, 3))
        return chores, self.rng.choices(list(faults), k=self.rng.choice([1, 1, 2, 2, 3]))

    async def play(self, chores, faults):
        """Do the *chores* beside the *faults*, and wait until all is as was asked."""
        self._round += 1
        self.scenario.clear()

        async def later(seconds, work):
            await trio.sleep(seconds)
            await work()

        async def suffer(fault, host, seconds):
            self.note(f"{fault} of {host.name}")
            async with FAULTS[fault](self, host):
                await trio.sleep(seconds)
            self.note(f"{fault} of {host.name} is over")

        victims = self.rng.sample(self.hosts, len(faults))
        works = [partial(CHORES[name], self, random.Random(self.rng.random())) for name in chores]
        for fault, host in zip(faults, victims, strict=True):
            works.append(partial(suffer, fault, host, self.rng.choice(LASTS)))
        before, self.moves_tasks = self._lives(), not set(faults) <= KEEP_TASKS
        async with trio.open_nursery() as porter:
            porter.start_soon(self._unlock_forever)
            porter.start_soon(self._resume_forever)
            async with trio.open_nursery() as nursery:
                for work in works:
                    nursery.start_soon(later, self.rng.uniform(0, SPREAD), work)
            self.note("all is typed")
            await eventually(self._judge, within=TIMEOUT, every=0.5)
            porter.cancel_scope.cancel()
        for host in self.hosts:
            _, found, rest = host.log.read_text(errors="replace").partition("Traceback")
            assert not found, f"{host.name}: {found}{rest[:5000]}"
        assert not any("Traceback" in line for line in self.scenario)
        assert self.moves_tasks or self._lives() == before, "containers were ended without need"

    def _lives(self):
        return {host.name: sorted(host.main_pids()) for host in self.hosts}

    async def _resume_forever(self):
        """An update pauses when hosts go down under it. For another reason it must not."""
        while True:
            await trio.sleep(3)
            with suppress(AssertionError, OSError):
                for service in await _get(self.manager(), "/services"):
                    if "went down" in (service.get("UpdateStatus") or {}).get("Message", ""):
                        await self.update(service["ID"])

    async def _unlock_forever(self):
        while True:
            await trio.sleep(1)
            for host in self.hosts if self.unlock_keys else ():
                with suppress(AssertionError, OSError):  # it is off
                    if (await _get(host, "/info"))["Swarm"]["LocalNodeState"] == "locked":
                        for key in self.unlock_keys[-3:]:
                            await host.run("swarmlet", "unlock", stdin=key, check=False)

    async def _judge(self):
        try:
            await self._judge_nodes()
            await self._judge_tasks()
            await self._judge_traffic()
        except (AssertionError, OSError) as exc:
            self.note(f"not yet: {str(exc)[:600]}")
            raise
        return True

    async def _judge_nodes(self):
        boss = self.manager()
        rows = await _get(boss, "/nodes")
        nodes = {node["Description"]["Hostname"]: node for node in rows}
        assert len(rows) == len(nodes) == len(self.hosts), rows
        for host in self.hosts:
            node, is_manager = nodes[host.name], host.name in self.managers
            assert node["Status"]["State"] == "ready", (host.name, node["Status"])
            reach = (node.get("ManagerStatus") or {}).get("Reachability")
            assert reach == ("reachable" if is_manager else None), (host.name, reach)
            own = (await _get(host, "/info"))["Swarm"]
            found = own["LocalNodeState"], own["Error"], own["ControlAvailable"]
            assert found == ("active", "", is_manager), (host.name, found)
        raft = await _get(boss, "/swarmlet/raft")
        assert raft["Voters"] == voters_wanted(len(self.managers)), raft
        assert not raft["LogKeyChanging"], raft
        assert not (await _get(boss, "/swarm"))["RootRotationInProgress"], "the root still rotates"

    async def _judge_tasks(self):
        boss = self.manager()
        for service in await _get(boss, "/services"):
            update = service.get("UpdateStatus") or {"State": "completed"}
            assert update["State"] == "completed", (service["Spec"]["Name"], update)
        active = [host.name for host in self.hosts if host.name not in self.drained]
        webs, desks = [await self.swarm.hosts_of(name, on=boss) for name in ("web", "desk")]
        assert len(webs) == self.replicas, f"{self.replicas} tasks of web are wanted: {webs}"
        assert not self.drained & {*webs}, f"web runs on a drained node: {webs}"
        assert desks == active, f"desk runs on {desks}"
        found = Counter({host.name: len(host.main_pids()) for host in self.hosts})
        assert found == Counter([*webs, *desks, *self.guests]), (found, webs, self.guests)

    async def _judge_traffic(self):
        asks = f"for n in $(seq {self.replicas}); do timeout 3 wget -qO- web; echo; done"
        for host in self.hosts:
            for _ in range(self.replicas):
                said = await self.swarm.ask(host, within=3)
                assert said == self.word, f"{host.name} answers {said}, not {self.word}"
            for container in await _get(host, "/containers/json"):
                if (name := container["Names"][0]).startswith(("/desk", "/guest")):
                    said = await host.run("swarmlet", "exec", container["Id"], "sh", "-c", asks)
                    assert said.stdout.split() == [self.word] * self.replicas, (
                        name,
                        host.name,
                        said,
                    )
        await self.manager().run("swarmlet", "net", "check")


async def _get(host, target):
    answer = await host.api("GET", target, within=10)
    assert answer.status == 200, (host.name, target, answer.body)
    return json.loads(answer.body)


# Chores. Each is at most once in a round.


async def change_a_node(u, rng):
    """One chore, since these would contradict each other on one node."""
    host = rng.choice([host for host in u.hosts if {host.name} != u.managers])
    change = rng.choice([_change_role, _change_role, _drain, _join_again, _host_guest])
    u.moves_tasks |= change is not _change_role
    await change(u, host)


async def _change_role(u, host):
    await u.type("node", "demote" if host.name in u.managers else "promote", host.name)
    u.managers ^= {host.name}


async def _drain(u, host):
    name = next(iter(u.drained), host.name)
    await u.type("node", "update", "--availability", "active" if u.drained else "drain", name)
    u.drained ^= {name}


async def _join_again(u, host):
    role = "manager" if host.name in u.managers else "worker"
    if host.name in u.guests:
        await _host_guest(u, host)
    if role == "manager":
        await _change_role(u, host)
    await u.type("leave", on=host, done_if=["not part of a swarm"])
    await u.type("node", "rm", host.name, done_if=["not found"])
    u.drained.discard(host.name)

    async def join():
        token, at = await u.type("token", role, "-q"), f"{u.manager().address}:{PORT}"
        said = await host.run("swarmlet", "join", "--token", token, at, check=False)
        u.note(f"{host.name}$ join {at} as {role}: {said.code} {said.stderr.strip()}")
        return not said.code or "already part of" in said.stderr

    await eventually(join, within=TIMEOUT, every=1)
    if role == "manager":
        u.managers.add(host.name)


async def _host_guest(u, host):
    if host.name in u.guests:
        await u.type("rm", "-f", "guest", on=host)
    else:
        await u.type("image", "import", str(u.swarm.lab.folder / "busybox.tar"), "guest", on=host)
        options = "--name", "guest", "--network", "lobby", "--restart", "always"
        await u.type("create", *options, "guest", *SLEEP, on=host, done_if=["already in use"])
        await u.type("start", "guest", on=host)
    u.guests ^= {host.name}


async def new_secret(u, rng):
    old, u.word = u.word, u.name("word")
    await u.type("secret", "create", u.word, "-", stdin=u.word, done_if=["already exists"])
    order = "--update-order", rng.choice(["start-first", "stop-first"])
    await u.update("web", *order, "--secret-rm", old, "--secret-add", u.page)
    await u.type("secret", "rm", old, done_if=["not found"])


async def new_network(u, rng):
    old, u.network = u.network, u.name("net")
    options = rng.choice([(), ("--opt", "encrypted"), ("--ipv6",)])
    await u.type("network", "create", "-d", "overlay", *options, u.network, done_if=["exists"])
    for service in ("web", "desk"):
        await u.update(service, "--network-rm", old, "--network-add", u.network)
    await u.type("network", "rm", old, done_if=[f"{old} not found\n"])


async def new_image(u, rng):
    """One node has it, and the others fetch it from there."""
    tar, name = str(u.swarm.lab.folder / "busybox.tar"), u.name("localhost/image")
    await u.type("image", "import", "-c", f"ENV N={name}", tar, name, on=rng.choice(u.hosts))
    await u.update("web", "--no-resolve-image", "--image", name)


async def scale(u, rng):
    u.replicas = rng.randint(1, 5)
    await u.update("web", "--replicas", str(u.replicas))


async def new_root(u, rng):
    await u.type("ca", "--rotate", "--detach")


async def new_keys(u, rng):
    await u.type("update", rng.choice(["--rotate-log-key", "--rotate-gossip-key"]))
    await u.type("token", rng.choice(["worker", "manager"]), "--rotate", "-q")


async def autolock(u, rng):
    await u.type("update", f"--autolock={rng.choice(['true', 'false'])}")
    if key := await u.type("unlock-key", "-q", done_if=["autolock"]):
        u.unlock_keys.append(key)


CHORES = {
    "node": change_a_node,
    "secret": new_secret,
    "network": new_network,
    "image": new_image,
    "scale": scale,
    "root": new_root,
    "keys": new_keys,
    "autolock": autolock,
}


# Faults. Each lasts for its block.


@asynccontextmanager
async def without_daemon(number, u, host):
    await host.stop_daemon(number)
    yield
    await host.start_daemon(*DAEMON)
    await host.wait_ready()


@asynccontextmanager
async def without_power(switch_off, u, host):
    await switch_off(host)
    yield
    await host.boot()
    await host.start_daemon(*DAEMON)
    await host.wait_ready()


@asynccontextmanager
async def frozen(u, host):
    host.pause()
    yield
    host.resume()


@asynccontextmanager
async def without_cable(u, host):
    await host.cut()
    yield
    await host.heal()


@asynccontextmanager
async def without_switch(u, _):
    for host in u.hosts:
        with suppress(OSError):  # it is off
            await host.cut()
    yield
    for host in u.hosts:
        with suppress(OSError):
            await host.heal()


@asynccontextmanager
async def without_rules(u, host):
    await host.run("nft", "flush", "ruleset")
    yield


@asynccontextmanager
async def moved(u, host):
    lan, _, number = host.address.rpartition(".")
    await host.renumber(f"{lan}.{(int(number) + 10) % 200}")
    yield


@asynccontextmanager
async def parted(u, host):
    await u.swarm.lab.partition([host], [other for other in u.hosts if other is not host])
    yield
    await u.swarm.lab.mend()


@asynccontextmanager
async def deaf(u, host):
    for other in u.hosts:
        if other is not host:
            await u.swarm.lab.cut_one_way(other, host)
    yield
    await u.swarm.lab.mend()


@asynccontextmanager
async def lossy(u, host):
    await u.swarm.lab.lose(30, host)
    yield
    await u.swarm.lab.mend()


FAULTS = {
    "restart": partial(without_daemon, signal.SIGTERM),
    "crash": partial(without_daemon, signal.SIGKILL),
    "power": partial(without_power, Host.kill),
    "reboot": partial(without_power, Host.shut_down),
    "freeze": frozen,
    "cable": without_cable,
    "partition": parted,
    "deafness": deaf,
    "loss": lossy,
    "move": moved,
    "switch": without_switch,
    "firewall": without_rules,
}
#: Those for which no container may end.
KEEP_TASKS = {"restart", "crash", "freeze", "switch", "firewall"}


@asynccontextmanager
async def upkeep(hosts, *, seed):
    """A swarm of *hosts*, of which three are managers at first."""
    async with swarm(3, hosts - 3, options=DAEMON) as s:
        u = Upkeep(s, seed)
        await u.type("secret", "create", u.word, "-", stdin=u.word)
        for network in (u.network, "lobby"):
            await u.type("network", "create", "-d", "overlay", "--attachable", network)
        both = "--network", u.network, "--update-monitor", "0.5s", "--update-parallelism", "2"
        web = "--replicas", str(u.replicas), "--publish", "8080:80", "--network", "lobby"
        await s.create("web", *both, *web, "--secret", u.page, command=SERVE)
        await s.create("desk", *both, "--mode", "global", command=SLEEP)
        try:
            yield u
        except BaseException:
            print("\n".join(u.scenario))
            raise
