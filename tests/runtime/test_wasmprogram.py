"""WebAssembly modules on a host that has the program `wasmtime`, and not the package.

wasmtime.c is a stand-in for the program, with the same options and the same engine.
"""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.host import probe
from swarmlet.runtime.spec import Mount, Namespaces, PathRule, Resources, User
from tests.runtime.lab import Lab, output, run, wait_for_output
from tests.runtime.modules import (
    COMPONENT,
    GREEDY,
    HELLO,
    LOOP,
    PATIENT_SERVER,
    SITE,
    TELL,
    TRAP,
)
from tests.runtime.standin import LIBRARY, build, compiled
from tests.runtime.test_sessions import read_all

pytestmark = pytest.mark.level4


@pytest.fixture
def program(lab: Lab) -> Path:
    """The stand-in, as the only engine of the lab's host."""
    return install(lab)


def install(lab: Lab, release: str = "36.0.2") -> Path:
    program = build(lab.base / "opt", release)
    lab.host = dataclasses.replace(probe(), packages=(), search=f"/nowhere:{program.parent}")
    return program


async def test_the_program_runs_modules_where_the_package_is_missing(
    lab: Lab, program: Path
) -> None:
    (lab.layer / "hello.wasm").write_bytes(HELLO)
    (lab.layer / "bin/loop.wasm").write_bytes(LOOP)
    (lab.layer / "trap.wasm").write_bytes(TRAP)
    (lab.layer / "command.wasm").write_bytes(COMPONENT)
    kept = lab.state_dir / "modules"
    async with lab.supervisor() as supervisor:
        for users, user in (("private", "app"), ("host", "root"), ("private", "root")):
            fields = {"namespaces": Namespaces(user=users), "user": User(user=user)}
            assert await run(supervisor, lab.spec("hello.wasm", **fields)) == (3, "hello\n")
            (compiled,) = kept.iterdir()
        if supervisor.host.landlock:
            spec = lab.spec("hello.wasm", landlock=(PathRule(path="/"),))
            assert await run(supervisor, spec) == (3, "hello\n")
        # What a power cut has emptied is made again.
        compiled.write_bytes(b"")
        assert await run(supervisor, lab.spec("/hello.wasm")) == (3, "hello\n")
        assert compiled.stat().st_size > 1000
        # So is what has rotted.
        whole = compiled.read_bytes()
        compiled.write_bytes(whole[:500] + bytes([whole[500] ^ 1]) + whole[501:])
        assert await run(supervisor, lab.spec("/hello.wasm")) == (3, "hello\n")
        assert compiled.read_bytes() == whole
        code, said = await run(supervisor, lab.spec("/trap.wasm"))
        assert (code, "unreachable" in said) == (134, True)
        assert await run(supervisor, lab.spec("/command.wasm")) == (1, "")

        await supervisor.create("c", lab.spec("loop.wasm"), start=True)
        await wait_for_output(supervisor, "c", "hello")
        session = await supervisor.exec("c", lab.spec("/hello.wasm").process)
        assert (await session.wait()).code == 3
        assert (await supervisor.stop("c", grace=60)).code == 128 + 15
        await supervisor.remove("c")


async def test_a_module_gets_arguments_environment_and_folders(lab: Lab, program: Path) -> None:
    volume = lab.base / "volume"
    volume.mkdir()
    (volume / "name").write_text("from a volume\n")
    (volume / "tell.wasm").write_bytes(TELL)
    (lab.layer / "tell.wasm").write_bytes(TELL)
    mount = Mount(type="bind", source=str(volume), target="/etc")
    env = ("A=1 2", "LD_PRELOAD=/none.so", "HOME=/root", "PATH=/bin")
    async with lab.supervisor() as supervisor:
        # The second is not in the image: the program compiles it in the container.
        for path in ("/tell.wasm", "/etc/tell.wasm"):
            told = await run(
                supervisor, lab.spec(path, "--env=B=2", "", "ö", env=env, mounts=(mount,))
            )
            code, words = told[0], told[1].split("\0")
            assert (code, words[:4], words[-1]) == (
                0,
                [path, "--env=B=2", "", "ö"],
                "from a volume\n",
            )
            assert sorted(words[4:-1]) == sorted(env)


async def test_servers_have_a_port(lab: Lab, program: Path) -> None:
    (lab.layer / "site.wasm").write_bytes(SITE)
    (lab.layer / "server.wasm").write_bytes(PATIENT_SERVER)
    ask = 'until printf "GET / HTTP/1.0\r\n\r\n" | nc 127.0.0.1 9000; do sleep 0.1; done'
    async with lab.supervisor() as supervisor:
        for module, answer in (("site", "the stand-in\n"), ("server", "hello\n")):
            spec = lab.spec(f"/{module}.wasm", env=("PORT=9000",), user=User(user="app"))
            await supervisor.create("c", spec, start=True)
            async with await supervisor.exec("c", lab.spec("sh", "-c", ask).process) as session:
                assert (await read_all(session.stdout)).endswith(answer)
            await supervisor.remove("c", force=True)


