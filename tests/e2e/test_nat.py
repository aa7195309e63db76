"""Hosts whose cards do not have the addresses that others know them by, as in a cloud."""

from __future__ import annotations

import json
from functools import partial

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5

#: Of the internet, and of no host there.
PUBLIC = {"h1": "192.88.99.1", "h2": "192.88.99.2"}
#: The rules of a host for another one: it sends to its public address only, and hears from it.
TRANSLATE = """
table netdev cloud {{
  chain in {{
    type filter hook ingress device eth0 priority 0
    ip saddr {card} ip saddr set {public}
  }}
  chain out {{
    type filter hook egress device eth0 priority 0
    ip daddr {public} ip daddr set {card}
  }}
}}
"""


async def see_only_public_address(host: Host, other: Host) -> None:
    public = PUBLIC[other.name]
    await host.run("ip", "route", "add", "default", "via", other.address, "dev", "eth0")
    rules = TRANSLATE.format(card=other.address, public=public)
    await host.run("nft", "-f", "-", stdin=rules)


async def test_a_swarm_of_hosts_with_translated_addresses() -> None:
    async with Lab(2) as lab:
        s, (h1, h2) = Swarm(lab), lab.hosts
        await see_only_public_address(h1, h2)
        await see_only_public_address(h2, h1)
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        refused = await h1.run("swarmlet", "init", "--advertise-addr", "10.1.2.3", check=False)
        assert "10.1.2.3 is not an address of this host" in refused.stderr
        await h1.run("swarmlet", "init", "--advertise-addr", PUBLIC["h1"])
        join = ("join", "--advertise-addr", PUBLIC["h2"], "--token", await s.token("worker"))
        await h2.run("swarmlet", *join, f"{PUBLIC['h1']}:7947")
        await s.load_busybox()
        nodes = await s.nodes()
        assert {name: node["Status"]["Addr"] for name, node in nodes.items()} == PUBLIC

        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        await s.create("web", "--network", "shop", "--replicas", "2", "--publish", "8080:80")
        assert await s.hosts_of("web") == ["h1", "h2"]
        addresses = await eventually(  # once both listen, and its host has heard so
            lambda: h1.run("swarmlet", "exec", "web.1", "nslookup", "tasks.web"),
            until=lambda done: done.stdout.count("10.128.") == 2,
        )
        found = {line.split()[-1] for line in addresses.stdout.splitlines() if "10.128" in line}
        for address in found:
            await h1.run("swarmlet", "exec", "web.1", "ping", "-c", "1", "-W", "5", address)
        assert len(found) == 2
        names = {
            (await h1.run("curl", "-s", "-m", "5", "localhost:8080")).stdout for _ in range(20)
        }
        assert len(names) == 2, "one answer comes from the other host"
        # For these a host calls itself, which it cannot at its public address.
        await h1.run("swarmlet", "net", "check")
        await h1.run("swarmlet", "ca", "--rotate")


