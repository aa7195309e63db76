"""Services on the nodes' own LAN, by macvlan: its other machines reach each task by its address."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import pytest
import yaml

from tests.e2e.cluster import SERVE_NAME, Swarm, swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

CREATE = ("docker", "network", "create")
OF_SWARM = ("-d", "macvlan", "--scope", "swarm")


def on_lan(s: Swarm, last: int) -> str:
    return f"{s.first.address.rpartition('.')[0]}.{last}"


def settings(s: Swarm, ip_range: str, parent: str = "eth0") -> tuple[str, ...]:
    addresses = ("--subnet", f"{on_lan(s, 0)}/24", "--gateway", s.lab.client_address)
    return (*addresses, "--ip-range", ip_range, "-o", f"parent={parent}")


async def ask(s: Swarm, address: str) -> str:
    done = await s.lab.client("curl", "-sg", "--max-time", "1", f"http://{address}/", check=False)
    return done.stdout.strip()


async def inside(host: Host, service: str, script: str) -> str:
    container = (await host.run("docker", "ps", "-q", "-f", f"name={service}")).stdout.split()[0]
    return (await host.run("docker", "exec", container, "sh", "-c", script)).stdout


async def mac_on(host: Host) -> str:
    return (await inside(host, "dns", "cat /sys/class/net/eth0/address")).strip()


async def known_as(s: Swarm, address: str) -> str:
    """The MAC that the client would send to, without asking for it."""
    words = (await s.lab.client("ip", "neighbour", "show", address)).stdout.split()
    return words[words.index("lladdr") + 1] if "lladdr" in words else ""


def has_ended(task: dict[str, Any], tasks: list[dict[str, Any]]) -> bool:
    return any(t["ID"] == task["ID"] and t["Status"]["State"] == "shutdown" for t in tasks)


async def test_a_task_takes_its_address_on_the_lan_along_to_another_node() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        fixed, fixed_6 = on_lan(s, 53), "fd00:77::35"
        await s.lab.client("ip", "address", "add", "fd00:77::fe/64", "dev", "br0", "nodad")
        ipv6 = ("--ipv6", "--subnet", "fd00:77::/64", "--gateway", "fd00:77::fe")
        # In Docker's two steps.
        await h2.run(*CREATE, "--config-only", *settings(s, f"{fixed}/32"), *ipv6, "here")
        await h1.run(*CREATE, "--config-only", *settings(s, f"{fixed}/32"), *ipv6, "here")
        await h1.run(*CREATE, *OF_SWARM, "--config-from", "here", "lan")
        (shown,) = json.loads((await h2.run("docker", "network", "inspect", "lan")).stdout)
        assert (shown["Driver"], shown["Scope"]) == ("macvlan", "swarm")
        assert (shown["ConfigFrom"], shown["Options"]) == ({"Network": "here"}, {"parent": "eth0"})
        assert "Warnings" not in shown
        await h1.run("swarmlet", "node", "update", "--availability", "pause", "h2")
        await s.create("dns", "--network", "lan", "--offline", "move")
        (first,) = await s.running("dns")
        for address in (fixed, f"[{fixed_6}]"):
            await eventually(partial(ask, s, address), until=lambda said: said == first["ID"][:12])
        routes = await inside(h1, "dns", "ip route; ip -6 route")
        assert f"default via {s.lab.client_address} dev eth0" in routes
        assert "default via fd00:77::fe dev eth0" in routes
        await h1.run("swarmlet", "node", "update", "--availability", "active", "h2")
        await h1.run("swarmlet", "node", "update", "--availability", "drain", "h1")
        await eventually(partial(s.hosts_of, "dns"), until=lambda hosts: hosts == ["h2"])
        # Before the client has asked anybody again.
        moved = await mac_on(h2)
        for address in (fixed, fixed_6):
            await eventually(partial(known_as, s, address), until=lambda known: known == moved)
        (second,) = await s.running("dns")
        await eventually(partial(ask, s, fixed), until=lambda said: said == second["ID"][:12])
        await h1.run("swarmlet", "node", "update", "--availability", "active", "h1")
        await h2.kill()
        await eventually(partial(s.hosts_of, "dns"), until=lambda hosts: hosts == ["h1"])
        mac = await mac_on(h1)
        await eventually(partial(ask, s, fixed), until=lambda said: bool(said))
        await h2.boot()  # first: a new port may change the client's MAC, which empties its table
        # As the old task does, which its node starts again before it hears of the new one.
        stolen = ("lladdr", "02:00:00:00:00:01", "dev", "br0", "nud", "stale")
        await s.lab.client("ip", "neighbour", "replace", fixed, *stolen)
        await h2.start_daemon()
        await eventually(partial(s.tasks, "dns"), until=lambda tasks: has_ended(second, tasks))
        await eventually(partial(known_as, s, fixed), until=lambda known: known == mac)


async def test_tasks_on_the_lan_find_each_other_and_a_node_that_is_not_on_it_says_so() -> None:
    async with swarm() as s:
        h1, h2, h3 = s.hosts
        many = settings(s, f"{on_lan(s, 0)}/29")  # with the addresses of the nodes
        await h1.run(*CREATE, "--config-only", *many, "here")
        await h3.run(*CREATE, "--config-only", "-o", "parent=lan9", "here")
        await h1.run(*CREATE, *OF_SWARM, "--attachable", "--config-from", "here", "lan")
        create = ("swarmlet", "service", "create", "-d", "--name", "web", "--mode", "global")
        more = ("--network", "lan", "-p", "8080:80", "--restart-condition", "none")
        await h1.run(*create, *more, "--stop-grace-period", "0s", "busybox", *SERVE_NAME)
        await eventually(
            lambda: h1.run("swarmlet", "service", "ps", "--no-trunc", "web"),
            until=lambda done: "this node has no interface 'lan9' for network lan" in done.stdout,
        )
        tasks = await s.wait_running("web", 2)
        names = {task["ID"][:12] for task in tasks}
        addresses = {
            attachment["Addresses"][0].partition("/")[0]
            for task in tasks
            for attachment in task["NetworksAttachments"]
            if attachment["Network"]["Spec"]["Name"] == "lan"
        }
        assert addresses.isdisjoint(host.address for host in s.hosts)
        for address in addresses:
            await eventually(partial(ask, s, address), until=lambda said: said in names)
        for host in (h2, h3):
            await s.ask_until(host, names)
        shown = ("swarmlet", "net", "exposed", "--format", "{{.Port}} {{.Address}} {{.Rule}}")
        rows = {f"all {address} network lan: macvlan on eth0" for address in addresses}
        assert rows <= set((await h1.run(*shown)).stdout.splitlines())
        script = "ip route; nslookup -type=a web; wget -qO- web"
        run = ("docker", "run", "--rm", "--network", "lan", "busybox", "sh", "-c", script)
        said = (await h2.run(*run)).stdout.split()
        assert said[:5] == ["default", "via", s.lab.client_address, "dev", "eth0"]
        assert addresses <= set(said)
        assert said[-1] in names
        refused = await h1.run("docker", "network", "rm", "here", check=False)
        assert 'configuration network "here" is in use by lan' in refused.stderr
        refused = await h3.run(*run, check=False)
        assert "no interface 'lan9'" in refused.stderr


async def test_a_stack_has_a_network_on_the_lan_and_is_exported_with_it() -> None:
    async with swarm(1, 0) as s:
        fixed = on_lan(s, 53)
        pool = {"subnet": f"{on_lan(s, 0)}/24", "ip_range": f"{fixed}/32"}
        ipam = {"config": [pool, {"subnet": "198.51.100.0/25", "gateway": "198.51.100.126"}]}
        lan = {
            "driver": "macvlan",
            "driver_opts": {"parent": "eth0"},
            "ipam": ipam,
            "attachable": True,
        }
        web = {"image": "busybox", "command": ["httpd", "-f"], "stop_grace_period": "0s"}
        stack = {"services": {"web": web | {"networks": ["lan"]}}, "networks": {"lan": lan}}
        file = s.first.folder / "plant.yaml"
        file.write_text(json.dumps(stack))
        await s.first.run("swarmlet", "stack", "deploy", "-c", str(file), "plant")
        await eventually(partial(ask, s, fixed), until=lambda said: "404" in said)
        second = "docker", "run", "--rm", "--network", "plant_lan", "busybox", "ip", "route"
        assert "default via 198.51.100.126 " in (await s.first.run(*second)).stdout
        exported = (await s.first.run("swarmlet", "export", "--as", "compose", "plant")).stdout
        back = yaml.safe_load(exported)
        assert lan.items() <= back["networks"]["lan"].items()
        assert back["services"]["web"]["stop_grace_period"] == "0s"
