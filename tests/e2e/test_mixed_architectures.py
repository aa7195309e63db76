"""Nodes with different processors each have their own part of an image, and no registry."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Swarm
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, Lab, eventually
from tests.seeds import IS_LONG

pytestmark = [pytest.mark.level5, pytest.mark.skipif(not IS_LONG, reason="needs SWARMLET_LONG")]

NAME = "localhost/shop:1"
#: A daemon that takes its host for another kind. Both parts of the image have the same programs.
POSING = """
import os, platform, runpy, sys
from swarmlet.cli.main import main
from swarmlet.images import manifest
manifest.MACHINES["of the other hosts"] = manifest.MACHINES[platform.machine()]
manifest.MACHINES[platform.machine()] = ("riscv64", "")
platform.machine = lambda: "riscv64"
def run(_, words, *rest):
    sys.argv[1:] = [word for word in words if word.startswith("--")]
    runpy.run_module("swarmlet.daemon", run_name="__main__")
os.execv = os.execve = run
main()
"""


@pytest.fixture
async def s() -> AsyncIterator[Swarm]:
    """h1 has only its own part, h2 only that for RISC-V, which is its own. h3 is like h1."""
    async with Lab(3) as lab:
        scenario, (h1, h2, h3) = Swarm(lab), lab.hosts
        await h1.start_daemon()
        await h2.start_daemon(command=["python", "-c", POSING, *h2.daemon_argv()[1:]])
        await h3.start_daemon()
        for host in lab.hosts:
            await host.wait_ready()
        (context := Path(lab.folder) / "shop").mkdir()
        busybox_rootfs(context / "root.tar")
        (context / "Dockerfile").write_text("FROM scratch\nADD root.tar /\n")
        both = "--platform", "linux,riscv64", "-o", f"type=oci,dest={lab.folder}/shop.tar"
        await h1.run("swarmlet", "build", "-t", NAME, *both, str(context))
        await h1.run("swarmlet", "system", "prune", "-af")
        await load(scenario, h1, "linux")
        await load(scenario, h2, "riscv64")
        await h1.run("swarmlet", "init")
        await scenario.join(h2, "worker")
        await scenario.join(h3, "worker")
        await scenario.wait_nodes_ready()
        yield scenario


async def load(s: Swarm, host: Host, platform: str) -> None:
    await host.run("swarmlet", "load", "--platform", platform, "-i", f"{s.lab.folder}/shop.tar")


async def create(s: Swarm, *options: str) -> None:
    words = "swarmlet", "service", "create", "-d", "--name", "shop", *options
    await s.first.run(*words, NAME, "sleep", "1000")


async def test_a_node_that_holds_a_part_for_others_gets_its_own(s: Swarm) -> None:
    await load(s, s.hosts[2], "riscv64")
    await create(s, "--mode", "global")
    await s.wait_running("shop", 3, within=30)


async def test_another_part_is_no_copy(s: Swarm) -> None:
    await create(s, "--replicas", "0")
    await eventually(
        lambda: s.hosts[2].run("swarmlet", "images"),
        until=lambda said: "shop" in said.stdout,
        within=90,
    )


@pytest.mark.parametrize("platforms", [("linux", "riscv64"), ("riscv64",)])
async def test_a_bundle_has_the_parts_of_all_nodes(s: Swarm, platforms: tuple[str, ...]) -> None:
    h1, _, h3 = s.hosts
    if "linux" not in platforms:
        await h1.run("swarmlet", "rmi", NAME)
    await create(s, "--replicas", "0")
    for host, name in (h3, NAME), (h1, "shop"):
        await host.run(
            "swarmlet", "image", "bundle", "create", name, "-o", f"{s.lab.folder}/shop.tar"
        )
        for platform in platforms:
            await load(s, host, platform)
