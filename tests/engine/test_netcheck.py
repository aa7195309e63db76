"""`net check` on bridges and LANs, on a host that is in no swarm."""

from __future__ import annotations

import re

import pytest
import trio

from tests.engine.box import box
from tests.engine.test_networks import SERVE
from tests.lab import eventually

pytestmark = pytest.mark.level5

CHECK = "net", "check", "--format", "{{.Network}} {{.To}}: {{.Hop}}"


def firewall(*rules: str, hook: str = "input") -> tuple[str, str]:
    chain = f"chain {hook} {{ type filter hook {hook} priority 0; {'; '.join(rules)}; }}"
    return "nft", f"table inet own {{ {chain}; }}"


async def test_only_what_ought_to_work_is_a_fault() -> None:
    async with box() as b:
        lan, router = b.host.address.rpartition(".")[0], b.lab.client_address
        for network in (
            "--ipv6 --subnet fd00:20::/64 shop",
            "--internal inner",
            "-o com.docker.network.bridge.enable_icc=false apart",
            f"-d macvlan -o parent=eth0 --subnet {lan}.0/24 --gateway {router} "
            f"--ip-range {lan}.64/28 lan",
        ):
            await b.docker("network", "create", *network.split())
        for name, options in {
            "web": "-p 8080:80 -p 8081-8082:81-82 -p 53:53/udp",
            "db": "",
            "vpn": "--cap-add NET_ADMIN -p 8090:80",
        }.items():
            await b.docker("create", "--name", name, *options.split(), "busybox", *SERVE)
            for network in "shop", "inner", "apart", "lan":
                await b.docker("network", "connect", network, name)
        await b.docker("start", "web", "db", "vpn")

        async def inside(name: str, *words: str) -> None:
            pid = (await b.inspect(name))["State"]["Pid"]
            await b.host.run("nsenter", "-n", "-t", str(pid), *words)

        await eventually(lambda: b.host.run("curl", "-sSm2", "http://127.0.0.1:8080/"))
        said = (await b.swarmlet(*CHECK)).stderr
        assert "all work" in said
        assert "web: port 8081-8082/tcp is not tried: nothing listens behind it yet" in said
        assert "lan: its router is not tried" in said

        await b.host.run("sysctl", "-w", "net.ipv4.icmp_echo_ignore_all=1")
        assert "this host has icmp_echo_ignore_all set" in (await b.swarmlet(*CHECK)).stderr
        await b.host.run("sysctl", "-w", "net.ipv4.icmp_echo_ignore_all=0")

        await inside("vpn", *firewall("drop"))
        await inside("db", *firewall('iifname "eth3" drop', "ip6 daddr fd00:20::/64 drop"))
        await b.host.run(*firewall("icmp type echo-request drop", hook="forward"))
        await b.host.run(*firewall("tcp dport 80 drop", hook="output"))
        (inner,) = (await b.inspect("inner"))["IPAM"]["Config"]
        await b.host.run(*firewall(f"ip daddr {inner['Gateway']} drop"))
        done = await b.swarmlet(*CHECK, check=False)
        assert done.code == 1
        assert done.stdout.splitlines() == [
            "bridge db and 1 more: forwarding",
            f"inner {inner['Gateway']}: gateway",
            "lan db and 1 more: LAN",
            "shop db and 1 more: bridge",
            "shop fd00:20::1: gateway",
            " web:8080: published port",
        ]
        assert "vpn does not answer on shop" in done.stderr


async def test_a_container_that_ends_while_it_is_tried_is_not_a_fault() -> None:
    async with box() as b:
        await b.docker("network", "create", "shop")
        for name in "web", "db":
            await b.docker("run", "-d", "--name", name, "--network", "shop", "busybox", *SERVE)
        inside = "nsenter", "-n", "-t", str((await b.inspect("db"))["State"]["Pid"])
        await b.host.run(*inside, *firewall("icmp type echo-request counter drop"))

        async def end_when_asked() -> None:
            await eventually(
                lambda: b.host.run(*inside, "nft", "list", "table", "inet", "own"),
                until=lambda rules: "packets 0 " not in rules.stdout,
            )
            await b.docker("rm", "-f", "db")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_when_asked)
            done = await b.swarmlet(*CHECK, check=False)
        assert (done.code, done.stdout) == (0, "")


async def test_the_rules_that_it_names_give_a_bridge_back_from_a_vpn() -> None:
    async with box() as b:
        await b.docker("network", "create", "shop")
        await b.docker("run", "-d", "--network", "shop", "busybox", *SERVE)
        vpn = "ip route add default dev eth0 table 52; ip rule add pref 5270 lookup 52"
        await b.host.run("sh", "-ec", vpn)
        said = (await b.swarmlet("net", "check", "--format", "{{.Advice}}", check=False)).stdout
        for rule in re.findall(r"`(ip rule add [^`]+)`", said):
            await b.host.run(*rule.split())
        assert "all work" in (await b.swarmlet(*CHECK)).stderr


async def test_doctor_names_sysctls_that_cannot_be_written() -> None:
    async with box() as b:
        assert "/proc/sys" not in (await b.swarmlet("doctor", check=False)).stdout
        shut = "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys"
        done = await b.host.run(
            "unshare", "-m", "sh", "-c", f"{shut}; swarmlet doctor", check=False
        )
        assert (done.code, "/proc/sys is read-only" in done.stdout) == (1, True)
