"""The examples of the manual run as they are written, on hosts that begin without any image."""

from __future__ import annotations

import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.e2e import manual_images
from tests.e2e.cluster import Swarm
from tests.lab import Lab, eventually
from tests.pages import DOCS, Reader, steps

#: In the order in which they share a swarm. Each removes the services that it creates.
GUIDES = (
    *("containers.md", "images.md", "runtimes.md", "troubleshooting.md", "services.md"),
    *("storage.md", "networking.md", "stacks.md", "kubernetes.md", "security.md", "backup.md"),
    "users.md",
    *("settings.md", "cluster.md"),
)
TUTORIAL, SITES = "tutorial.md", "examples/README.md"

needs_programs = pytest.mark.skipif(
    not (manual_images.PROGRAMS.exists() and shutil.which("docker-registry")),
    reason="needs docker-registry, and build/examples from scripts/test",
)


@asynccontextmanager
async def fresh_hosts(directory: Path, *images: str) -> AsyncIterator[tuple[Swarm, Reader]]:
    """Three hosts with daemons that are in no swarm, and a registry that has *images*."""
    async with Lab(3) as lab:
        hosts, options = Swarm(lab), manual_images.mirror_options(lab.hosts[0])
        try:
            for host in lab.hosts:
                await host.start_daemon(*options)
            for host in lab.hosts:
                await host.wait_ready()
            await manual_images.serve(hosts.first, directory, *images)
            yield hosts, Reader(lab.hosts, directory, options)
        except BaseException:
            print(hosts.logs())
            raise


@pytest.mark.level5
@pytest.mark.costly
@needs_programs
async def test_the_tutorial_and_the_example_sites(tmp_path: Path) -> None:
    sites = shutil.copytree(DOCS / "examples", tmp_path / "swarmlet/docs/examples")
    images = "busybox:latest", "redis:8", "eclipse-mosquitto:2"
    async with fresh_hosts(tmp_path, *images) as (_, reader):
        await reader.follow(TUTORIAL)
        reader.directory = sites
        await reader.follow(SITES)


@pytest.mark.level5
@needs_programs
async def test_the_guides_and_the_table_of_the_state_directory(tmp_path: Path) -> None:
    images = "busybox:latest", "nginx:1.28", "nginx:1.29", "redis:8"
    async with fresh_hosts(tmp_path, *images) as (s, reader):
        await s.first.run("swarmlet", "init")
        for host in s.hosts[1:]:
            await s.join(host, "worker")
        await s.wait_nodes_ready()
        await reader.follow(*GUIDES)

        table = (DOCS / "settings.md").read_text().partition("| In `state-dir` |")[2]
        cells = (row[1:].partition("|")[0] for row in table.partition("\n\n")[0].splitlines())
        told = {name for cell in cells for name in re.findall(r"`([\w.-]+)`", cell)}
        made_when_needed = {"machines", "modules", "detour", "port-holders", "replicated"}
        await eventually(  # a file that is being replaced has another one beside it
            lambda: {path.name.removesuffix("-wal") for path in s.first.state_dir.iterdir()},
            until=lambda found: told - made_when_needed <= found <= told,
        )


def test_every_page_with_examples_is_run() -> None:
    pages = [str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")]
    assert {page for page in pages if any(steps(page))} == {*GUIDES, TUTORIAL, SITES}
