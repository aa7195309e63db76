"""How fast do tasks on two hosts, and clients outside, talk with a service?

Both sides carry the same programs (talk.py), in the networks of real tasks. Hosts are namespaces of
one machine, so its processors do all the work: what is compared is the work, and not a wire. Rows
with a peer of their own show what ours costs beside no overlay at all and beside one made by hand,
and what a virtual IP and encryption cost. Both sides of a row run at once, and are measured in
short turns: a machine that others use as well is faster in one minute than in the next.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Any

import trio

from overlay.modules import has_module
from overlay.naming import TUNNEL_NAMESPACE, tunnel_address
from scripts.benchmarks.report import OURS, ROOT, Report
from scripts.benchmarks.sides import IMAGE, Side
from scripts.benchmarks.talk import Target
from swarmlet.network.discovery import ip
from tests.lab import Host, Lab, eventually
from tests.overlay.lab import laboratory, run_in

PORT, PUBLISHED, HOST_MODE = 5201, 8080, 8090
OWN_NETWORK = Path("/proc/self/ns/net")
#: For each figure. An emulated machine needs half a minute for one of its seconds.
SECONDS = float(os.environ.get("SWARMLET_TRAFFIC_SECONDS", "2"))
CLIENTS = "16"
TO_A_TASK = "to a task on another host"
DIRECT, ALONE = "the task itself", "WireGuard alone"
SHOP: dict[str, object] = {"Name": "shop", "Driver": "overlay"}
VAULT = SHOP | {"Name": "vault", "Options": {"encrypted": ""}}
BARE, BY_HAND = "no overlay", "a VXLAN by hand"
#: Hosts from which a new task is looked for.
LOOKING_HOSTS = 5
#: The least that an overlay is: on each host a bridge with a VXLAN device and a container's link.
VXLAN = """
ip link add br0 up type bridge
ip link add vx0 mtu 1450 master br0 up type vxlan id 1 dstport 4789 remote {other} nolearning
ip link add v0 mtu 1450 master br0 up type veth peer name eth0 mtu 1450 netns {container}
"""
#: What Docker asks of the kernel for an encrypted network: ESP with AES-GCM.
IPSEC = (
    "ip xfrm state add src 192.0.2.1 dst 192.0.2.2 proto esp spi 256 mode transport "
    f"aead rfc4106(gcm(aes)) 0x{'01' * 20} 64"
)

#: The networks to compare with, by their names.
Others = Mapping[str, Target]


async def measure(report: Report, side: str, *, quick: bool) -> None:
    if side == report.sides[0]:
        await _between_two(report, 1 if quick else 5)
    await _until_reachable(report, side, 3 if quick else 10)


async def _between_two(report: Report, rounds: int) -> None:
    async with AsyncExitStack() as stack:
        clusters = [await stack.enter_async_context(_pair(side)) for side in report.sides]
        others = await stack.enter_async_context(_other_networks())
        for _ in range(rounds):
            await _beside_docker(report, clusters)
            for cluster in (cluster for cluster in clusters if cluster.side == OURS):
                await _beside_others(report, cluster, _network_of(cluster.first), others)


@asynccontextmanager
async def _pair(side: str) -> AsyncIterator[Side]:
    """Two hosts with a task on each, of which the second has a server."""
    async with Lab(2) as lab:
        cluster = Side(lab, side)
        await cluster.form()
        here, there = lab.hosts
        networks = {"shop": SHOP, "vault": VAULT} if _can_encrypt(side) else {"shop": SHOP}
        for request in networks.values():
            await cluster.call(here, "POST", "/networks/create", request)
        await _create(cluster, "desk", here, networks)
        await _create(cluster, "web", there, networks, published=True)
        async with _serving(_network_of(there)):
            yield cluster


@asynccontextmanager
async def _other_networks() -> AsyncIterator[Others]:
    """Two hosts without a daemon, and a container on each; the second of both has a server."""
    with tempfile.TemporaryDirectory() as folder, laboratory(Path(folder), hosts=2) as lab:
        here, there = lab.hosts
        containers = [host.sandbox("task") for host in lab.hosts]
        for number, (host, other) in enumerate(((here, there), (there, here))):
            lab.make_namespace(container := containers[number])
            lines = VXLAN.format(other=other.address, container=container)
            run_in(host.namespace, "sh", "-ec", lines)
            run_in(container, "ip", "address", "add", f"10.1.0.{number + 1}/24", "dev", "eth0")
            run_in(container, "ip", "link", "set", "eth0", "up")
        async with _serving(there.namespace), _serving(containers[1]):
            yield {
                BARE: _target(here.namespace, str(there.address)),
                BY_HAND: _target(containers[0], "10.1.0.2"),
            }


async def _until_reachable(report: Report, side: str, rounds: int) -> None:
    """From the moment at which a task runs, until every host's container reaches it by its name."""
    async with Lab(LOOKING_HOSTS) as lab:
        cluster = Side(lab, side)
        await cluster.form()
        await cluster.call(cluster.first, "POST", "/networks/create", SHOP)
        for host in lab.hosts:
            await _create(cluster, f"desk-{host.name}", host, ["shop"])
        desks = [_network_of(host) for host in lab.hosts]
        for number in range(rounds):
            name, times = f"late{number}", list[float]()
            async with trio.open_nursery() as nursery:
                for desk in desks:
                    await nursery.start(_await_name, desk, name, times)
                await _create(cluster, name, lab.hosts[-1], ["shop"], is_server=True)
            (task,) = await cluster.tasks(name)
            runs = datetime.fromisoformat(task["Status"]["Timestamp"]).timestamp()
            what = f"from running to reachable by name on {LOOKING_HOSTS} hosts"
            report.add(side, what, "ms", (max(times) - runs) * 1000)


