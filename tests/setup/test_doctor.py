"""The doctor: what it judges, and what it finds on real hosts with real faults."""

from __future__ import annotations

import json
import math
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from overlay.dockeruser import dropping
from swarmlet.cli.entry import run
from swarmlet.client.sync import Client
from swarmlet.runtime.host import probe as host_probe
from swarmlet.setup import install
from swarmlet.setup.doctor import (
    Finding,
    Status,
    exit_code,
    firewalls,
    kernel,
    machine,
    needed,
    summary,
    traffic,
)
from swarmlet.setup.doctor.findings import NOT_TRIED, feature
from tests.lab import Host, Lab, eventually, residue

ROOT = Path(__file__).parents[2]
GIB = 1 << 30


def status_of(findings: list[Finding], name: str) -> Status:
    [status] = [finding.status for finding in findings if finding.name == name]
    return status


# Judgements.


@pytest.mark.parametrize(
    ("release", "status"),
    [
        ("6.1.0-28-amd64", Status.FOUND),
        ("5.14.0", Status.FOUND),
        ("5.10.0-34-arm64", Status.MISSING),
        ("4.19.0", Status.MISSING),
    ],
)
def test_an_old_kernel_is_named_with_what_is_better(release: str, status: Status) -> None:
    found = kernel.version(release)
    assert found.status is status
    assert bool(found.fix) == (status is not Status.FOUND)


@pytest.mark.parametrize(
    ("name", "bits", "status"),
    [
        ("aarch64", 64, Status.FOUND),
        ("aarch64", 32, Status.MISSING),  # a 32-bit Raspberry Pi OS
        ("riscv64", 64, Status.MISSING),
    ],
)
def test_a_machine_is_named_that_runs_no_containers(name: str, bits: int, status: Status) -> None:
    assert kernel.machine(name, bits).status is status


def test_a_feature_that_failed_says_why_and_what_to_do() -> None:
    results: dict[str, str | None] = dict.fromkeys(kernel.FEATURES)
    results |= {"vxlan": "Unknown device type", "wireguard": "Operation not supported"}
    found = kernel.features(results)
    assert status_of(found, "veth") is Status.FOUND
    assert status_of(found, "vxlan") is Status.MISSING
    assert status_of(found, "wireguard") is Status.DEGRADED
    assert exit_code(found) == 1
    [vxlan] = [finding for finding in found if finding.name == "vxlan"]
    assert vxlan.detail == "Unknown device type"
    assert "modprobe vxlan" in vxlan.fix


@pytest.mark.level4
def test_it_sees_the_security_modules_that_the_runtime_sees(tmp_path: Path) -> None:
    host, found = host_probe(), kernel.probe(tmp_path)
    assert (found["landlock"] is None) == bool(host.landlock), found["landlock"]
    if not host.apparmor:
        assert found["AppArmor"] == "the kernel has none, or has it switched off"


@pytest.mark.level4
def test_it_finds_overlayfs_in_a_folder_with_an_odd_name(tmp_path: Path) -> None:
    (folder := tmp_path / "a,b:c").mkdir()
    assert kernel.probe(folder)["overlayfs"] is None


@pytest.mark.level4
def test_it_runs_no_module_of_the_folder_that_its_user_is_in(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "json.py").write_text("raise SystemExit('not ours')")
    (tmp_path / "state").mkdir()
    monkeypatch.chdir(tmp_path)
    assert "not ours" not in str(kernel.probe(tmp_path / "state"))


def test_who_has_the_kernels_wireguard_lacks_no_other() -> None:
    def found(error: str | None) -> list[str]:
        go = feature("tools", "wireguard-go", "not on the PATH", why="", fix="", optional=True)
        return [f.name for f in needed([feature("kernel", "wireguard", error, why="", fix=""), go])]

    assert found(None) == ["wireguard"]
    assert found("Operation not supported") == ["wireguard", "wireguard-go"]


def test_what_only_root_can_try_is_unknown_and_not_missing() -> None:
    found = kernel.features(dict.fromkeys(kernel.FEATURES, NOT_TRIED))
    assert {finding.status for finding in found} == {Status.UNKNOWN}
    assert exit_code(found) == 0
    assert "run it as root" in summary(found)


