"""`swarmlet compose`: Docker's own program, with all that people use it for, at a node's socket."""

from __future__ import annotations

import math
import subprocess
from pathlib import Path

import pytest
import trio

from swarmlet.cli.compose import PROGRAM, find_program
from tests.engine.box import box
from tests.lab import eventually
from tests.seeds import IS_LONG

BUILD = Path(__file__).parents[2] / "build"
SCRIPT = Path(__file__).parents[1] / "clients/compose.sh"
#: By scripts/test: Debian's, and the newest.
PROGRAMS = [
    found for name in ("plugins", "clients/bin") if (found := find_program(str(BUILD / name), ""))
]

COMPOSE = """
services:
  web:
    build: .
    ports: ["8080:80"]
    environment: {WORD: hello}
    command: sh -c 'echo $$WORD > /srv/index.html; echo started; exec httpd -f -h /srv'
    healthcheck: {test: wget -qO- 127.0.0.1, interval: 1s, start_interval: 1s, start_period: 1m}
    depends_on: {db: {condition: service_healthy}}
    links: ["db:base"]
    volumes: ["data:/data"]
    stop_grace_period: 1s
    develop: {watch: [{action: sync, path: ./pages, target: /srv/pages}]}
  db:
    image: busybox
    command: sleep 100000
    healthcheck: {test: "true", interval: 1s}
    logging: {driver: none}
    stop_grace_period: 1s
volumes: {data: }
"""


def test_the_newer_of_two_programs_is_taken(tmp_path: Path) -> None:
    for name in ("plugins", "bin"):
        (tmp_path / name).mkdir()
        (tmp_path / name / PROGRAM).touch(mode=0o755)
    plugins, path = f"{tmp_path}/plugins", f":{tmp_path}/none:{tmp_path}/bin"
    assert find_program(path, plugins) == f"{plugins}/{PROGRAM}"


@pytest.mark.level5
@pytest.mark.parametrize("program", PROGRAMS or [""])
async def test_a_project_lives_from_up_to_down(tmp_path: Path, program: str) -> None:
    if not program:
        pytest.skip("scripts/test unpacks Docker's Compose")
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN mkdir /srv\n")
    plugins = tmp_path / "home/.docker/cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / PROGRAM).symlink_to(program)
    async with box() as b:
        line = ["env", "-C", str(tmp_path), "swarmlet", "compose", "-p", "shop"]
        home = {"HOME": f"{tmp_path}/home", "DOCKER_BUILDKIT": "0"}

        async def compose(*words: str, check: bool = True) -> str:
            done = await b.host.run(*line, *words, env=home, check=check, within=120)
            return done.stdout.strip()

        assert "image: busybox" in await compose("config")
        await compose("up", "--build", "--wait")
        assert "(healthy)" in await compose("ps", "web")
        page = ["curl", "--silent", f"http://{b.host.address}:8080/"]
        assert (await b.lab.client(*page)).stdout == "hello\n"
        assert "started" in await compose("logs")  # of all, though one has no log
        following = await b.host.popen(*line, "logs", "-f", "web", env=home, stdout=subprocess.PIPE)
        await compose("exec", "-T", "web", "sh", "-c", "echo later > /proc/1/fd/1")
        assert following.outer.stdout is not None
        heard = b""
        async for piece in following.outer.stdout:
            if b"later" in (heard := heard + piece):
                break
        else:
            raise AssertionError("logs -f ended by itself")
        await following.kill()
        assert await compose("exec", "-T", "web", "cat", "/srv/index.html") == "hello"
        assert "1 packets received" in await compose("exec", "-T", "web", "ping", "-c", "1", "base")
        assert await compose("run", "--rm", "-T", "web", "echo", "-n", "hi") == "hi"
        (tmp_path / "page").write_text("other\n")
        await compose("cp", f"{tmp_path}/page", "web:/srv/index.html")
        assert (await b.lab.client(*page)).stdout == "other\n"

        (tmp_path / "pages").mkdir()
        watching = await b.host.popen(*line, "watch", "--no-up", env=home)
        changed_at = -math.inf

        async def look() -> str:
            """Compose does not say when it begins to look, and waits until a change is over: so the
            page changes now and then until it is seen."""
            nonlocal changed_at
            if trio.current_time() > changed_at + 3:
                changed_at = trio.current_time()
                (tmp_path / "pages/new.html").write_text(f"page {changed_at}")
            return await compose("exec", "-T", "web", "cat", "/srv/pages/new.html", check=False)

        await eventually(look, until=lambda text: text.startswith("page"), within=60)
        await watching.kill()

        changed = COMPOSE.replace("hello", "changed")
        (tmp_path / "compose.yaml").write_text(changed)
        await compose("up", "--wait")
        await eventually(
            lambda: b.lab.client(*page, check=False), until=lambda d: d.stdout == "changed\n"
        )
        await compose("down", "-v")
        (tmp_path / "job.yaml").write_text("services: {job: {image: busybox, command: echo done}}")
        assert "done" in await compose("-f", "job.yaml", "up")  # it ends with its last container
        await compose("-f", "job.yaml", "down")
        assert await b.names("--all") == []
        assert await b.out("volume", "ls", "-q") == ""
        assert await b.out("network", "ls", "-q", "-f", "name=shop") == ""

        words = ("sh", str(SCRIPT), program, "long" if IS_LONG else "")
        await b.host.run(*words, env=home, within=600 if IS_LONG else 300)