async def _await_name(
    network: Path, name: str, times: list[float], *, task_status: trio.TaskStatus[None]
) -> None:
    words = _talk(network, "await", name, "80")
    process = await trio.lowlevel.open_process(
        words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, cwd=ROOT
    )
    assert process.stdout is not None
    assert process.stderr is not None
    async with process.stdout, process.stderr:
        await process.stderr.receive_some()  # it has begun to try
        task_status.started()
        said = b"".join([piece async for piece in process.stdout])
    assert await process.wait() == 0, f"{name} was not reached"
    times.append(json.loads(said)["at"])


async def _beside_docker(report: Report, clusters: Iterable[Side]) -> None:
    rows: dict[str, dict[str, Target]] = {}
    for cluster in clusters:
        for what, target in (await _targets_of(report, cluster)).items():
            rows.setdefault(what, {})[cluster.side] = target
    direct = rows[TO_A_TASK]
    for what, targets in rows.items():
        if all(len(target.addresses) == 1 for target in targets.values()):
            await _send(report, f"TCP, {what}", targets)
        await _ask(report, what, targets)
    results = await _run("look-up", "web", str(SECONDS), *map(str, direct.values()))
    for side, found in zip(direct, results, strict=True):
        report.add(side, "look-ups of a name", "1/s", found["requests"], better="more")
        report.add(side, "99 of 100 look-ups answered", "ms", found["p99"] * 1000)


async def _targets_of(report: Report, cluster: Side) -> dict[str, Target]:
    here, there = cluster.lab.hosts
    own, outside = _network_of(here), Path(f"/proc/{cluster.lab.network.pid}/ns/net")
    virtual, direct = await _addresses(cluster, "shop")
    targets = {
        TO_A_TASK: _target(own, direct),
        "to a port in host mode": Target(outside, (there.address,), HOST_MODE),
    }
    if _can_encrypt(cluster.side):
        _, encrypted = await _addresses(cluster, "vault")
        targets[f"{TO_A_TASK}, encrypted"] = _target(own, encrypted)
    else:
        _remark(report, "this kernel has no IPsec with AES-GCM: Docker cannot encrypt a network")
    if cluster.side != OURS and (missing := _missed_by_docker()):
        _remark(report, f"{missing}: Docker's virtual IPs and published ports do not work")
        return targets
    targets["to a virtual IP"] = _target(own, virtual)
    for where, hosts in (
        ("on a host without its task", [here]),
        ("on a host with its task", [there]),
        ("through all hosts in turn", cluster.lab.hosts),
    ):
        addresses = tuple(host.address for host in hosts)
        targets[f"to a published port, {where}"] = Target(outside, addresses, PUBLISHED)
    return targets


def _remark(report: Report, text: str) -> None:
    if text not in report.remarks:
        report.remark(text)


@cache
def _can_encrypt(side: str) -> bool:
    """Docker would make the network all the same, and its packets would be lost."""
    trial = ["unshare", "--net", *IPSEC.split()]
    return side == OURS or subprocess.run(trial, capture_output=True, check=False).returncode == 0


def _missed_by_docker() -> str:
    if not has_module("ip_vs"):
        return "this kernel has no IPVS"
    # The namespace of its balancer takes that from the machine's, and not from its host's.
    if Path("/proc/sys/net/ipv4/ip_forward").read_text().strip() == "0":
        return "net.ipv4.ip_forward is 0 on this machine"
    return ""


