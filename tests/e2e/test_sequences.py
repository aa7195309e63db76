"""Whatever users do to networks, and in whatever order: who should meet does, nobody else.

Five daemons get random commands (netmodel.py) while they are stopped, killed, rebooted and given
other addresses. After each few the swarm must settle at what the model says (netprobes.py), and
at the end nothing may be left. tests/overlay/test_sequences.py does so without daemons, for more
steps a second. `scripts/test --long` goes on for longer; SWARMLET_SEED replays the steps.
"""

from __future__ import annotations

import json
import random
import signal
import socket
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from overlay import dns
from overlay.naming import overlay_namespace
from overlay.netns import run_in_netns
from swarmlet.network.encryption import can_encrypt
from tests.e2e.chaos import left_on
from tests.e2e.cluster import Swarm, a_few_at_once, swarm
from tests.e2e.netmodel import (
    BRIDGE,
    HOSTS,
    IMAGE,
    MANAGERS,
    Member,
    Step,
    World,
    ipv6_of,
    misplaced,
)
from tests.e2e.netprobes import Ears, Scene, faults_of
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, eventually
from tests.lab.network import CLIENT, address, execute
from tests.seeds import IS_LONG, fresh, run_seed

pytestmark = pytest.mark.level5

SEQUENCES, ROUNDS = (3, 15) if IS_LONG else (1, 1)
#: Changes between two looks.
STEPS = 8
SETTLES_WITHIN = 120.0
TASK = "com.docker.swarm.task.id"
#: The folder in which wireguard-go has its sockets is that program's.
OF_WIREGUARD = {"file /run/wireguard"}
GIVE_IPV6 = """
for each in all {link}; do echo 0 > /proc/sys/net/ipv6/conf/$each/disable_ipv6; done
ip -6 address replace {address}/64 dev {link} nodad
"""
ANY_ADDRESS = ("--listen", "0.0.0.0:7947", "--advertise", "eth0")


class Scenario:
    def __init__(self, s: Swarm, seed: int) -> None:
        self.swarm = s
        self.world = World(random.Random(seed), can_encrypt(), has_time=IS_LONG)
        self._hosts = {host.name: host for host in s.hosts}
        self._clients = random.Random(seed)
        self._began = trio.current_time()

    def say(self, what: object) -> None:
        print(f"{trio.current_time() - self._began:6.1f} {what}", flush=True)

    async def play(self, steps: Iterable[Step]) -> None:
        for step in steps:
            self.say(step)
            host = self._hosts[step.host]
            match step.event:
                case "stop" | "kill":
                    await host.stop_daemon(
                        signal.SIGKILL if step.event == "kill" else signal.SIGTERM
                    )
                case "reboot":
                    await host.reboot()
                    await _give_ipv6(host)
                case "start":
                    await host.start_daemon(*ANY_ADDRESS)
                    await host.wait_ready()
                case "cut":
                    await host.cut()
                case "heal":
                    await host.heal()
                case "join":
                    join = partial(self.swarm.join, host, "worker")
                    await eventually(join, until=lambda _: True)  # once there is a leader
                case "crash":
                    for row in await _get(host, "/containers/json"):
                        if TASK in row["Labels"]:  # it may have ended by now
                            await host.api("POST", f"/containers/{row['Id']}/kill")
                case "renumber":
                    await host.renumber(address(host.lab, int(step.words[0])))
                    await _give_ipv6(host)
                case _:
                    await self._command(host, step.words)
        await self._settle()

    async def _command(self, host: Host, words: tuple[str, ...]) -> None:
        """A refusal may be for the moment: without a leader, or while tasks are still stopping."""
        client = self._clients.choice(("swarmlet", "docker"))
        if words[0] == "update":
            client = "swarmlet"  # Docker's has no such command
        if (client, *words[:2]) == ("swarmlet", "service", "rm"):
            words += ("--detach",)  # as Docker's: else it waits for tasks on the host that is away

        async def attempt() -> bool:
            done = await host.run(client, *words, check=False, stdin="y\n", within=SETTLES_WITHIN)
            if done.code:
                self.say(f"  {client} was refused: {done.stderr.strip()}")
            return not done.code

        await eventually(attempt, within=SETTLES_WITHIN, every=1.0)

    async def _settle(self) -> None:
        began = trio.current_time()
        last = [""]

        async def look() -> str:
            try:
                last.append("\n".join((await self._faults(ears))[:20]))
            except OSError as exc:
                last.append(repr(exc))
            return last[-1]

        with Ears() as ears:
            await eventually(look, until=lambda faults: not faults, within=SETTLES_WITHIN)
        self.say(f"settled in {trio.current_time() - began:.1f} s, after: {last[-2][:200]!r}")

    async def _faults(self, ears: Ears) -> list[str]:
        s = self.swarm
        nodes = await s.nodes()
        known = {n: row["Status"]["Addr"] for n, row in nodes.items() if _is_ready(row)}
        hosts = {host.name: host.address for host in s.hosts}
        if known != hosts:
            return [f"ready are {known}"]
        listed = await _get(s.first, "/networks")
        overlays = {row["Id"]: row for row in listed if row["Scope"] == "swarm"}
        virtual: dict[tuple[str, str], tuple[str, ...]] = {}
        for service in await _get(s.first, "/services"):
            name = service["Spec"]["Name"]
            if service.get("UpdateStatus", {}).get("State") in ("updating", "rollback_started"):
                return [f"{name}: {service['UpdateStatus']}"]
            for entry in service["Endpoint"].get("VirtualIPs") or ():
                if not (network := overlays[entry["NetworkID"]])["Ingress"]:
                    key = name, network["Name"]
                    both = (*virtual.get(key, ()), entry["Addr"].partition("/")[0])
                    virtual[key] = tuple(sorted(both, key=lambda one: ":" in one))
        places = {m: place for host in s.hosts for m, place in (await _members(host)).items()}
        members = list(places)
        if faults := list(misplaced(self.world, members, virtual)):
            return faults
        for host in s.hosts:
            here = [member for member in members if member.host == host.name]
            if spare := _spare_namespaces(host, here, overlays.values()):
                return [f"{host.name} still has {spare}"]
        client = s.lab.client_address, ipv6_of(f"h{CLIENT}")
        scene = Scene(self.world, members, virtual, places, hosts, s.lab.lan, *client)
        return await trio.to_thread.run_sync(faults_of, scene, ears)


