"""The packets of networks may take another way between the hosts than the nodes' own do."""

from __future__ import annotations

import json

import pytest
import trio

from tests.e2e.cluster import Swarm
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5

SYSCTL = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1"


async def inside(host: Host, *words: str) -> str:
    (container,) = (await host.run("docker", "ps", "-q")).stdout.split()
    return (await host.run("docker", "exec", container, *words, check=False)).stdout


@pytest.mark.costly
async def test_networks_take_the_data_path() -> None:
    async with Lab(2) as lab:
        s, (h1, h2) = Swarm(lab), lab.hosts
        try:
            for host in lab.hosts:
                await host.start_daemon()
            # A wire of their own; by the first one only the nodes' own port is open.
            wire = f"ip link add data type veth peer name data netns {h2.pid}"
            await trio.run_process(["nsenter", f"--net=/proc/{h1.pid}/ns/net", *wire.split()])
            closed = "add table ip t; add chain ip t i { type filter hook input priority 0; };"
            for number, host in enumerate(lab.hosts, 1):
                await host.run("ip", "address", "add", f"192.168.77.{number}/24", "dev", "data")
                await host.run("ip", "link", "set", "data", "up")
                await host.run("nft", f"{closed} add rule ip t i iif eth0 udp dport != 7947 drop")
                await host.wait_ready()
            init = "docker", "swarm", "init", "--advertise-addr", h1.address, "--data-path-addr"
            refused = await h1.run(*init, "192.168.77.9", check=False)
            assert "192.168.77.9 is not an address of this host" in refused.stderr
            refused = await h1.run(*init, "lo", check=False)
            assert "other hosts cannot reach 127.0.0.1" in refused.stderr
            await h1.run(*init, "192.168.77.1")
            token = await s.token("worker")
            await h2.run(
                "swarmlet", "join", "--data-path-addr", "data", "--token", token, h1.address
            )
            await s.load_busybox()
            await h1.run("swarmlet", "network", "create", "shop")
            await h1.run("swarmlet", "network", "create", "--opt", "encrypted", "vault")
            misspelt = f"--network=name=shop,driver-opt={SYSCTL.replace('martians', 'marsians')}"
            refused = await h1.run(
                "swarmlet", "service", "create", misspelt, "busybox", check=False
            )
            assert "no sysctl log_marsians" in refused.stderr
            networks = "--network", f"name=shop,driver-opt={SYSCTL}", "--network", "vault"
            await s.create("web", "--mode", "global", "-p", "8080:80", *networks)
            tasks = await s.running("web")
            await s.ask_until(h1, {task["ID"][:12] for task in tasks})
            (shown,) = json.loads((await h1.run("docker", "network", "inspect", "shop")).stdout)
            assert {peer["IP"] for peer in shown["Peers"]} == {"192.168.77.1", "192.168.77.2"}
            await h2.stop_daemon()
            await h2.start_daemon()
            await h2.wait_ready()
            await eventually(
                lambda: h1.run("swarmlet", "net", "check", check=False),
                until=lambda done: done.stderr.count("all work") == 2,
            )
            shut = "add chain ip t p { type filter hook prerouting priority -400; };"
            await h2.run("nft", f"{shut} add rule ip t p iif eth0 tcp dport 8080 drop")
            hops = "swarmlet", "net", "check", "--format", "{{.To}} {{.Hop}}: {{.Advice}}"
            assert (await h1.run(*hops, check=False)).stdout == (
                "h2:8080 published port: does not answer: a firewall is between, or on h2, "
                "or on its way to a task\n"
            )
            settings = (f"/proc/sys/net/ipv4/conf/eth{number}/log_martians" for number in (0, 1))
            assert await inside(h2, "cat", *settings) == "1\n0\n"
        except BaseException:
            print(s.logs())
            raise
