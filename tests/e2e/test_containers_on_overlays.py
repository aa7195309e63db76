"""Containers that people run by hand are on the swarm's networks as tasks are."""

from __future__ import annotations

import json
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from overlay.naming import ENCRYPTED_VXLAN, TUNNEL_NAMESPACE, Naming
from swarmlet.model.networkoptions import SYSCTLS_OPTION
from tests.e2e.cluster import SERVE_NAME, swarm
from tests.engine.test_compose import PROGRAMS
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

MAC = "02:00:00:00:00:05"
PROJECT = """
services: {guest: {image: busybox, command: "wget -q -O - http://web/", networks: [shop]}}
networks: {shop: {external: true}}
"""


async def fetch(host: Host, container: str, url: str) -> str:
    """What *container* on *host* gets from *url*."""
    words = ["docker", "exec", container, "wget", "-q", "-O", "-", f"http://{url}/"]
    return (await host.run(*words)).stdout.strip()


async def address_of(host: Host, container: str, network: str) -> str:
    answer = await host.run("docker", "inspect", container)
    networks = json.loads(answer.stdout)[0]["NetworkSettings"]["Networks"]
    address: str = networks[network]["IPAddress"]
    return address


async def count_tunnels(host: Host) -> int:
    """How many devices of WireGuard *host* has for encrypted networks."""
    inside = "nsenter", f"--net={host.run_dir}/netns/{TUNNEL_NAMESPACE}"
    links = (await host.run(*inside, "ip", "-brief", "link", "show", "up")).stdout
    return sum(line.startswith(Naming().tunnel_link) for line in links.splitlines())


async def compose_joins(host: Host, folder: Path) -> None:
    """A project of Compose on the network shop, which it has not made, finds the service web."""
    (folder / "compose.yaml").write_text(PROJECT)
    compose = PROGRAMS[0], "--project-directory", str(folder), "-p", "visit"
    assert "web-1" in (await host.run(*compose, "up")).stdout
    await host.run(*compose, "down")


async def entries_are_missed(host: Host, other: Host, task: str) -> None:
    """`net check` names the entries for a *task* of the *other* host, and they come back."""
    shown = json.loads((await other.run("docker", "container", "inspect", task)).stdout)[0]
    name, there = shown["Name"][1:], shown["NetworkSettings"]["Networks"]["vault"]
    network, address, device = there["NetworkID"], there["IPAddress"], ENCRYPTED_VXLAN
    inside = "nsenter", f"--net={host.run_dir}/netns/overlay@{network}"
    neighbour = await host.run(*inside, "ip", "neigh", "show", address)
    mac = neighbour.stdout.split()[4]
    damage = f"ip neigh del {address} dev {device}; bridge fdb del {mac} dev {device} self"
    check = "swarmlet", "net", "check", "--format", "{{.To}}: {{.Hop}}: {{.Advice}}", "vault"

    async def damage_and_check() -> str:
        await host.run(*inside, "sh", "-c", damage)
        return (await host.run(*check, check=False)).stdout

    # The daemon's own look, every 30 seconds, may come between the two.
    said = await eventually(damage_and_check, until=lambda said: "ARP" in said)
    advice = "missing or wrong, and right again: another program changes the host's network"
    assert said.splitlines() == [f"{name}: ARP: {advice}", f"{name}: forwarding entry: {advice}"]
    await host.run(*check)
    damage = f"ip link set {device} mtu 1300"
    said = await eventually(damage_and_check, until=bool)
    assert said == f"this host: interface: {advice}\n"
    await host.run(*check)