async def test_machines_with_the_same_address_behind_routers_that_forward() -> None:
    """These routers are Linux's, and get packets whose checksums are yet to be made."""
    async with Lab(3, behind=2) as lab:
        s, (outside, h2, h3) = Swarm(lab), lab.hosts
        second, third = [await site.forward_all() for site in lab.sites]
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        refused = await h2.run("docker", "swarm", "init", "--advertise-addr", second, check=False)
        assert "--listen-addr" in refused.stderr
        card = "--listen-addr", f"{h2.address}:7947"
        await h2.run("docker", "swarm", "init", "--advertise-addr", second, *card)
        join = "swarmlet", "join", "--token", await s.token("manager", h2), f"{second}:7947"
        await outside.run(*join)
        await h3.run("tee", "/etc/hosts", stdin=f"{third} cell.example\n")
        data = "--data-path-addr", await lab.sites[1].add_address(151)
        refused = await h3.run(*join, *data, check=False)
        assert "--listen-addr" in refused.stderr
        await h3.run(*join, "--advertise-addr", "cell.example", *card, *data)
        await h3.stop_daemon()  # it has stored how it is reached
        await h3.start_daemon()
        await h3.wait_ready()
        await s.load_busybox()
        await s.wait_nodes_ready()

        await outside.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        await s.create("web", "--mode", "global", "--network", "shop", "--publish", "8080:80")
        names = {task["ID"][:12] for task in await s.wait_running("web", 3)}
        addresses = {outside.address, second, third}
        for address in addresses:
            urls = [f"http://{address}:8080/"] * 8
            await eventually(
                partial(lab.client, "curl", "-sS", "-m", "3", "-H", "Connection: close", *urls),
                until=lambda done: set(done.stdout.split()) == names,
            )
        await outside.run("swarmlet", "net", "check")
        shown = await outside.run("swarmlet", "network", "inspect", "shop")
        peers = {peer["IP"] for peer in json.loads(shown.stdout)[0]["Peers"]}
        assert peers == {outside.address, second, data[1]}
        states = [node["Status"] for node in (await s.nodes()).values()]
        assert {state["Addr"] for state in states} == addresses
        assert not any("Address" in state for state in states), "none is shown as lost"


async def test_net_check_names_a_host_whose_checksums_are_wrong() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        await s.create("web", "--mode", "global", "--network", "shop")
        await h1.run("swarmlet", "net", "check")
        chain = "add chain ip t out { type filter hook postrouting priority 0; }"
        # The lab's cards verify nothing. So drop what a receiver would: inner UDP with a checksum.
        rule = "add rule ip t out udp dport 4789 @th,312,8 17 @th,448,16 != 0 drop"
        await h2.run("nft", f"add table ip t; {chain}; {rule}")
        checked = await h1.run("swarmlet", "net", "check", check=False)
        rows = [line.split()[:4] for line in checked.stdout.splitlines()[1:]]
        assert (checked.code, rows) == (1, [["h2", "shop", "h1", "checksums"]])


@pytest.mark.costly
async def test_networks_follow_a_node_that_is_advertised_by_a_domain() -> None:
    async with Lab(2) as lab:
        s, (h1, h2) = Swarm(lab), lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.load_busybox()

        async def name_means(address: str) -> None:
            await h2.run("tee", "/etc/hosts", stdin=f"{address} plant.example\n")

        join = (
            "swarmlet",
            "join",
            "--advertise-addr",
            "plant.example",
            "--token",
            await s.token("worker"),
            h1.address,
        )
        await name_means("127.0.1.1")  # as Debian has a host's own name
        assert "does not lead other nodes" in (await h2.run(*join, check=False)).stderr
        before = h2.address.rpartition(".")[0] + ".99"
        await h2.run("ip", "address", "add", f"{before}/24", "dev", "eth0")
        await name_means(before)
        await h2.run(*join)
        await s.create("web", "--constraint", "node.role==worker", "--publish", "8080:80")
        assert (await s.nodes())["h2"]["Status"]["Addr"] == before
        answer = await s.ask(h1)

        await name_means(h2.address)
        await eventually(
            s.nodes, until=lambda nodes: nodes["h2"]["Status"]["Addr"] == h2.address, within=60
        )
        await h2.run("ip", "address", "del", f"{before}/24", "dev", "eth0")
        await s.ask_until(h1, {answer})  # the tunnel to the new address needs a handshake


async def test_the_join_command_has_the_managers_domain_for_the_host_to_keep() -> None:
    async with Lab(2) as lab:
        h1, h2 = lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("tee", "/etc/hosts", stdin=f"{h1.address} plant.example\n")
        said = (await h1.run("swarmlet", "init", "--advertise-addr", "plant.example")).stdout
        (join,) = (line.split() for line in said.splitlines() if "--token" in line)
        assert join[-2:] == [f"{h1.address}:7947", "plant.example:7947"]
        await h2.run(*join)  # which cannot look the domain up just now
        assert "plant.example:7947" in (await h2.run("cat", f"{h2.state_dir}/node.json")).stdout
