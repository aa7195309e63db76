"""Containers run by hand at a terminal: its keys, its size and its modes."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.engine.box import both_clients, box
from tests.engine.terminals import SIZE, terminal
from tests.lab import eventually

pytestmark = pytest.mark.level5


@both_clients
async def test_a_terminal_is_attached_detached_and_left_as_it_was(client: str) -> None:
    async with box(client) as b:
        async with terminal(b.host, client, "run", "-it", "--name", "sh", "busybox", "sh") as t:
            before = t.before
            await t.see("# ")
            assert t.modes() != before  # raw: every key is the container's
            t.type("tty; stty size; echo do''ne\n")
            await t.see("/dev/pts/0")
            await t.see("done")
            t.type("A=kept\n")
            t.type("\x10\x11")  # ctrl-p ctrl-q
            assert await t.end() == 0
            assert t.modes() == before
        assert await b.state("sh") == "running"
        words = ("exec", "-it", "--detach-keys", "ctrl-x", "sh", "sh", "-s", "second")
        async with terminal(b.host, client, *words) as t:
            await t.see("# ")
            t.type("\x18")
            await t.end()
        assert "sh -s second" in await b.out("top", "sh")
        async with terminal(b.host, client, "attach", "--detach-keys", "ctrl-x", "sh") as t:
            t.type("\n")
            await t.see("# ")
            t.type("echo $A; exit 7\n")
            await t.see("kept")
            assert await t.end() == 7
        assert (await b.inspect("sh"))["State"]["ExitCode"] == 7


def configured(b, document):
    """The words that run the client with *document* as its config.json."""
    folder = Path(b.lab.folder, "settings")
    folder.mkdir(exist_ok=True)
    (folder / "config.json").write_text(document)
    return "env", f"DOCKER_CONFIG={folder}", b.client


async def detach_by(b, keys, *words):
    """Run *words*, see that ctrl-p gets through at once, and leave by *keys*."""
    async with terminal(b.host, *words) as t:
        t.type("\n")
        await t.see("# ")
        t.type("stty raw -echo; echo ra''w; head -c1 | od -An -tx1; stty sane; echo do''ne\n")
        await t.see("raw\n")
        t.type("\x10")
        await t.see(" 10\n")
        await t.see("done")
        t.type(keys)
        await t.end()


@both_clients
async def test_the_detach_keys_of_config_json_free_ctrl_p(client: str) -> None:
    async with box(client) as b:
        own = configured(b, '{"detachKeys": "ctrl-x,x"}')
        await detach_by(b, "\x18x", *own, "run", "-it", "--name", "sh", "busybox", "sh")
        await detach_by(b, "\x18x", *own, "attach", "sh")
        await detach_by(b, "\x18x", *own, "exec", "-it", "sh", "sh")
        await detach_by(b, "\x19", *own, "exec", "-it", "--detach-keys", "ctrl-y", "sh", "sh")
        assert await b.commands("sh") == ["sh"] * 3
        await b.docker("create", "-it", "--name", "later", "busybox", "sh")
        await detach_by(b, "\x18x", *own, "start", "-ai", "later")
        assert await b.state("later") == "running"


async def test_a_faulty_config_json_leaves_the_default_detach_keys() -> None:
    async with box("swarmlet") as b:
        await b.docker("run", "-dit", "--name", "sh", "busybox", "sh")
        warning = "warning: ignoring detachKeys"
        for document, said in ('{"detachKeys": "ctrl-"}', warning), ("{", "# "):
            async with terminal(b.host, *configured(b, document), "exec", "-it", "sh", "sh") as t:
                await t.see(said)
                t.type("\n")
                await t.see("# ")
                t.type("\x10\x11")
                assert await t.end() == 0


@both_clients
async def test_a_terminal_without_input_is_as_large_and_ctrl_c_is_a_signal(client: str) -> None:
    async with box(client) as b:
        sized = (
            f"until [ \"$(stty size)\" = '{SIZE[0]} {SIZE[1]}' ]; do sleep 0.1; done; echo sized"
        )
        caught = f"trap 'echo caught; exit 9' INT; {sized}; while :; do sleep 0.1; done"
        run = ("run", "-t", "--name", "sh", "busybox", "sh", "-c", caught)
        async with terminal(b.host, client, *run) as t:
            await t.see("sized")
            async with terminal(b.host, client, "exec", "-t", "sh", "sh", "-c", sized) as other:
                await other.see("sized")
                assert await other.end() == 0
            t.type("\x03")
            await t.see("caught")
            assert await t.end() == 9


@both_clients
async def test_a_container_that_ignores_ctrl_c_does_not_keep_the_terminal(client: str) -> None:
    async with box(client) as b:
        script = "trap 'echo ignored' INT; echo ready; while :; do sleep 0.1; done"
        run = ("run", "--name", "deaf", "busybox", "sh", "-c", script)
        async with terminal(b.host, client, *run) as t, trio.open_nursery() as nursery:
            await t.see("ready")

            async def log() -> bytes:
                return (await b.host.api("GET", "/containers/deaf/logs?stdout=1")).body

            async def interrupt() -> None:
                """Each when the last has arrived: one too many would end the client as it exits."""
                while True:
                    before = await log()
                    t.type("\x03")
                    await eventually(log, until=before.__ne__)

            nursery.start_soon(interrupt)
            assert await t.end() == 1
            nursery.cancel_scope.cancel()
        assert await b.state("deaf") == "running"


@both_clients
async def test_a_terminal_has_its_size_before_the_first_command(client: str) -> None:
    async with box(client) as b:
        # Without -i, so that nothing but the creation can tell the size in time.
        async with terminal(b.host, client, "run", "-t", "busybox", "stty", "size") as t:
            await t.see(f"{SIZE[0]} {SIZE[1]}")
        await b.docker("run", "-d", "--name", "idle", "busybox", "sleep", "1000")
        async with terminal(b.host, client, "exec", "-t", "idle", "stty", "size") as t:
            await t.see(f"{SIZE[0]} {SIZE[1]}")