@pytest.mark.costly
async def test_containers_on_managers_and_workers_find_each_other_and_services(
    tmp_path: Path,
) -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.load_busybox(h2)
        subnets = ["--subnet", "10.130.0.0/29", "--subnet", "10.128.0.0/24"]
        dual = ["--ipv6", "--attachable", *subnets, "--subnet", "fd00:20::/64"]
        dual += ["--opt", "multicast=true", "shop"]
        # By our own command: Docker's client sends several subnets in a random order.
        early = "--name", "early", "--network", "shop", "busybox", "ping", "-c", "1", "early"
        await h2.run("docker", "create", *early)
        await h1.run("swarmlet", "network", "create", "-d", "overlay", *dual)
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "closed")
        named = "--hostname", "{{.Service.Name}}-{{.Task.Slot}}"
        await s.create("web", "--network", "shop", "--update-monitor", "1s", *named)
        run = ["run", "-d", "--hostname", "db", "--network", "shop", "--network-alias", "store"]
        run += [f"--network-alias=db{n}.line.hall.plant.test" for n in range(40)]
        run += ["--mac-address", MAC, "--link-local-ip", "169.254.34.68"]
        await h2.run("docker", *run, "--name", "db", "busybox", *SERVE_NAME)
        await h1.run("swarmlet", "run", "-d", "--name", "one", "busybox", "sleep", "1000")
        refused = await h1.run("docker", "network", "connect", "closed", "one", check=False)
        assert "not manually attachable" in refused.stderr
        chosen = "--ip", "10.128.0.77", "--ip6", "fd00:20::77", "--link-local-ip", "fe80::10"
        await h1.run("docker", "network", "connect", *chosen, "shop", "one")
        assert await address_of(h1, "one", "shop") == "10.128.0.77"
        assert "fe80::10/64" in (await h1.run("docker", "exec", "one", "ip", "address")).stdout
        assert ip_address(await address_of(h2, "db", "shop")) in ip_network("10.130.0.0/29")
        shown = json.loads((await h1.run("docker", "network", "inspect", "shop")).stdout)[0]
        assert [c["Subnet"] for c in shown["IPAM"]["Config"]][:2] == subnets[1::2]
        assert "10.128.0.77/24" in [c["IPv4Address"] for c in shown["Containers"].values()]
        # Both ways, by name and alias, and to a service's virtual address.
        for asked in ((h1, "one", "db"), (h2, "db", "web")):
            await eventually(partial(fetch, *asked))  # once it listens, and the other host knows
        await eventually(partial(h2.run, "docker", "exec", "db", "ping", "-c", "1", "one"))
        assert await fetch(h1, "one", "db") == await fetch(h1, "one", "store") == "db"
        assert await fetch(h1, "one", "db39.line.hall.plant.test") == "db"
        assert await fetch(h2, "db", "web") == await fetch(h2, "db", "web-1") == "web-1"
        said = await h2.run("docker", "exec", "db", "ping", "-6", "-c", "1", "one")
        assert "bytes from fd00:20::77:" in said.stdout
        # What is asked of all by IPv6 is answered at the link-local address.
        of_db = (await h2.run("docker", "exec", "db", "ip", "address", "show", "eth0")).stdout
        assert f"link/ether {MAC} " in of_db
        assert "inet 169.254.34.68/16 " in of_db
        (near,) = (word.partition("/")[0] for word in of_db.split() if word.startswith("fe80:"))
        search = "docker", "exec", "one", "ping", "-c", "9", "-i", "0.1", "-W", "1", "ff02::1%eth1"
        await eventually(
            lambda: h1.run(*search, check=False), until=lambda said: near in said.stdout
        )
        service = json.loads((await h1.run("docker", "service", "inspect", "web")).stdout)[0]
        virtual = [v["Addr"].partition("/")[0] for v in service["Endpoint"]["VirtualIPs"]]
        assert [":" in address for address in virtual] == [True, False]
        for address in virtual:
            await h2.run("docker", "exec", "db", "ping", "-c", "1", address)
        # A service without IPv6 is not looked for there: wget would try nothing else.
        off = f"name=shop,driver-opt={SYSCTLS_OPTION}=net.ipv6.conf.IFNAME.disable_ipv6=1"
        await s.create("old", "--network", off, "--update-monitor", "1s", "--hostname", "old")
        for asked in ((h2, "db", "old"), (h1, "one", "tasks.old")):
            assert await eventually(partial(fetch, *asked)) == "old"  # once its host knows of it
        await h1.run("docker", "service", "rm", "old")
        if PROGRAMS:  # scripts/test unpacks them
            await compose_joins(h2, tmp_path)
        taken = ["run", "--rm", "--network", "shop", "--ip", "10.128.0.77", "busybox", "true"]
        assert "taken" in (await h2.run("docker", *taken, check=False)).stderr
        in_use = await h1.run("docker", "network", "rm", "shop", check=False)
        assert "in use by service web" in in_use.stderr

        # Encrypted; tests/overlay/test_tunnel.py looks at what leaves the hosts.
        await h1.run("docker", "network", "create", "-d", "overlay", "-o", "encrypted", "vault")
        quiet = ["--mode", "global", "--network", "vault", "--update-monitor", "1s"]
        await s.create("private", *quiet)
        name = (await h1.run("docker", "ps", "-qf", "name=private")).stdout.strip()
        task = json.loads((await h1.run("docker", "container", "inspect", name)).stdout)[0]
        names = task["NetworkSettings"]["Networks"]["vault"]["DNSNames"]
        assert names == [
            task["Name"][1:],
            (await h1.run("docker", "exec", name, "hostname")).stdout.strip(),
        ]
        peer = (await h2.run("docker", "ps", "-qf", "name=private")).stdout.strip()
        await eventually(partial(h2.run, "docker", "exec", peer, "ping", "-c1", names[1]))
        await h2.run("docker", "start", "-a", "early")  # made before its network
        await h2.run("docker", "rm", "early")
        # A new key of gossip brings each host a second device, and packets go on.
        for host in s.hosts:
            await eventually(partial(count_tunnels, host), until=lambda count: count == 1)
        await h1.run("swarmlet", "update", "--rotate-gossip-key")
        for host in s.hosts:
            await eventually(partial(count_tunnels, host), until=lambda count: count == 2)
        for task in await s.running("private"):
            addresses = [n["Addresses"][0] for n in task["NetworksAttachments"]]
            await h1.run("docker", "exec", name, "ping", "-c", "1", addresses[0].split("/")[0])

        # Each hop is named where it ends.
        assert "all work" in (await h1.run("swarmlet", "net", "check")).stderr
        assert "all work" in (await h2.run("swarmlet", "net", "check", "shop")).stderr
        for host in s.hosts:
            misspelt = await host.run("swarmlet", "net", "check", "shpo", check=False)
            assert (misspelt.code, "network shpo not found" in misspelt.stderr) == (1, True)
        await entries_are_missed(h1, h2, peer)
        closed = "add table inet t; add chain inet t i { type filter hook input priority 0; };"
        await h2.run("nft", f"{closed} add rule inet t i udp dport 4789 drop")
        found = await h1.run("swarmlet", "net", "check", "shop", check=False)
        assert found.code == 1
        assert "open UDP 4789" in found.stdout
        narrow = "udp dport 4789 udp length > 1000 drop"
        rules = (f"add rule inet t i {rule}" for rule in (narrow, "udp dport 7948-7949 drop"))
        await h2.run("nft", "; ".join(("flush chain inet t i", *rules)))
        hops = "swarmlet", "net", "check", "--format", "{{.Network}} {{.Hop}}"
        assert set((await h2.run(*hops, check=False)).stdout.splitlines()) == {
            "shop MTU",
            "vault WireGuard",
        }
        await h2.run("nft", "delete table inet t")
        exposed = (await h1.run("swarmlet", "net", "exposed")).stdout
        assert "4789/udp" in exposed
        assert "encrypted networks" in exposed

        # A host that restarts with no manager in reach has its containers where they were.
        await h2.run("docker", "update", "--restart", "always", "db")
        before = await address_of(h2, "db", "shop")
        await s.lab.partition([h1], [h2])
        await h2.reboot()
        await h2.start_daemon()
        await eventually(
            lambda: h2.run("docker", "inspect", "--format", "{{.State.Running}}", "db"),
            until=lambda said: "true" in said.stdout,
        )
        assert await address_of(h2, "db", "shop") == before
        await s.lab.mend()
        await eventually(
            lambda: h1.run("docker", "exec", "one", "ping", "-c", "1", "db", check=False),
            until=lambda said: said.code == 0,
        )

        await s.wait_nodes_ready()  # the containers of a node that is down hold no network
        # What ends gives its name and address back, and lets the network go.
        await h1.run("docker", "network", "disconnect", "shop", "one")
        again = await h1.run("docker", "network", "disconnect", "shop", "one", check=False)
        assert "container one is not connected to network shop" in again.stderr
        await h1.run("docker", "service", "rm", "web")
        active = await h1.run("docker", "network", "rm", "shop", check=False)
        assert "active endpoints (db on h2)" in active.stderr
        await h2.run("docker", "rm", "-f", "db")
        await h1.run("docker", "network", "rm", "shop")


