"""Work that goes on while something is done to a swarm, and that must not notice."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from functools import partial

import trio

from tests.e2e.client import Client
from tests.e2e.cluster import Swarm
from tests.lab import eventually

#: After a restart: so long had the leader, or a balancer, a wrong idea of the host once.
WATCHED_SECONDS = 4.0
ANYWHERE, ONE_PLACE, STORE = 8080, 8081, 8082
SERVE = "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp"
ASK = """
while :; do
  wget -q -O /dev/null http://only/ && echo kept || echo lost
  usleep 100000
done
"""
#: Keeps what it is given, in order, and shows it at /written.
KEEP = r"""
mkdir -p /tmp/cgi-bin
printf '#!/bin/sh\necho $QUERY_STRING >> /tmp/written\nprintf "Status: 200 OK\\r\\n\\r\\n"\n' \
  > /tmp/cgi-bin/keep
chmod +x /tmp/cgi-bin/keep
exec httpd -f -p 80 -h /tmp
"""
#: Counts in its memory: a second copy of it, or a new one, would begin again.
WRITE = """
n=0
while :; do
  n=$((n + 1))
  wget -q -O /dev/null "http://store/cgi-bin/keep?$n" && echo $n kept || echo $n lost
  usleep 50000
done
"""
INSIDE = ("--network", "shop")
#: A daemon may take ten seconds to start where tests run: as long as a lookup waits otherwise.
#: Whoever is refused does not wait, and has lost.
PATIENT = (*INSIDE, "--dns-option", "timeout:30")
#: Each with its command and options. On h1, which is the last to be upgraded, nobody else serves
#: what only is there.
SERVERS = {
    "web": (SERVE, "--mode", "global", "--publish", f"{ANYWHERE}:80"),
    "only": (SERVE, *INSIDE, "--publish", f"{ONE_PLACE}:80", "--constraint", "node.hostname==h1"),
    "store": (KEEP, *INSIDE, "--publish", f"{STORE}:80"),
}
ASKERS = {"asker": (ASK, *PATIENT, "--mode", "global"), "writer": (WRITE, *PATIENT)}


@asynccontextmanager
async def traffic(s: Swarm, *, every: float = 0.01) -> AsyncIterator[None]:
    """200 requests a second to published ports, others by name on every host, and a writer.

    Fewer if *every*, the pause of each of the two clients, is longer. Afterwards no task has moved,
    and no request was lost.
    """
    await s.first.run("swarmlet", "network", "create", "--driver", "overlay", "shop")
    for services in (SERVERS, ASKERS):
        async with trio.open_nursery() as nursery:
            for name, (command, *options) in services.items():
                nursery.start_soon(partial(s.create, name, *options, command=("sh", "-c", command)))
    before = await _tasks(s)
    clients = [Client(s.lab.dialer(), s.hosts, port, every) for port in (ANYWHERE, ONE_PLACE)]
    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(client.run)
        yield
        # On a busy machine each request takes its time.
        await eventually(lambda: min(client.answered for client in clients) > 500)
        await eventually(lambda: _written(s), until=lambda written: len(written) > 100)
        nursery.cancel_scope.cancel()
    assert await _tasks(s) == before
    for client in clients:
        client.dialer.close()
    epoch = time.time() - time.monotonic()
    lost = [
        f"{datetime.fromtimestamp(epoch + failure.began, UTC)} port {client.port} {failure}"
        for client in clients
        for failure in client.failures
    ]
    kept = []
    for name in ASKERS:
        logs = await s.first.run("swarmlet", "service", "logs", "--timestamps", name)
        for line in logs.stdout.splitlines():
            words = line.split()  # 2026-12-22T14:39:45.186553309Z writer.1.94y8p@h1 | 17 kept
            if words[-1] == "kept":
                kept.append(words[-2])
            else:
                lost.append(line)
    assert not lost, "\n".join(lost)
    written = await _written(s)
    assert written == sorted(set(written)), "a second writer was there"
    assert {int(number) for number in kept if number != "|"} <= set(written)


async def _written(s: Swarm) -> list[int]:
    """What the writer's store was given."""
    answer = await s.lab.client("curl", "-s", f"{s.first.address}:{STORE}/written")
    return [int(number) for number in answer.stdout.split()]


async def _tasks(s: Swarm) -> list[tuple[str, str]]:
    """Which task runs where."""
    services = (*SERVERS, *ASKERS)
    return [(task["ID"], task["NodeID"]) for name in services for task in await s.running(name)]