async def test_limits_hold_for_the_program(lab: Lab, program: Path) -> None:
    (lab.layer / "greedy.wasm").write_bytes(GREEDY)
    async with lab.supervisor() as supervisor:
        limits = Resources(memory_bytes=64 << 20, memory_swap_bytes=64 << 20)
        await supervisor.create("c", lab.spec("/greedy.wasm", resources=limits), start=True)
        status = await supervisor.wait("c")
        assert (status.code, status.oom_killed) == (137, True)
        assert await output(supervisor, "c") == "hello\n"
        await supervisor.remove("c")


async def test_a_container_cannot_write_to_the_program(lab: Lab, program: Path) -> None:
    (lab.layer / "loop.wasm").write_bytes(LOOP)
    # What the engine has open: the folder with its program, and the compiled module.
    write = """
        for fd in /proc/[0-9]*/fd/*; do
            [ -e $fd/wasmtime ] && { touch $fd/new || true >> $fd/wasmtime || echo folder; }
            [ -f $fd ] && { true >> $fd || echo file; }
        done 2>/dev/null
    """
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("/loop.wasm"), start=True)
        await wait_for_output(supervisor, "c", "hello")
        async with await supervisor.exec("c", lab.spec("sh", "-c", write).process) as session:
            assert sorted((await read_all(session.stdout)).split()) == ["file", "folder"]
        await supervisor.remove("c", force=True)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"#!/bin/sh\n", "is not a WebAssembly module"),
        (HELLO[:-20], "the module cannot be compiled: .*unexpected end"),
        (HELLO.replace(b"_start", b"_begin"), "is a library"),
        (None, "not found in the image"),
    ],
)
async def test_what_cannot_run_says_why(
    lab: Lab, program: Path, content: bytes | None, said: str
) -> None:
    (lab.layer / "bad.wasm").unlink(missing_ok=True)
    if content is not None:
        (lab.layer / "bad.wasm").write_bytes(content)
    await refused(lab, "/bad.wasm", said)


async def refused(lab: Lab, module: str, said: str) -> None:
    async with lab.supervisor() as supervisor:
        with pytest.raises(RuntimeFailure, match=said):
            await supervisor.create("c", lab.spec(module), start=True)
        assert supervisor.containers == {}


async def test_a_program_that_does_not_work_says_why(lab: Lab) -> None:
    (lab.layer / "hello.wasm").write_bytes(HELLO)
    (lab.layer / "server.wasm").write_bytes(PATIENT_SERVER)
    extra = "swarmlet\\[wasm\\]"
    program = install(lab, "47.0.0")
    await refused(lab, "/server.wasm", f"wasmtime 47 gives modules no socket .*{extra}")
    program = install(lab, "24.0.0")
    await refused(lab, "/hello.wasm", f"is not wasmtime 25 or newer: wasmtime 24.0.0 .*{extra}")
    (program.parent / LIBRARY).unlink()
    await refused(lab, "/hello.wasm", f"{program} .*{LIBRARY}: cannot open .*{extra}")
    machine = bytearray(program.read_bytes())
    machine[18:20] = b"\x08\0"  # elf(5): e_machine
    program.write_bytes(machine)
    await refused(lab, "/hello.wasm", f"it is built for mips, this host is .*{extra}")
    program.write_text("#!/bin/sh\nexec wasmtime\n")
    await refused(lab, "/hello.wasm", f"it is a script .*{extra}")
    program.unlink()
    await refused(
        lab, "/hello.wasm", f"no engine for WebAssembly .*{extra}.* or the program wasmtime"
    )


async def test_a_static_program_needs_no_loader(lab: Lab) -> None:
    (lab.layer / "hello.wasm").write_bytes(HELLO)
    program, source = lab.base / "wasmtime", lab.base / "static.c"
    # Its `compile` writes the head of an ELF file to what follows `-C cache=n -o`.
    source.write_text(
        """
        #include <stdio.h>
        int main(int count, char **words) {
            if (words[1][0] == 'c') return fputs("\\177ELF", fopen(words[5], "w")) < 0;
            puts(words[1][0] == 'r' ? "static" : "wasmtime 36.0.2");
        }
        """
    )
    compiled(source, program, "-static")
    lab.host = probe(wasmtime=str(program))
    async with lab.supervisor() as supervisor:
        assert await run(supervisor, lab.spec("/hello.wasm")) == (0, "static\n")
    # The compiler has no rights, and gets none by a link in the place of its answer.
    linking = f'symlink("{source}", words[5])'
    text = source.read_text().replace('fputs("\\177ELF", fopen(words[5], "w"))', linking)
    source.write_text(f"#include <unistd.h>\n{text}")
    compiled(source, program, "-static")
    await refused(lab, "/hello.wasm", "symbolic links")


async def test_a_program_that_was_named_goes_before_the_package(lab: Lab, program: Path) -> None:
    (lab.layer / "site.wasm").write_bytes(SITE)
    lab.host = probe(wasmtime=str(program))
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("/site.wasm"), start=True)
        await wait_for_output(supervisor, "c", "Serving HTTP on http://")
        await supervisor.remove("c", force=True)
    lab.host = probe(wasmtime="/none/wasmtime")
    await refused(lab, "/site.wasm", "there is no program /none/wasmtime")
