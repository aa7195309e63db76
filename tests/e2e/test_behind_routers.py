"""Nodes that can only dial out: two, each behind a router of its own, with one address there."""

from __future__ import annotations

import re
import shutil
from functools import partial
from typing import Any

import pytest
import trio

from overlay.modules import has_module
from overlay.tunnel import MISSING
from swarmlet.daemon.node import ADDRESS_LOOK
from tests.e2e.cluster import Swarm
from tests.lab import Host, Lab, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (has_module("wireguard") or shutil.which("wireguard-go")), reason=MISSING
    ),
]

MODEM = """
ip link add wwan0 up type veth peer name modem
ip link set dev modem up
ip address add 192.168.8.100/24 dev wwan0
ip route replace default via 192.168.8.1
"""
#: Asks each task of a service by its own address.
ASK_ALL = """
for address in $(nslookup tasks.web | sed -n 's/^Address: *\\(10[0-9.]*\\)$/\\1/p'); do
  timeout 2 wget -q -O - http://$address/
done
"""


@pytest.mark.costly
async def test_nodes_behind_routers_take_part_in_everything() -> None:
    async with Lab(4, behind=2) as lab:
        s, (h1, h2, h3, h4) = Swarm(lab), lab.hosts
        assert h3.address == h4.address
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        for host in (h2, h3):
            await s.join(host, "worker")
        at_one = "--listen-addr", f"{h4.address}:7947", "--token", await s.token("worker")
        await h4.run("swarmlet", "join", *at_one, f"{h1.address}:7947")
        await s.load_busybox()
        await _wait_met(s, lab.hosts)
        await _see_leadership_come_back(s, h1, [h3, h4])
        for name, options in {"plain": (), "vault": ("--opt", "encrypted")}.items():
            await h1.run("swarmlet", "network", "create", "-d", "overlay", *options, name)
            published = ("--publish", "8080:80") if name == "plain" else ()
            await s.create("web", "--mode", "global", "--network", name, *published)
            tasks = await s.wait_running("web", 4)  # the image came from h1
            names = {task["ID"][:12] for task in tasks}
            for task in tasks:
                await _wait_all_answer(h1, task, names)
            if published:
                for host in (h1, h2):  # clients of the internet, with tasks behind routers
                    await s.ask_until(host, names)
            logs = await h1.run("swarmlet", "service", "logs", "web")
            assert logs.code == 0
            await h1.run("swarmlet", "service", "rm", "web")

        # The provider gives one router another address, the host behind the other one loses its
        # power; then a node in between is lost.
        await lab.sites[0].dial_in(f"10.77.{lab.number}.150")
        await h4.reboot()
        await h4.start_daemon()
        await h4.wait_ready()
        await s.create("web", "--mode", "global", "--network", "plain")
        tasks = await s.wait_running("web", 4)
        names = {task["ID"][:12] for task in tasks}
        for task in tasks:
            await _wait_all_answer(h1, task, names)
        await h2.kill()
        left = [task for task in tasks if task["NodeID"] != (await s.nodes())["h2"]["ID"]]
        for task in left:
            await _wait_all_answer(h1, task, {task["ID"][:12] for task in left})

        # The last one leaves: nothing of the NAT tunnel stays.
        for host in (h3, h4):
            await host.run("swarmlet", "leave")
            assert "swl-detour" not in (await host.run("ip", "link")).stdout
            await h1.run("swarmlet", "node", "rm", "--force", host.name)
        await eventually(
            lambda: h1.run("ip", "link"), until=lambda done: "swl-detour" not in done.stdout
        )


async def _see_leadership_come_back(s: Swarm, reached: Host, hidden: list[Host]) -> None:
    """From a manager behind a router, under which no host could join."""
    names = [host.name for host in hidden]
    listing = ("swarmlet", "node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}")

    async def wait_listed(on: Host, pattern: str) -> None:
        await eventually(
            lambda: on.run(*listing, check=False),
            until=lambda done: bool(re.search(pattern, done.stdout)),
            within=90,
        )

    await reached.run("swarmlet", "node", "promote", *names)
    await eventually(s.voters, until=lambda count: count == 3)
    await reached.stop_daemon()
    await wait_listed(hidden[0], f"({'|'.join(names)}) Leader")
    await reached.start_daemon()
    await wait_listed(reached, f"{reached.name} Leader")
    for name in names:
        await reached.run("swarmlet", "node", "demote", name)
    await eventually(s.voters, until=lambda count: count == 1)


async def _wait_met(s: Swarm, hosts: list[Host]) -> None:
    """Until gossip of each host has heard all others."""
    for host in hosts:
        await eventually(
            partial(host.run, "swarmlet", "members"),
            until=lambda done: done.stdout.count(" alive ") == len(hosts),
            within=60,
        )


async def _wait_all_answer(manager: Host, task: dict[str, Any], names: set[str]) -> None:
    """By exec, which goes to the task's node, and from there to each of the tasks."""

    container = f"web.{task['NodeID']}.{task['ID']}"

    async def ask() -> set[str]:
        done = await manager.run("swarmlet", "exec", container, "sh", "-c", ASK_ALL, check=False)
        return set(done.stdout.split())

    await eventually(ask, until=lambda found: found == names, within=90)


async def test_a_manager_stays_where_its_workers_reach_it_when_its_way_out_changes() -> None:
    async with Lab(2, behind=1) as lab:
        s, (h1, h2) = Swarm(lab), lab.hosts
        detecting = h1.daemon_argv()
        del detecting[detecting.index("--listen") : detecting.index("--advertise") + 2]
        await h1.start_daemon(command=detecting)
        await h2.start_daemon()
        for host in lab.hosts:
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.join(h2, "worker")
        await _wait_met(s, lab.hosts)
        await h1.run("sh", "-ec", MODEM)
        await trio.sleep(3 * ADDRESS_LOOK)
        assert "own address changed" not in h1.log.read_text()
        await h2.run("swarmlet", "leave")  # then nothing tells that the LAN matters
        await eventually(h1.log.read_text, until=lambda said: "now=192.168.8.100" in said)
