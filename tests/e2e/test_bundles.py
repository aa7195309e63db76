"""A bundle has all that another site needs, which reaches neither registries nor this swarm."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from tests.e2e.cluster import Swarm
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5


@pytest.mark.costly
async def test_bundle_of_a_service_starts_it_at_another_site() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, h2, other = lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.join(h2, "manager")
        await s.load_busybox()
        await h1.run("swarmlet", "image", "tag", "busybox", "localhost/shop:2")
        create = ("swarmlet", "service", "create", "--name", "shop", "--constraint")
        await h1.run(*create, "node.hostname==h1", "localhost/shop:2", "sleep", "1000")

        # Made on a node that has not got the image yet.
        site = f"{lab.folder}/site.tar"
        made = ("swarmlet", "image", "bundle", "create", "shop", "-o", site, "--with-swarmlet")
        created = await h2.run(*made, within=180)  # it compresses all libraries
        assert created.stdout.startswith("localhost/shop:2@sha256:")
        with tarfile.open(site) as tar:
            wheels = [Path(name).name for name in tar.getnames() if name.endswith(".whl")]
        assert {"swarmlet", "trio"} <= {name.partition("-")[0] for name in wheels}

        loaded = await other.run("swarmlet", "image", "bundle", "load", site)
        assert "localhost/shop:2" in loaded.stdout
        refused = await other.run(*made[:5], "-o", f"{site}.2", check=False)
        assert "for a service ask a manager" in refused.stderr
        await other.run("swarmlet", "init")
        pinned = (await h1.run("swarmlet", "service", "inspect", "shop", "--format",
            "{{.Spec.TaskTemplate.ContainerSpec.Image}}")).stdout.strip()  # fmt: skip
        for name, image in (("tag", "localhost/shop:2"), ("digest", pinned)):
            await other.run("swarmlet", "service", "create", "--name", name, image, "sleep", "1000")


async def test_images_are_listed_with_their_users() -> None:
    async with Lab(1) as lab:
        s = Swarm(lab)
        (host,) = lab.hosts
        await host.start_daemon()
        await host.wait_ready()
        await host.run("swarmlet", "init")
        await s.load_busybox()
        listed = ("swarmlet", "images", "--format", "{{.Repository}}: {{.UsedBy}}")
        assert (await host.run(*listed)).stdout == "busybox: \n"
        await host.run("swarmlet", "create", "--name", "db", "busybox", "true")
        await s.create("web")
        assert (await host.run(*listed)).stdout == "busybox: db, web.1\n"
        await host.run("swarmlet", "rm", "db")
        await host.run("swarmlet", "service", "scale", "web=0")
        wanted = "busybox: a service, elsewhere or before its update\n"
        await eventually(lambda: host.run(*listed), until=lambda done: done.stdout == wanted)
