"""What happens to containers over their lives, and what is told and kept of it."""

from __future__ import annotations

import json
import re
import subprocess
from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

from swarmlet.http.upstream import Upstream
from tests.engine.box import Box, both_clients, box
from tests.lab import eventually

pytestmark = pytest.mark.level5


@both_clients
async def test_what_is_paused_ends_as_politely_as_what_runs(client: str) -> None:
    polite = "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done"
    async with box(client) as b:
        for name, words in (("one", ("stop", "-t", "60")), ("two", ("kill", "-s", "TERM"))):
            await b.docker("run", "-d", "--name", name, "busybox", "sh", "-c", polite)
            await eventually(partial(b.out, "logs", name), until="ready".__eq__)
            await b.docker("pause", name)
            await b.docker(*words, name)
            assert await b.out("wait", name) == "7", words


@both_clients
async def test_the_log_is_there_when_a_start_has_failed(client: str) -> None:
    """That is when it is wanted most."""
    async with box(client) as b:
        one = ("run", "--name", "one", "-p", "8080:80", "busybox", "echo", "precious")
        assert await b.out(*one) == "precious"
        await b.docker("run", "-d", "--name", "two", "-p", "8080:80", "busybox", "sleep", "1000")
        assert "already allocated" in await b.refused("start", "one")
        assert await b.out("logs", "one") == "precious"
        assert await b.out("logs", "--follow", "--tail", "1", "one") == "precious"
        await b.docker("rm", "-f", "two")
        await b.docker("start", "--attach", "one")
        assert await b.out("logs", "one") == "precious\nprecious"


async def test_who_follows_what_restarts_always_gets_the_log() -> None:
    """However the question and the restart fall together."""
    async with box("swarmlet") as b:
        await b.docker("run", "--name", "one", "busybox", "echo", "said")
        for number in range(1, 13):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(b.docker, "restart", "one"))
                said = (await b.docker("logs", "--follow", "one")).stdout.splitlines()
            assert len(said) in (number, number + 1)


@both_clients
async def test_kill_ends_a_row_of_crashes_also_between_two_of_them(client: str) -> None:
    async with box(client) as b:
        await b.docker("run", "-d", "--name", "one", "--restart", "always", "busybox", "false")
        look = partial(b.out, "inspect", "-f", "{{.RestartCount}} {{.State.Status}}", "one")

        async def peek() -> str:
            """The same without a client, whose start would use up a part of the pause."""
            shown = json.loads((await b.host.api("GET", "/containers/one/json")).body)
            return f"{shown['RestartCount']} {shown['State']['Status']}"

        # From the seventh on there are six seconds between them, and more each time.
        found = await eventually(peek, until=re.compile(r"([7-9]|\d\d) restarting").fullmatch)
        assert await b.out("kill", "one") == "one"
        assert await b.out("wait", "one") == "1"
        # With 1 it was between two runs, though a slow client may have come a pause later.
        count, status = (await look()).split()
        assert (int(count) >= int(found.split()[0]), status) == (True, "exited")
        assert "is not running" in await b.refused("kill", "one")


@both_clients
async def test_wait_and_attach_end_with_the_run_though_another_follows(client: str) -> None:
    async with box(client) as b:
        again = ("--restart", "always", "busybox", "sh", "-c", "sleep 1; exit 3")
        await b.docker("run", "-d", "--name", "one", *again)
        assert await b.out("wait", "one") == "3"
        # This run lasts until the client has heard it: between two there is nothing to attach to.
        script = "until rm /end 2>/dev/null; do echo runs; sleep 0.1; done; exit 3"
        await b.docker("run", "-d", "--name", "two", *again[:-1], script)
        attached = await b.host.popen(client, "attach", "--no-stdin", "two", stdout=subprocess.PIPE)
        assert attached.outer.stdout is not None
        with trio.fail_after(60):
            assert await attached.outer.stdout.receive_some()
            pid = await b.out("inspect", "-f", "{{.State.Pid}}", "two")
            await b.host.run("touch", f"/proc/{pid}/root/end")
            assert await attached.wait() == 3
        await attached.outer.stdout.aclose()
        async with trio.open_nursery() as nursery:
            for policy in ("no", "on-failure", "always", "unless-stopped"):
                nursery.start_soon(wait_for_two_ends_and_the_removal, b, policy)


async def wait_for_two_ends_and_the_removal(b: Box, policy: str) -> None:
    """`next-exit` is the end of one run, whatever follows; `removed` outlasts them all."""
    name = f"policy-{policy}"
    script = "test -e /ran && exec sleep 1000; touch /ran; exit 3"
    options = "--name", name, "--restart", policy, "--network", "none"
    await b.docker("create", *options, "busybox", "sh", "-c", script)
    async with AsyncExitStack() as stack:

        async def wait(condition: str) -> Upstream:
            """The head of the answer says that the daemon has begun to wait."""
            waiting = Upstream(await trio.open_unix_socket(b.host.socket))
            stack.push_async_callback(waiting.aclose)
            head = await waiting.request("POST", f"/containers/{name}/wait?condition={condition}")
            assert head.status == 200
            return waiting

        async def code(waiting: Upstream) -> object:
            with trio.fail_after(60):
                return json.loads(await waiting.receive())["StatusCode"]

        first, removed = await wait("next-exit"), await wait("removed")
        await b.docker("start", name)
        assert await code(first) == 3, policy
        await b.wait_state(name, "exited" if policy == "no" else "running")
        second = await wait("next-exit")
        await b.docker("start", name)  # nothing to one that runs
        await b.docker("rm", "-f", name)
        assert (await code(second), await code(removed)) == (137, 137), policy