async def test_a_node_that_leaves_gives_the_addresses_of_its_containers_back() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.load_busybox(h2)
        await h1.run(
            "swarmlet", "network", "create", "--attachable", "--subnet=10.9.0.0/24", "shop"
        )
        run = "swarmlet", "run", "-d", "--name=db", "--network=shop", "--ip=10.9.0.200", "busybox"
        await h2.run(*run, "sleep", "9999")
        await h2.run("swarmlet", "leave")

        async def is_down() -> bool:
            return bool((await s.nodes())["h2"]["Status"]["State"] == "down")

        await eventually(is_down)
        await h1.run(*run, "sleep", "9999")

        # It comes back, and `net check` says why its container is not reached.
        await h1.run("swarmlet", "node", "rm", "h2")
        await h2.run("swarmlet", "join", "--token", await s.token("worker"), h1.address)
        await s.create("syslog", "--detach", "--publish", "514:514/udp", command=("sleep", "9999"))
        check = partial(h2.run, "swarmlet", "net", "check", check=False)
        said = await eventually(check, until=lambda said: "514/udp is not tried" in said.stderr)
        assert "do not know it at 10.9.0.200" in said.stdout
        reason = "do not know it at 10.9.0.200, and say: "
        await eventually(partial(check, "shop"), until=lambda said: reason in said.stdout)
        has = "{{with .NetworkSettings.Networks.shop}}{{.IPAddress}} "
        has += "{{.IPAMConfig.IPv4Address}}{{end}}"
        inspect = partial(h2.run, "docker", "inspect", "--format", has, "db")
        assert (await inspect()).stdout == " 10.9.0.200\n"
        await h1.run("swarmlet", "rm", "-f", "db")
        await eventually(check, until=lambda said: "10.9.0.200" not in said.stdout, within=60)
        assert (await inspect()).stdout == "10.9.0.200 10.9.0.200\n"

        await h2.run("ip", "link", "set", "eth0", "down")
        await eventually(partial(is_named, h2, "network interface is down"), within=90)


async def is_named(host: Host, cause: str) -> bool:
    return cause in (await host.run("swarmlet", "net", "check", check=False, within=80)).stdout


async def test_the_encrypted_networks_of_a_stack_share_one_tunnel(tmp_path):
    service = {"image": "busybox", "init": True, "command": SERVE_NAME, "networks": ["a", "b"]}
    stack = {
        "services": {"web": service | {"deploy": {"mode": "global"}}},
        "networks": {name: {"driver_opts": {"encrypted": ""}} for name in "ab"},
    }
    (tmp_path / "stack.yml").write_text(json.dumps(stack).replace("$", "$$"))
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await h1.run("docker", "stack", "deploy", "-c", str(tmp_path / "stack.yml"), "shop")
        await s.wait_running("shop_web", 2)
        here, there = [(await host.run("docker", "ps", "-q")).stdout.strip() for host in s.hosts]
        for network in "shop_a", "shop_b":
            address = await address_of(h2, there, network)
            await eventually(partial(fetch, h1, here, address), until=there.__eq__)
        assert [await count_tunnels(host) for host in s.hosts] == [1, 1]
