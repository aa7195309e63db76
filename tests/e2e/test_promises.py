"""What the README promises, each as a user would see it; three more are in test_faults.py."""

from __future__ import annotations

import pytest
import trio

from scripts.benchmarks.accounts import account
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: A page that says who asks.
PAGE = r'#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n$REMOTE_ADDR"\n'
TELL_CALLER = (
    f"mkdir -p /www/cgi-bin; printf '{PAGE}' > /www/cgi-bin/who; chmod +x /www/cgi-bin/who; "
    "exec httpd -f -p 80 -h /www"
)
QUIET_SECONDS = 30.0


async def test_the_clients_own_address_arrives_whichever_node_it_asks() -> None:
    async with swarm(1, 2) as s:
        create = ("--constraint", "node.hostname==h3", "--publish", "8080:80")
        await s.create("who", *create, command=("sh", "-c", TELL_CALLER))
        for host in s.hosts:
            url = f"http://{host.address}:8080/cgi-bin/who"

            async def ask(url: str = url) -> str:
                done = await s.lab.client("curl", "--silent", "--max-time", "3", url, check=False)
                return done.stdout.strip("[]").removeprefix("::ffff:")

            await eventually(ask, until=bool)
            assert await ask() == s.lab.client_address


async def test_a_cluster_at_rest_writes_nothing_to_its_disks() -> None:
    async with swarm(3, 0) as s:
        await s.create("web", "--replicas", "3", command=("sleep", "100000"))
        start = account(*s.hosts).written_bytes
        assert start > 0

        async def written_while_waiting() -> int:
            before = account(*s.hosts).written_bytes
            await s.first.run("swarmlet", "service", "ls")  # to be read is not a reason to write
            await trio.sleep(QUIET_SECONDS)
            return account(*s.hosts).written_bytes - before

        # What was just done is written, and its segments closed; then there must be a silence.
        await eventually(written_while_waiting, until=lambda count: count == 0, within=150)
