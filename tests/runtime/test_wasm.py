"""A WebAssembly module is a command like any other."""

from __future__ import annotations

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.spec import Namespaces, Resources, User
from tests.runtime.lab import Lab, output, run, wait_for_output
from tests.runtime.modules import (
    COMPONENT,
    GREEDY,
    HELLO,
    LOOP,
    OF_TOMORROW,
    SERVER,
    SITE,
    TRAP,
)
from tests.runtime.test_sessions import read_all

pytestmark = pytest.mark.level4


async def test_a_module_runs_in_its_container(lab: Lab) -> None:
    (lab.layer / "hello.wasm").write_bytes(HELLO)
    (lab.layer / "bin/loop.wasm").write_bytes(LOOP)
    (lab.layer / "trap.wasm").write_bytes(TRAP)
    (lab.layer / "command.wasm").write_bytes(COMPONENT)
    kept = lab.state_dir / "modules"
    async with lab.supervisor() as supervisor:
        for users, user in (("host", "root"), ("private", "app"), ("private", "root")):
            fields = {"namespaces": Namespaces(user=users), "user": User(user=user)}
            assert await run(supervisor, lab.spec("hello.wasm", **fields)) == (3, "hello\n")
            (compiled,) = kept.iterdir()
        code, said = await run(supervisor, lab.spec("/trap.wasm"))
        assert (code, "unreachable" in said) == (134, True)
        assert await run(supervisor, lab.spec("/command.wasm")) == (1, "")
        # What is not what a release of the engine has made is made again.
        compiled.write_bytes(b"old")
        assert await run(supervisor, lab.spec("/hello.wasm")) == (3, "hello\n")
        assert compiled.stat().st_size > 1000
        # So is what has rotted, though the engine would take it.
        compiled.write_bytes(compiled.read_bytes().replace(b"hello", b"jello"))
        assert await run(supervisor, lab.spec("/hello.wasm")) == (3, "hello\n")

        await supervisor.create("c", lab.spec("loop.wasm"), start=True)
        await wait_for_output(supervisor, "c", "hello")
        session = await supervisor.exec("c", lab.spec("/hello.wasm").process)
        assert (await session.wait()).code == 3
        assert (await supervisor.stop("c", grace=60)).code == 128 + 15
        await supervisor.remove("c")


async def test_a_component_answers_http(lab: Lab) -> None:
    (lab.layer / "site.wasm").write_bytes(SITE)
    ask = """
        until printf "GET / HTTP/1.0\\r\\n\\r\\n" | nc 127.0.0.1 9000; do sleep 0.1; done
    """
    async with lab.supervisor() as supervisor:
        site = lab.spec("/site.wasm", env=("PORT=9000",), user=User(user="app"))
        await supervisor.create("c", site, start=True)
        (used,) = await supervisor.stats()
        assert used.group.pids > len(supervisor.driver.processes("c")), "the engine has its threads"
        async with await supervisor.exec("c", lab.spec("sh", "-c", ask).process) as session:
            answer = await read_all(session.stdout)
        assert answer.startswith("HTTP/1.1 201")
        assert answer.endswith("\r\n\r\nhello\n")
        await supervisor.remove("c", force=True)


async def test_a_module_accepts_connections(lab: Lab) -> None:
    (lab.layer / "server.wasm").write_bytes(SERVER)
    ask = "for n in 1 2 3; do until nc 127.0.0.1 9000 </dev/null; do sleep 0.1; done; done"
    async with lab.supervisor() as supervisor:
        server = lab.spec("/server.wasm", env=("PORT=9000",), user=User(user="app"))
        await supervisor.create("c", server, start=True)
        async with await supervisor.exec("c", lab.spec("sh", "-c", ask).process) as session:
            assert await read_all(session.stdout) == "hello\n" * 3
        await wait_for_output(supervisor, "c", "hello")
        assert await output(supervisor, "c") == "hello\n"
        await supervisor.remove("c", force=True)


async def test_the_engine_keeps_within_a_limit_of_processes(lab: Lab) -> None:
    (lab.layer / "loop.wasm").write_bytes(LOOP)
    async with lab.supervisor() as supervisor:
        with pytest.raises(SpecError, match="module needs 5 or more"):
            await supervisor.create("c", lab.spec("/loop.wasm", resources=Resources(pids_max=4)))
        spec = lab.spec("/loop.wasm", resources=Resources(pids_max=5))
        await supervisor.create("c", spec, start=True)
        await wait_for_output(supervisor, "c", "hello")
        (used,) = await supervisor.stats()
        assert used.group.pids == 3, "the init, the module and one thread, on any host"
        await supervisor.remove("c", force=True)


async def test_limits_hold_for_a_module(lab: Lab) -> None:
    (lab.layer / "greedy.wasm").write_bytes(GREEDY)
    async with lab.supervisor() as supervisor:
        limits = Resources(memory_bytes=64 << 20, memory_swap_bytes=64 << 20)
        await supervisor.create("c", lab.spec("/greedy.wasm", resources=limits), start=True)
        status = await supervisor.wait("c")
        assert (status.code, status.oom_killed) == (137, True)
        assert await output(supervisor, "c") == "hello\n"
        await supervisor.remove("c")


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"#!/bin/sh\n", "is not a WebAssembly module"),
        (HELLO[:-20], "the module cannot be compiled: .*unexpected end"),
        (HELLO.replace(b"fd_write", b"fd_wrote"), "cannot be started: .*fd_wrote"),
        (HELLO.replace(b"preview1", b"preview9"), "needs `wasi_snapshot_preview9`; here are"),
        (OF_TOMORROW, "needs `wasi:cli/stdin@0.9.0`; here are WASI 0.1 .* and WASI 0.2"),
        (HELLO.replace(b"_start", b"_begin"), "is a library"),
        (None, "not found in the image"),
    ],
)
async def test_what_cannot_run_says_why(lab: Lab, content: bytes | None, said: str) -> None:
    (lab.layer / "bad.wasm").unlink(missing_ok=True)
    if content is not None:
        (lab.layer / "bad.wasm").write_bytes(content)
    async with lab.supervisor() as supervisor:
        with pytest.raises(RuntimeFailure, match=said):
            await supervisor.create("c", lab.spec("/bad.wasm"), start=True)
        assert supervisor.containers == {}