VERSION_2 = "30 23 0:26 / {root} rw shared:4 - cgroup2 cgroup2 rw,nsdelegate"
VERSION_1 = "31 23 0:27 / /sys/fs/cgroup/{name} rw - cgroup cgroup rw,{name}"


def test_layouts_of_cgroups(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io memory pids\n")
    pure = kernel.cgroups(VERSION_2.format(root=tmp_path))
    assert {finding.status for finding in pure} == {Status.FOUND}

    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io pids\n")  # a Raspberry Pi
    pi = kernel.cgroups(VERSION_2.format(root=tmp_path))
    assert status_of(pi, "memory") is Status.MISSING
    assert any("cgroup_enable=memory" in finding.fix for finding in pi)

    names = ["cpu,cpuacct", "memory", "pids", "cpuset", "blkio"]
    (tmp_path / "cgroup.controllers").write_text("")
    lines = [VERSION_2.format(root=tmp_path), *(VERSION_1.format(name=name) for name in names)]
    hybrid = kernel.cgroups("\n".join(lines))
    assert status_of(hybrid, "layout") is Status.DEGRADED
    assert status_of(hybrid, "io") is Status.FOUND

    assert status_of(kernel.cgroups("\n".join(lines[1:])), "layout") is Status.MISSING


def test_a_clock_that_was_never_set_or_that_nobody_corrects() -> None:
    assert machine.clock(0.0, False).detail == "it is 1970 here: the clock was never set"
    assert machine.clock(1.8e9, False).status is Status.DEGRADED
    assert machine.clock(1.8e9, True).status is Status.FOUND
    assert machine.clock(1.8e9, None).status is Status.FOUND


def test_disks() -> None:
    folder = Path("/var/lib/swarmlet")
    good = machine.disk(folder, "ext4", 10 * GIB, 1000, 0.001)
    assert {finding.status for finding in good} == {Status.FOUND}
    full = machine.disk(folder, "nfs4", GIB // 10, 1000, 0.2)
    assert [finding.status for finding in full] == [
        Status.MISSING,
        Status.MISSING,
        Status.DEGRADED,
    ]
    assert status_of(machine.disk(folder, "tmpfs", GIB, 0, 0), "space") is Status.MISSING
    assert status_of(machine.disk(folder, "tmpfs", GIB, 5, 0), "file system") is Status.DEGRADED
    broken = machine.disk(folder, "ext4", 10 * GIB, 1000, math.inf)  # nothing is ever written
    assert status_of(broken, "file system") is Status.MISSING


def test_only_chains_that_drop_on_the_way_in_or_through_matter() -> None:
    listing = """\
table ip filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
	}
	chain INPUT {
		type filter hook input priority filter; policy accept;
	}
	chain OUTPUT {
		type filter hook output priority filter; policy drop;
	}
	chain DOCKER {
	}
}
"""
    assert dropping(listing) == ["ip filter FORWARD"]
    beside_docker = listing.replace("chain DOCKER {", "chain DOCKER-USER {")
    assert dropping(beside_docker) == []


def test_a_finding_that_is_amiss_has_its_reason_and_its_remedy() -> None:
    found = feature("tools", "x", "not there", why="y", fix="z", optional=True)
    assert found.as_json() == {
        "group": "tools",
        "name": "x",
        "status": "degraded",
        "detail": "not there",
        "why": "y",
        "fix": "z",
    }


def test_without_root_it_tells_what_it_can(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    run(["doctor", "--json", "--port", "0", "--data-path-port", "0"])
    told = json.loads(capsys.readouterr().out)
    states = {one["name"]: one["status"] for one in told["findings"]}
    assert states["vxlan"] == "unknown"
    assert states["libnftables.so.1"] == states["libnghttp2.so.14"] == "found"
    assert "root" in told["summary"]


@pytest.mark.parametrize(
    ("listen", "port"), [("10.0.0.5:8000", 8000), ("[::]:8000", 8000), ("fd00::5", 7947)]
)
def test_it_looks_at_what_the_installed_daemon_uses(
    listen: str, port: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    unit, config = tmp_path / "swarmlet.service", tmp_path / "swarmlet.toml"
    unit.write_text(install.unit(["/s", "daemon", "--state-dir", "/ssd", "--listen", listen]))
    config.write_text('run_dir = "/run/site"\ndata-path-port = 4790\n')
    monkeypatch.setattr(install, "UNIT", unit)
    monkeypatch.setattr(install, "CONFIG", config)
    asked: list[object] = []

    def examine(*given: object) -> list[Finding]:
        asked.append(given)
        return []

    monkeypatch.setattr("swarmlet.setup.doctor.examine", examine)
    run(["doctor"])
    monkeypatch.chdir("/")
    run(["doctor", "--state-dir", "a", "--run-dir", "b", "--port", "0", "--data-path-port", "0"])
    assert asked == [(Path("/ssd"), Path("/run/site"), port, 4790), (Path("/a"), Path("/b"), 0, 0)]


@pytest.mark.parametrize(
    ("state", "error", "status"),
    [
        ("active", "in use", Status.FOUND),
        ("inactive", "in use", Status.MISSING),
        ("active", "[Errno 13] Permission denied", Status.MISSING),
    ],
)
def test_a_port_is_the_daemons_only_in_a_swarm(
    state: str, error: str, status: Status, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    answers = {"/info": {"Swarm": {"LocalNodeState": state}}, "/networks": []}
    answers["/swarmlet/encryption"] = {}
    monkeypatch.setattr(Client, "get", lambda _, path: answers[path])
    monkeypatch.setattr(machine, "try_port", lambda *_: error)
    with socket.create_server(str(tmp_path / "swarmlet.sock"), family=socket.AF_UNIX):
        found = machine.node_ports(7947, machine.ask(tmp_path))
    assert status_of(found, "port 7947/UDP") is status


def test_a_daemon_that_hangs_is_named_and_its_ports_are_not_blamed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(machine, "ANSWER_SECONDS", 0.01)
    monkeypatch.setattr(machine, "try_port", lambda *_: "in use")
    path = str(tmp_path / "swarmlet.sock")
    with socket.create_server(path, family=socket.AF_UNIX, backlog=1):
        for said in ("did not answer within 0.01 seconds", "accepts no connections"):
            daemon = machine.ask(tmp_path)
            found = machine.answering(daemon) + machine.node_ports(7947, daemon)
            assert [one.status for one in found] == [Status.MISSING, Status.UNKNOWN, Status.UNKNOWN]
            assert found[0].detail.endswith(said)
    assert machine.ask(tmp_path) == machine.Daemon()  # only its socket is left


@pytest.mark.parametrize(
    ("daemon", "opened", "status"),
    [
        (machine.Daemon(), None, Status.MISSING),
        (machine.Daemon(), 4789, Status.FOUND),
        (machine.Daemon(in_swarm=True, data_path_port=4789), None, Status.MISSING),
        (machine.Daemon(in_swarm=True, data_path_port=4790), None, Status.DEGRADED),
        (machine.Daemon(in_swarm=True), None, Status.DEGRADED),
        (machine.Daemon(in_swarm=True), 4790, Status.DEGRADED),
    ],
)
def test_the_port_of_vxlan_is_ours_only_if_a_network_of_ours_has_it(
    daemon: machine.Daemon, opened: int | None, status: Status, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "try_port", lambda *_: "in use")
    monkeypatch.setattr(machine, "vxlan_port", lambda _: opened)
    assert machine.data_port(4789, daemon, Path("/none")).status is status


# Real hosts.


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    async with Lab(1) as lab:
        yield lab.hosts[0]


async def examine(host: Host, *options: str) -> tuple[int, dict[str, dict[str, str]]]:
    program = (
        f"import sys; sys.path.insert(0, {str(ROOT)!r})\n"
        "from swarmlet.cli.entry import run; sys.exit(run(['doctor', *sys.argv[1:]]))"
    )
    argv = [sys.executable, "-c", program, "--json", *options]
    environment = {"PYTHONPATH": str(ROOT)}
    done = await host.run(*argv, check=False, env=environment)
    told = json.loads(done.stdout)
    assert told["exit_code"] == done.code
    return done.code, {one["name"]: one for one in told["findings"]}


@pytest.mark.level4
async def test_a_host_of_the_lab_can_run_swarmlet_and_is_not_changed_by_the_question(
    host: Host,
) -> None:
    code, found = await examine(host, "--state-dir", str(host.state_dir / "new" / "folder"))
    assert code == 0, [one for one in found.values() if one["status"] == "missing"]
    for name in ("overlayfs", "vxlan", "nftables", "PID namespace", "memory", "port 7947/TCP"):
        assert found[name]["status"] == "found", found[name]
    assert await residue(host, purged=True) == []


@pytest.mark.level4
async def test_real_faults_are_found(host: Host) -> None:
    listen = "import socket, time; s = socket.create_server(('', 7947)); time.sleep(600)"
    await host.popen(sys.executable, "-c", listen)
    script = """set -e
    ip link add vx9 type vxlan id 9 dstport 4789 local 127.0.0.1
    ip link set vx9 up
    nft add table inet guard
    nft 'add chain inet guard in { type filter hook input priority 0; policy drop; }'
    hostname localhost
    mkdir /run/state
    """
    await host.run("sh", "-c", script)

    async def is_taken() -> bool:
        return (await host.run("ss", "-Hltn", "sport = 7947")).stdout != ""

    await eventually(is_taken)
    code, found = await examine(host, "--state-dir", "/run/state")
    assert code == 1
    assert found["port 7947/TCP"]["status"] == "missing"
    assert found["port 7947/TCP"]["detail"] == "in use"
    assert found["port 7947/UDP"]["status"] == "found"
    assert found["port 4789/UDP"]["status"] == "missing"
    assert "inet guard in" in found["firewall"]["detail"]
    assert found["host name"]["status"] == "degraded"
    assert found["file system"]["detail"].endswith("forgets its swarm when it reboots")


@pytest.mark.level4
async def test_a_right_that_was_taken_away_is_missed(host: Host) -> None:
    program = f"import sys; sys.path.insert(0, {str(ROOT)!r})\n" + (
        "from swarmlet.cli.entry import run; sys.exit(run(['doctor', '--json']))"
    )
    less = ("setpriv", "--bounding-set=-sys_admin", "--")
    done = await host.run(
        *less, sys.executable, "-c", program, env={"PYTHONPATH": str(ROOT)}, check=False
    )
    found = {one["name"]: one for one in json.loads(done.stdout)["findings"]}
    assert done.code == 1
    for name in ("CAP_SYS_ADMIN", "mount namespace", "overlayfs", "vxlan"):
        assert found[name]["status"] == "missing", found[name]


ALLOWED = "udp dport 4789 accept"


def test_a_firewall_may_open_a_port_in_a_list_or_a_range() -> None:
    for ports in "dport 4789", "dport { 53, 4789 }", "dport 4000-5000", "dports 53,4000:5000":
        assert firewalls.names_port(f"udp {ports} accept", 4789)
    assert not firewalls.names_port("udp dport 47890 counter packets 4789 accept", 4789)
    for verdict in "drop", "reject", 'xt target "REJECT"':
        assert not firewalls.names_port(f"udp dport 4789 {verdict}\n{ALLOWED}", 4789)
    assert firewalls.names_port(f"ip saddr 10.0.0.9 udp dport 4789 drop\n{ALLOWED}", 4789)


def test_a_rule_for_one_protocol_says_nothing_of_the_other() -> None:
    assert not firewalls.names_port('tcp dport 4789 accept comment "udp"', 4789, "udp")
    assert firewalls.names_port(f"tcp dport 4789 drop\n{ALLOWED}", 4789, "udp")
    for both in "meta l4proto { tcp, udp } th dport 4789 accept", "th dport 4789 accept":
        assert firewalls.names_port(both, 4789, "udp")


@pytest.mark.parametrize(
    ("line", "detail"),
    [
        ("iptables-legacy -A INPUT -p tcp --dport 23 -j DROP", "drops nothing by default"),
        (
            "iptables-legacy -P INPUT DROP",
            "iptables-legacy stops port 1/tcp, port 1/udp, port 9/udp",
        ),
        ("ip6tables-legacy -A FORWARD -j DROP", "ip6tables-legacy stops forwarding for containers"),
        ("ip6tables-legacy -P INPUT DROP", "ip6tables-legacy stops clients of published ports"),
        ("iptables-legacy -A INPUT -p tcp --syn -j REJECT", "iptables-legacy stops port 1/tcp"),
        (
            "iptables-legacy -P INPUT DROP; iptables-legacy -A INPUT -p udp -j ACCEPT; "
            "iptables-legacy -A INPUT -s 10.0.0.0/8 -p tcp -m multiport --dports 1,22 -j ACCEPT",
            "iptables-legacy lets the swarm pass",
        ),
        (
            "iptables-legacy -P INPUT DROP; PATH=/nowhere",
            "drops nothing by default; the rules of iptables-legacy were not read",
        ),
    ],
)
@pytest.mark.level4
def test_the_rules_of_iptables_legacy_are_read(line: str, detail: str) -> None:
    program = "from swarmlet.setup.doctor.firewalls import firewall as f; print(f('', 1, 9).detail)"
    command = "unshare", "--net", "sh", "-ec", f'{line}; "$0" -c "$1"', sys.executable, program
    assert subprocess.check_output(command, text=True, cwd=ROOT).strip() == detail


def test_a_host_without_a_name_server_is_told(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(traffic, "RESOLV_CONF", path := tmp_path / "resolv.conf")
    path.write_text("search example.com\n")
    assert traffic.name_servers("network").status is Status.DEGRADED
    path.write_text("nameserver 10.0.0.2\nnameserver fd00::2\n")
    found = traffic.name_servers("network")
    assert (found.status, found.detail) == (Status.FOUND, "10.0.0.2, fd00::2")


@pytest.mark.parametrize(
    ("interface", "error"),
    [
        ("eth0", "port 7947/udp in zone internal or port 4789 in zone internal"),
        ("eth1", None),
        ("eth2", None),
        ("eth3", "port 7947"),
    ],
)
def test_the_zones_of_firewalld_2_are_heeded(interface: str, error: str | None) -> None:
    chains = {  # as version 2.3.1 has them
        "filter_INPUT_POLICIES": (
            'iifname "eth0" jump filter_IN_policy_allow-host-ipv6',
            'iifname "eth0" jump filter_IN_internal',
            'iifname "eth1" jump filter_IN_trusted',
            'iifname "eth1" accept',
            'iifname "eth2" jump filter_IN_work',
            "jump filter_IN_public",
        ),
        "filter_FORWARD_POLICIES": ('iifname "swl-*" oifname "swl-*" accept',),
        "filter_FWD_policy_docker-forwarding": ("accept",),
        "filter_IN_internal_allow": ("tcp dport 7947 accept",),
        "filter_IN_work_allow": ("tcp dport 7947 accept", "udp dport 7947-7950 accept", ALLOWED),
        "filter_IN_public_allow": (ALLOWED,),
    }
    lines = (line for n, rules in chains.items() for line in (f"chain {n} {{", *rules, "}"))
    listing = "\n\t".join(("table inet firewalld {", *lines))
    seen = firewalls._look(Mock(return_value=listing), 7947, 4789, named=(), interface=interface)
    assert seen.error == (error and f"firewalld has no rule for {error}")
    if interface == "eth2":  # UDP 7950 is open, and replicated volumes need TCP
        nft = Mock(return_value=listing)
        seen = firewalls._look(nft, 7947, 4789, named=(), interface=interface, tcp=(7950,))
        assert "port 7950 in zone work" in str(seen.error)


def test_a_state_folder_that_the_user_may_not_see_is_judged_by_its_parent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = [PermissionError(), tmp_path.stat()]
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", Mock(side_effect=answers))
        found = machine.existing(tmp_path / "state")
    assert found == tmp_path