def _is_ready(node: dict[str, Any]) -> bool:
    return bool(node["Status"]["State"] == "ready")


async def _get(host: Host, target: str) -> Any:
    answer = await host.api("GET", target)
    assert answer.status == 200, answer.body
    return json.loads(answer.body)


async def _members(host: Host) -> dict[Member, Path]:
    """What runs on *host*, as that tells a user, each with its network namespace."""
    found = {}
    for row in await _get(host, "/containers/json"):
        labels = row["Labels"]
        # A task without networks is shown on the bridge, which is only its way out.
        no_networks = ("ingress", "none", *([BRIDGE] if TASK in labels else []))
        addresses = {
            name: tuple(filter(None, (on["IPAddress"], on["GlobalIPv6Address"])))
            for name, on in row["NetworkSettings"]["Networks"].items()
            if name not in no_networks
        }
        member = Member(
            id=labels.get(TASK, row["Id"]),
            owner=labels.get("com.docker.swarm.service.name", row["Names"][0].lstrip("/")),
            host=host.name,
            addresses=addresses,
        )
        found[member] = host.outside(host.run_dir / "netns" / member.id)
    return found


def _spare_namespaces(host: Host, here: list[Member], overlays: Iterable[Any]) -> set[str]:
    """Those of containers that are gone, and of networks that nothing on *host* is on."""
    used = {name for member in here for name in member.addresses}
    needed = {member.id for member in here}
    needed |= {overlay_namespace(n["Id"]) for n in overlays if n["Ingress"] or n["Name"] in used}
    has = {path.name for path in host.outside(host.run_dir / "netns").glob("*")}
    return {name for name in has - needed if not name.endswith("@")}


async def _give_ipv6(host: Host) -> None:
    own = ipv6_of(host.name)
    await host.run("sh", "-ec", GIVE_IPV6.format(link="eth0", address=own))
    host.baseline |= {f"address {own} on eth0", "address ::1 on lo"}


def _ask_the_lan_for_names(host: Host) -> None:
    (host.folder / "etc/resolv.conf").write_text(f"nameserver {address(host.lab, CLIENT)}\n")


async def _know_no_names(s: Swarm) -> None:
    """The LAN's name server, which is asked for all that a container's networks do not have."""
    made = run_in_netns(s.lab.lan, partial(socket.socket, socket.AF_INET, socket.SOCK_DGRAM))
    with trio.socket.from_stdlib_socket(made) as sock:
        await sock.bind((s.lab.client_address, 53))
        while True:
            data, asker = await sock.recvfrom(2000)
            query = dns.parse_query_untrusted(data)
            await sock.sendto(dns.refusal(query, dns.Rcode.NXDOMAIN), asker)


@pytest.mark.parametrize("seed", fresh("swarm sequences", SEQUENCES))
@pytest.mark.costly
async def test_all_who_should_meet_do_and_nobody_else(seed: int) -> None:
    print(f"SWARMLET_SEED={run_seed()} {'SWARMLET_LONG=1 ' * IS_LONG}replays these steps")
    sizes = len(MANAGERS), len(HOSTS) - len(MANAGERS)
    five = swarm(*sizes, image=False, options=ANY_ADDRESS, prepare=_ask_the_lan_for_names)
    async with five as s, trio.open_nursery() as nursery:
        nursery.start_soon(_know_no_names, s)
        tar = busybox_rootfs(s.lab.folder / "busybox.tar")

        async def load(host: Host) -> None:
            await host.run("docker", "import", str(tar), IMAGE)
            await _give_ipv6(host)

        await a_few_at_once(load, s.hosts)
        of_client = GIVE_IPV6.format(link="br0", address=ipv6_of(f"h{CLIENT}"))
        await execute(*s.lab.network.enter(), "sh", "-ec", of_client)
        scenario = Scenario(s, seed)
        await scenario.play(scenario.world.opening())
        for _ in range(ROUNDS):
            await scenario.play(scenario.world.round(STEPS))
        await scenario.play(scenario.world.ending())
        for host in reversed(s.hosts):
            await host.run("docker", "swarm", "leave", "--force")
        for host in s.hosts:
            await eventually(partial(left_on, host), until=OF_WIREGUARD.issuperset)
        nursery.cancel_scope.cancel()