async def _beside_others(report: Report, cluster: Side, own: Path, others: Others) -> None:
    virtual, direct = (_target(own, address) for address in await _addresses(cluster, "shop"))
    _, encrypted = await _addresses(cluster, "vault")
    here, there = cluster.lab.hosts
    tunnel = _target(_tunnel_of(here), str(tunnel_address(ip(there.address), 0)))
    pairs = {f"beside {name}": {OURS: direct, name: other} for name, other in others.items()}
    pairs["to a virtual IP, and without it"] = {OURS: virtual, DIRECT: direct}
    pairs[f"encrypted, beside {ALONE}"] = {OURS: _target(own, encrypted), ALONE: tunnel}
    async with _serving(_tunnel_of(there)):
        for what, targets in pairs.items():
            await _send(report, f"TCP, {what}", targets)
            await _ask(report, what, targets)


async def _create(
    cluster: Side,
    name: str,
    host: Host,
    networks: Iterable[str],
    *,
    published: bool = False,
    is_server: bool = False,
) -> None:
    """One task on *host*: a web server that its name leads straight to, or one that sleeps."""
    command = ["httpd", "-f"] if is_server else ["sleep", "100000"]
    container = {"Image": IMAGE, "Args": command, "StopSignal": "SIGKILL"}
    ports = [
        {"TargetPort": PORT + n, "PublishedPort": first + n, "Protocol": "tcp", "PublishMode": mode}
        for first, mode in ((PUBLISHED, "ingress"), (HOST_MODE, "host"))
        for n in (0, 1)  # for requests, and for a stream
    ]
    request = {
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": container,
            "Networks": [{"Target": network} for network in networks],
            "Placement": {"Constraints": [f"node.hostname=={host.name}"]},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": {
            "Ports": ports if published else [],
            "Mode": "dnsrr" if is_server else "vip",
        },
    }
    await cluster.create_service(request)
    await cluster.wait_running(name, 1)


async def _addresses(cluster: Side, network: str) -> tuple[str, str]:
    """The virtual IP of `web` on *network*, and its task's own address."""
    (task,) = await cluster.tasks("web")
    attached = {a["Network"]["Spec"]["Name"]: a for a in task["NetworksAttachments"]}[network]
    service = await cluster.call(cluster.first, "GET", "/services/web")
    virtual = {v["NetworkID"]: v["Addr"] for v in service["Endpoint"]["VirtualIPs"]}
    own = attached["Addresses"][0]
    return virtual[attached["Network"]["ID"]].partition("/")[0], own.partition("/")[0]


def _network_of(host: Host) -> Path:
    """That of its one container."""
    (pid,) = host.main_pids()
    return Path(f"/proc/{pid}/ns/net")


def _tunnel_of(host: Host) -> Path:
    return Path(f"/proc/{host.pid}/root{host.run_dir}/netns/{TUNNEL_NAMESPACE}")


def _talk(network: Path, *words: str) -> list[str]:
    return ["nsenter", f"--net={network}", sys.executable, "-m", "scripts.benchmarks.talk", *words]


@asynccontextmanager
async def _serving(network: Path) -> AsyncIterator[None]:
    process = await trio.lowlevel.open_process(_talk(network, "serve", str(PORT)), cwd=ROOT)
    try:
        listening = ["nsenter", f"--net={network}", "ss", "-Hltn", f"sport = {PORT + 1}"]
        await eventually(
            lambda: subprocess.run(listening, capture_output=True, check=True).stdout,
            until=lambda said: bool(said),
        )
        yield
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()


def _target(network: Path, address: str) -> Target:
    return Target(network, (address,), PORT)


async def _run(*words: str) -> Any:
    done = await trio.run_process(_talk(OWN_NETWORK, *words), capture_stdout=True, cwd=ROOT)
    return json.loads(done.stdout)


async def _send(report: Report, what: str, targets: Mapping[str, Target]) -> None:
    """*targets* has that of each side."""
    results = await _run("send", str(SECONDS), *map(str, targets.values()))
    for side, found in zip(targets, results, strict=True):
        report.add(side, what, "Gbit/s", found["bytes"] * 8 / 1e9, better="more")


async def _ask(report: Report, what: str, targets: Mapping[str, Target]) -> None:
    for how, kept in (("by open connections", "kept"), ("by new connections", "new")):
        results = await _run("ask", str(SECONDS), CLIENTS, kept, *map(str, targets.values()))
        for side, found in zip(targets, results, strict=True):
            report.add(side, f"requests {what}, {how}", "1/s", found["requests"], better="more")
            report.add(side, f"99 of 100 answered {what}, {how}", "ms", found["p99"] * 1000)
