"""Nobody notices that tasks come, are replaced and go: servers that listen late and end at once.

`scripts/test --long` goes on until ten thousand requests were answered each way.
"""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.e2e.client import Crowd, Place
from tests.e2e.cluster import Swarm, swarm
from tests.e2e.netmodel import ipv6_of
from tests.e2e.shared import shared_swarm
from tests.e2e.test_mesh_ipv6 import give_ipv6, give_lan_ipv6
from tests.lab import eventually
from tests.seeds import IS_LONG

pytestmark = pytest.mark.level5

#: A busy machine has time for half of them in one update and drain; a second one takes as long.
REQUESTS = 10_000
ANSWERED_LEAST = REQUESTS if IS_LONG else 300
#: Slow to listen, and away as soon as it is told to end.
SERVE = """
trap 'exit 0' TERM
hostname > /tmp/index.html
sleep 1
httpd -f -p 80 -h /tmp &
wait
"""
#: Takes four seconds for an answer, and says when it begins with it.
SLOW = r"""
mkdir -p /tmp/cgi-bin
cat > /tmp/cgi-bin/long <<'END'
#!/bin/sh
touch /told/begun
printf 'Status: 200 OK\r\n\r\n'
sleep 4
echo whole
END
chmod +x /tmp/cgi-bin/long
trap 'exit 0' TERM
httpd -f -p 80 -h /tmp &
wait
"""
#: Asks for the service by its name, from within; it counts what it loses.
ASK = """
n=0
while :; do
  wget -q -O /dev/null http://web/ || echo lost after $n
  n=$((n + 1))
  [ $((n % 100)) = 0 ] && echo asked $n
  usleep 20000
done
"""


@pytest.mark.parametrize("proxied", [False, True] if IS_LONG else [False])
async def test_no_request_is_lost_while_tasks_come_and_go(proxied: bool) -> None:
    """Neither by a published port of any node, nor by the virtual IP from within; IPv4 or IPv6.

    Clients of IPv6 are *proxied* by the daemons where the ingress network has IPv4 alone.
    """
    async with swarm(1, 2) as s:
        h1 = s.first
        await (give_lan_ipv6(s) if proxied else give_ipv6(s))
        await h1.run("swarmlet", "network", "create", "--driver", "overlay", "--ipv6", "shop")
        publish = ("--publish", "8080:80", "--network", "shop", "--replicas", "2")
        await s.create("web", *publish, command=("sh", "-c", SERVE))
        here = ("--network", "shop", "--constraint", "node.hostname==h1")
        await s.create("ask", *here, command=("sh", "-c", ASK))
        by_ipv6 = [Place(f"{host.name} by IPv6", ipv6_of(host.name)) for host in s.hosts]
        clients = [
            Crowd(s.lab.lan, [*s.hosts, *by_ipv6], 8080, REQUESTS),
            Crowd(await _sandbox_of(s, "ask"), await _virtual_ips(s, "web"), 80, REQUESTS),
        ]
        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(client.run)
            colour = 0
            while not colour or min(client.answered for client in clients) < ANSWERED_LEAST:
                colour += 1
                await _scale(s, 6)
                monitor = ("--update-monitor", "500ms", "--update-parallelism", "2")
                change = ("--env-add", f"COLOUR={colour}", *monitor)
                await h1.run("swarmlet", "service", "update", *change, "web")
                await h1.run("swarmlet", "node", "update", "--availability", "drain", "h2")
                await eventually(
                    lambda: s.hosts_of("web"), until=lambda on: len(on) == 6 and "h2" not in on
                )
                await _scale(s, 2)
                await h1.run("swarmlet", "node", "update", "--availability", "active", "h2")
            await eventually(partial(_said, s), until=lambda text: "asked 100" in text)
            await trio.sleep(1.0)  # whoever is refused late would be so now
            nursery.cancel_scope.cancel()
        for client in clients:
            print(f"{client.answered} requests answered at port {client.port}, {colour} updates")
            assert not client.failures, (
                f"{len(client.failures)} of {client.answered}: {client.failures}"
            )
        said = await _said(s)
        assert "lost" not in said, said


async def test_a_long_answer_ends_before_its_server_is_stopped() -> None:
    async with shared_swarm(workers=1) as s:
        patient = ("--publish", "8080:80", "--drain-connections", "1m")
        there = ("--mount", "source=told,target=/told", "--constraint", "node.hostname==h2")
        await s.create("web", *patient, *there, command=("sh", "-c", SLOW))
        await eventually(partial(s.ask, s.first))
        url = f"http://{s.first.address}:8080/cgi-bin/long"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_scale_soon, s)
            answer = await s.lab.client("curl", "--silent", "--show-error", url)
        assert answer.stdout == "whole\n"
        await eventually(lambda: s.running("web"), until=lambda tasks: not tasks)


async def _scale_soon(s: Swarm) -> None:
    await eventually((s.hosts[1].state_dir / "volumes/told/_data/begun").exists)
    await _scale(s, 0)


async def test_a_port_that_nothing_listens_on_is_named() -> None:
    async with shared_swarm() as s:
        await s.create("web", "--publish", "8080:80", "--publish", "8081:81")
        await s.ask_until(s.first, {(await s.running("web"))[0]["ID"][:12]})
        told = await eventually(
            lambda: s.tasks("web"), until=lambda tasks: "port" in tasks[0]["Status"]["Message"]
        )
        assert told[0]["Status"]["Message"] == "started; nothing listens on port 81"
        assert told[0]["Status"]["State"] == "running"
        listed = (await s.first.run("swarmlet", "service", "ps", "web")).stdout
        assert "nothing listens on port 81" in listed


async def _said(s: Swarm) -> str:
    """By who asks from within."""
    return (await s.first.run("swarmlet", "service", "logs", "--raw", "ask")).stdout


async def _sandbox_of(s: Swarm, service: str) -> Path:
    """The network namespace of the first task of *service*, which is on h1."""
    (task,) = await s.running(service)
    return s.first.outside(f"{s.first.run_dir}/netns/{task['ID']}")


async def _virtual_ips(s: Swarm, service: str) -> list[Place]:
    """That of IPv4 and that of IPv6."""
    said = await s.first.run("swarmlet", "exec", "ask", "nslookup", f"{service}.")
    found = re.findall(r"Name:.*\nAddress: (\S+)", said.stdout)
    assert sorted(":" in address for address in found) == [False, True], said
    return [Place(address, address) for address in found]


async def _scale(s: Swarm, replicas: int) -> None:
    await s.first.run("swarmlet", "service", "scale", f"web={replicas}")
