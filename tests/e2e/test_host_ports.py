"""What a host has stays its own: the ports of its programs, and the addresses of its cards."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import SERVE_NAME, swarm, wait_listening
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5


async def exposed_at(host: Host, port: str) -> list[str]:
    """The rows of `net exposed` for *port*, of all nodes."""
    row = "{{.Port}} {{.Node}} {{.Address}}: {{.Target}}: {{.Rule}}"
    rows = (await host.run("swarmlet", "net", "exposed", "--format", row)).stdout.splitlines()
    return sorted(row.removeprefix(f"{port} ") for row in rows if row.startswith(f"{port} "))


async def test_a_program_keeps_its_port_and_the_other_nodes_serve_it(tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text("the host's\n")
    serve = ("busybox", "httpd", "-f", "-p", "8080", "-h", str(tmp_path))
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        program = await h1.popen(*serve)
        await s.ask_until(h1, {"the host's"})
        (of_program,) = await exposed_at(h1, "8080/tcp")
        assert re.fullmatch(r"h1 \*: busybox \(pid \d+\): the program listens there", of_program)
        await s.create("web", "--publish", "8080:80", command=SERVE_NAME)
        (task,) = await s.running("web")
        name = task["ID"][:12]
        await s.ask_until(h2, {name})
        assert await s.ask(h1) == "the host's"
        doctor = await h2.run("swarmlet", "doctor", "--run-dir", str(h2.run_dir), check=False)
        assert re.search(r"found +port 4789/UDP +in use by the daemon", doctor.stdout)
        said = await eventually(
            lambda: h1.run("swarmlet", "service", "ps", "--no-trunc", "web"),
            until=lambda done: "port 8080/tcp on node h1 belongs to busybox (pid" in done.stdout,
        )
        assert "Running" in said.stdout
        (shown,) = json.loads((await h1.run("swarmlet", "service", "inspect", "web")).stdout)
        assert "stop that program, or publish another port" in shown["Warnings"][0]
        assert await exposed_at(h1, "8080/tcp") == [
            f"{of_program}, in the way of what is published",
            "h2 *: tasks of web, port 80: service web: --publish 8080:80",
        ]
        # Its end is noticed, and so is another one, also while the service has no task.
        await program.kill()
        await s.ask_until(h1, {name})
        await h1.run("swarmlet", "service", "scale", "--detach", "web=0")
        refused = ("curl", "--silent", "--max-time", "3", f"http://{h1.address}:8080/")
        await eventually(
            lambda: s.lab.client(*refused, check=False), until=lambda done: done.code == 7
        )
        await h1.popen(*serve)
        await s.ask_until(h1, {"the host's"})
        # One at an address of IPv6 has the port there, and there alone.
        await h2.run("sysctl", "-qw", "net.ipv6.conf.lo.disable_ipv6=0")
        await h2.run("ip", "address", "add", "fd00::5", "dev", "lo", "nodad")
        await h2.popen(*(word.replace("8080", "[fd00::5]:8080") for word in serve))
        await eventually(
            lambda: h2.run("curl", "-sm3", "http://[fd00::5]:8080/", check=False),
            until=lambda done: done.stdout == "the host's\n",
        )
        rows = await exposed_at(h1, "8080/tcp")
        assert "h2 *: tasks of web, port 80: service web: --publish 8080:80" in rows
        assert any(re.fullmatch(r"h2 fd00::5: busybox .* in the way .*", row) for row in rows)


async def test_ports_that_lead_nowhere_or_are_on_the_loopback_are_not_exposed() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "--internal", "shut")
        services: dict[str, tuple[str, ...]] = {
            "open": ("--publish", "mode=host,published=8080,target=80"),
            "shut": ("--publish", "mode=host,published=8081,target=80", "--network", "shut"),
            "near": ("--publish", "ip=127.0.0.1,published=8082,target=80"),
            "bare": ("--publish", "mode=host,published=80,target=80", "--network", "host"),
        }
        places = "ip=10.99.0.5", "ip=fd00:99::/64", "iface=lan1", f"ip={h1.address},iface=lan1"
        later = [f"--publish={at},published=809{n},target=80" for n, at in enumerate(places)]
        services["open"] += (*later, "--publish=ip=0.0.0.0,published=8083,target=80")
        for name, flags in services.items():
            await s.create(name, *flags, command=SERVE_NAME)
        assert await exposed_at(h1, "8080/tcp")
        await eventually(lambda: s.ask(h1, 8083))
        assert not await exposed_at(h1, "8081/tcp")
        lan = "-d", "macvlan", "--scope=swarm", "-o", "parent=eth0", "--subnet=192.168.79.0/24"
        await h1.run("docker", "network", "create", *lan, "--attachable", "lan")
        await h1.run("docker", "run", "-d", "--network=lan", "-p8084:80", "busybox", *SERVE_NAME)
        shown = (await h1.run("docker", "ps", "--format", "{{.Ports}}")).stdout
        assert re.findall(r":(\d+)->", shown) == ["8080"]
        assert not await exposed_at(h1, "8082/tcp")
        assert "127.0.0.1:8082->80/tcp" in (await h1.run("swarmlet", "service", "ls")).stdout
        (row,) = await eventually(lambda: exposed_at(h1, "80/tcp"), until=bool)
        assert row.endswith("the program listens there")
        assert "published=809" not in (await h1.run("swarmlet", "net", "exposed")).stdout
        card = "ip link add lan1 type bridge; sysctl -qw net.ipv6.conf.lan1.disable_ipv6=0; "
        card += "ip address add 10.99.0.5 dev lan1; ip address add fd00:99::5 dev lan1"
        await h1.run("sh", "-ec", card)
        listed = (await h1.run("swarmlet", "net", "exposed")).stdout
        assert listed.count("published=809") == len(places)
        for flag in (*later, "--publish=mode=host,published=8080,target=80"):
            assert flag.replace("=", " ", 1) in listed
        await h1.run("docker", "run", "-d", "-p10.99.0.5:85:80/udp", "busybox", *SERVE_NAME)
        (row,) = await exposed_at(h1, "85/udp")
        assert row.endswith("--publish 10.99.0.5:85:80/udp")
        await h1.popen("busybox", "httpd", "-f", "-p", "0.0.0.0:8091")  # published by IPv6 alone
        (row,) = await eventually(
            lambda: exposed_at(h1, "8091/tcp"), until=lambda rows: "busybox" in str(rows)
        )
        assert re.fullmatch(r"h1 0\.0\.0\.0: busybox .* in the way .*", row)


async def test_a_card_with_the_addresses_of_a_network_is_told() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        await h1.run("swarmlet", "network", "create", "-d", "bridge", "yard")
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        for card, address in (("lan1", "172.18.0.9/24"), ("lan2", "10.128.0.9/24")):
            await h1.run("ip", "link", "add", card, "type", "bridge")
            await h1.run("ip", "address", "add", address, "dev", card)
        listed = await eventually(
            lambda: h1.run("swarmlet", "network", "ls"),
            until=lambda done: "(lan1)" in done.stderr and "(lan2)" in done.stderr,
        )
        assert "yard" in listed.stdout
        doctor = await h1.run(
            "swarmlet", "doctor", "--problems", "--run-dir", str(h1.run_dir), check=False
        )
        assert "containers do not reach what is there" in doctor.stdout
        made = await h1.run("swarmlet", "network", "create", "-d", "bridge", "field")
        assert made.stdout
        shown = await h1.run("swarmlet", "network", "inspect", "field")
        assert "Warnings" not in shown.stdout
        subnet = json.loads(shown.stdout)[0]["IPAM"]["Config"][0]["Subnet"]
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "--subnet", subnet, "twin")
        await s.create("web", "--network", "twin")
        assert f"{subnet} (network twin)" in (await h1.run("swarmlet", "network", "ls")).stderr


async def test_a_reboot_leaves_each_port_with_whoever_had_it():
    async with swarm(1, 0) as s:
        (h1,) = s.hosts
        run = "swarmlet", "run", "-d", "--restart=always", "--stop-timeout=0"
        serve = "busybox", "httpd", "-f", "-h", "/var/www"
        await h1.run(*run, "--name=replaced", "-p", "8080:80", *serve)
        await h1.run("swarmlet", "stop", "replaced")
        await h1.run(*run, "--name=keeper", "-p", "8081:80", *serve)
        await s.create("web", "-p", "8080:80", "-p", "8081:80", command=SERVE_NAME)
        await h1.run("swarmlet", "restart", "keeper")
        await h1.reboot()
        await h1.start_daemon()
        await h1.wait_ready()
        error = partial(h1.run, "swarmlet", "inspect", "-f", "{{.State.Error}}", "replaced")
        await eventually(error, until=lambda said: "used by service web" in said.stdout)
        kept = partial(h1.run, "curl", "-sm5", f"{h1.address}:8081")
        await eventually(kept, until=lambda said: said.stdout.strip() == "It works.")
        await h1.run("swarmlet", "stop", "keeper")
        refused = await h1.run("swarmlet", "start", "keeper", check=False)
        assert "used by service web" in refused.stderr


async def test_neither_a_local_user_nor_a_client_of_the_ingress_gets_more_than_others() -> None:
    rules = "printf 'D:127.0.0.1\\n' > /tmp/rules"  # so an answer shows that it was not loopback
    serve = (
        f"{rules}; echo web > /tmp/index.html; exec httpd -f -p 0.0.0.0:80 -c /tmp/rules -h /tmp"
    )
    nobody = "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"
    async with swarm(1, 0) as s:
        (h1,) = s.hosts
        await h1.popen(*nobody, "busybox", "httpd", "-f", "-p", "8081", "-h", "/")
        await wait_listening(h1, 8081)
        options = "-p", "8080:80", "-p", "8081:80", "--label", "swarmlet.routes=/ 80"
        await s.create("web", *options, command=("sh", "-c", serve))
        await h1.popen(*nobody, "busybox", "httpd", "-f", "-p", "8080", "-h", "/")
        await wait_listening(h1, 8080)
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        await s.create("other", "-p", "8082:80")  # the rules have followed a look at the ports
        assert await s.ask(h1, 8080) == "web"
        assert "404" in await s.ask(h1, 8081), "it was first there"
        await h1.popen("swarmlet", "ingress", "serve")
        await s.ask_until(h1, {"web"}, 80)
