"""`swarmlet run app.wasm`: a module of the user's, by hand and as a service on all nodes."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Lab, eventually
from tests.runtime.modules import HELLO, LOOP, SITE
from tests.runtime.standin import build

pytestmark = pytest.mark.level5


async def test_a_module_runs_by_hand_and_as_a_service(tmp_path: Path) -> None:
    (tmp_path / "Hello World.wasm").write_bytes(HELLO)
    (tmp_path / "loop.wasm").write_bytes(LOOP)
    (tmp_path / "text.wasm").write_text("hello")
    async with swarm(1, 1) as s:
        h1 = s.first
        done = await h1.run("swarmlet", "run", str(tmp_path / "Hello World.wasm"), check=False)
        assert (done.code, done.stdout, done.stderr) == (3, "hello\n", "")
        named = await h1.run("swarmlet", "ps", "-a", "--format", "{{.Image}}")
        assert named.stdout.startswith("hello-world.wasm:")
        refused = await h1.run("swarmlet", "run", str(tmp_path / "text.wasm"), check=False)
        assert (refused.code, "is not a WebAssembly module" in refused.stderr) == (125, True)
        missing = await h1.run("swarmlet", "run", "./none.wasm", check=False)
        assert missing.stderr == "swarmlet: ./none.wasm: there is no such file\n"

        (tmp_path / "Dockerfile").write_text('FROM scratch\nCOPY Hello* /a.wasm\nCMD ["/a.wasm"]\n')
        await h1.run("swarmlet", "build", "--platform", "wasi/wasm", "-t", "built", str(tmp_path))
        done = await h1.run("swarmlet", "run", "--rm", "built", check=False)
        assert (done.code, done.stdout, done.stderr) == (3, "hello\n", "")

        create = ("service", "create", "--name", "all", "--mode", "global")
        made = await h1.run("swarmlet", *create, str(tmp_path / "loop.wasm"))
        assert "registry" not in made.stderr
        assert await s.hosts_of("all") == ["h1", "h2"]
        # Each node compiles it first.
        logs = partial(h1.run, "swarmlet", "service", "logs", "--raw", "all")
        await eventually(logs, until=lambda done: done.stdout == "hello\nhello\n")
        (image,) = {task["Spec"]["ContainerSpec"]["Image"] for task in await s.tasks("all")}
        told = await h1.run("docker", "image", "inspect", "-f", "{{.Os}}/{{.Architecture}}", image)
        assert told.stdout == "wasi/wasm\n"
        other = str(tmp_path / "Hello World.wasm")
        await h1.run("swarmlet", "service", "update", "-d", "--image", other, "all")
        assert "hello-world.wasm:" in (await h1.run("swarmlet", "service", "ls")).stdout


async def test_the_program_wasmtime_serves_a_published_port(tmp_path: Path) -> None:
    (tmp_path / "site.wasm").write_bytes(SITE)
    program = build(tmp_path / "opt")
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.start_daemon("--wasmtime", str(program))
        await host.wait_ready()
        await host.run("swarmlet", "init")
        site = str(tmp_path / "site.wasm")
        await host.run("swarmlet", "service", "create", "--name", "site", "-p", "8080:8080", site)
        await Swarm(lab).ask_until(host, {"the stand-in"})
        await host.run("swarmlet", "run", "-d", "-p", "8081:9000", "-e", "PORT=9000", site)
        await Swarm(lab).ask_until(host, {"the stand-in"}, 8081)
