"""Random changes of one host's bridges and containers.

After each, everybody reaches what it should and nothing else, and a look at the whole kernel finds
nothing to mend.
"""

from __future__ import annotations

import json
import random
from dataclasses import dataclass

import pytest
import trio

from tests.engine.box import box
from tests.seeds import IS_LONG, fresh

pytestmark = pytest.mark.level5

STEPS = 150 if IS_LONG else 20
#: Of networks, and of containers.
MOST = 4
OPTION = "--opt=com.docker.network."
#: What a network may be, with its chance.
KINDS = {
    "--ipv6": 0.4,
    "--internal": 0.2,
    OPTION + "bridge.name=br-{}": 0.4,
    (APART := OPTION + "bridge.enable_icc=false"): 0.1,
    OPTION + "driver.mtu=1300": 0.2,
}


@dataclass
class Container:
    networks: set[str]
    port: int  # 0: none is published
    runs: bool = True


class Scenario:
    """Each change returns False if it is not possible now."""

    def __init__(self, b, rng):
        self.b, self.rng = b, rng
        self.networks = {"bridge": []}  # with their flags
        self.containers = {}

    async def docker(self, *words):
        print("docker", *words)
        await self.b.docker(*words)
        return True

    def one_of(self, names):
        return self.rng.choice(sorted(names)) if names else None

    async def make_network(self, step):
        if len(self.networks) > MOST:
            return False
        flags = [flag.format(step) for flag, chance in KINDS.items() if self.rng.random() < chance]
        self.networks[f"n{step}"] = flags
        return await self.docker("network", "create", *flags, f"n{step}")

    async def remove_network(self, _):
        used = {"bridge"}.union(*(one.networks for one in self.containers.values()))
        if not (network := self.one_of(self.networks.keys() - used)):
            return False
        del self.networks[network]
        return await self.docker("network", "rm", network)

    async def run(self, step):
        if len(self.containers) >= MOST:
            return False
        name, network = f"c{step}", self.one_of(self.networks)
        port = self.rng.choice((0, 8000 + step))
        self.containers[name] = Container({network}, port)
        flags = [f"--name={name}", f"--hostname={name}", f"--network={network}"]
        flags += [f"--publish={port}:80"] if port else []
        flags += ["--cap-add=NET_ADMIN"] if self.rng.random() < 0.25 else []
        serve = "busybox", "httpd", "-f", "-h", "/etc"
        return await self.docker("run", "-d", "--stop-signal=KILL", *flags, *serve)

    async def connect_or_disconnect(self, _):
        if not (name := self.one_of(self.containers)):
            return False
        network, own = self.one_of(self.networks), self.containers[name].networks
        own ^= {network}
        verb = "connect" if network in own else "disconnect"
        return await self.docker("network", verb, network, name)

    async def start_or_end(self, _):
        if not (name := self.one_of(self.containers)):
            return False
        verb = self.rng.choice(("stop", "start", "restart", "rm"))
        self.containers[name].runs = "start" in verb
        if verb == "rm":
            del self.containers[name]
        return await self.docker(verb, *(["-f"] if verb == "rm" else []), name)

    async def disturb(self, step):
        if self.rng.random() < 0.5:
            print("the daemon restarts")
            await self.b.restart_daemon()
        else:
            print("another program changes its rules")
            await self.b.host.run("nft", f"add table inet other; add chain inet other c{step}")
        return True

    async def check(self):
        await self.b.swarmlet("net", "check")
        if running := [name for name, one in self.containers.items() if one.runs]:
            shown = json.loads(await self.b.out("inspect", *running))
            places = {one["Name"][1:]: one["NetworkSettings"]["Networks"] for one in shown}
            async with trio.open_nursery() as nursery:
                for name in running:
                    nursery.start_soon(self.check_container, name, places)

    async def check_container(self, name, places):
        own = self.containers[name]
        goes_out = any("--internal" not in self.networks[network] for network in own.networks)
        wanted = {self.b.lab.client_address: goes_out}
        for other in places.keys() - {name}:
            for network, place in places[other].items():
                meet = network in own.networks and APART not in self.networks[network]
                if meet or own.networks.isdisjoint(places[other]):
                    addresses = filter(None, (place["IPAddress"], place["GlobalIPv6Address"]))
                    wanted |= dict.fromkeys(addresses, meet)
        pings = (
            f"(ping -c1 -W{30 if meet else 1} {to} >/dev/null 2>&1 && echo {to}) &"
            for to, meet in wanted.items()
        )
        reached = await self.b.out("exec", name, "sh", "-c", f"{' '.join(pings)} wait")
        assert set(reached.split()) == {to for to, meet in wanted.items() if meet}, name
        if own.port and goes_out:
            host, curl = self.b.host, ("curl", "-sS", "--retry-all-errors", "--retry", "5")
            for run, at in (self.b.lab.client, host.address), (host.run, "localhost"):
                assert (await run(*curl, f"{at}:{own.port}/hostname")).stdout == f"{name}\n"


@pytest.mark.parametrize("seed", fresh("bridges of one host"))
async def test_after_each_change_everybody_reaches_what_it_should(seed):
    async with box() as b:
        scenario = Scenario(b, random.Random(seed))
        weights = {
            scenario.make_network: 3,
            scenario.remove_network: 1,
            scenario.run: 3,
            scenario.connect_or_disconnect: 4,
            scenario.start_or_end: 3,
            scenario.disturb: 1,
        }
        for step in range(STEPS):
            while not await scenario.rng.choices(list(weights), list(weights.values()))[0](step):
                pass
            await scenario.check()
        assert "network healed" not in b.host.log.read_text()


async def test_a_named_link_of_ours_is_not_taken_for_a_card_that_did_not_forward():
    async with box() as b:
        name = "--opt=com.docker.network.bridge.name=br-cell"
        await b.docker("network", "create", "--internal", name, "cell")
        await b.docker("network", "create", "--ipv6", "shop")
        for network in ("cell", "shop"):
            await b.docker("run", "-d", f"--network={network}", "busybox", "sleep", "999")
        await b.swarmlet("net", "check")
        assert "network healed" not in b.host.log.read_text()
