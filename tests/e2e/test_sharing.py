"""An image that one node has is there for `run` on each, without any registry."""

from __future__ import annotations

import json
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

from tests.e2e.cluster import STOPS_SOON, Swarm, swarm
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5


async def test_run_takes_the_image_from_the_node_that_has_it() -> None:
    async with Lab(2) as lab:
        s = Swarm(lab)
        h1, h2 = lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.join(h2, "worker")
        await s.load_busybox()
        await h1.run("swarmlet", "image", "tag", "busybox", "localhost/shop:2")
        for client in ("swarmlet", "docker"):
            done = await h2.run(client, "run", "--rm", "localhost/shop:2", "echo", client)
            assert (done.stdout, done.stderr) == (f"{client}\n", "")
            await h2.run("swarmlet", "image", "rm", "localhost/shop:2")
        # The other way round it is a worker that has it, and its name counts if no other does.
        await s.load_busybox(h2)
        await h2.run("swarmlet", "image", "tag", "busybox", "localhost/mine")

        async def runs() -> bool:  # once the leader has heard of it
            return (
                await h1.run("swarmlet", "run", "localhost/mine", "true", check=False)
            ).code == 0

        await eventually(runs)
        missing = await h2.run("swarmlet", "run", "--rm", "localhost/none", "true", check=False)
        assert missing.code == 125
        assert "image load" in missing.stderr


@pytest.mark.costly
async def test_loss_of_a_node_does_not_take_the_only_copy_along() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, h2, h3 = lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.join(h2, "worker")
        await s.join(h3, "worker")
        await s.load_busybox(h2)
        await h2.run("swarmlet", "image", "tag", "busybox", "localhost/shop:2")
        here = ("--name", "shop", "--constraint", "node.hostname==h2")
        create = ("swarmlet", "service", "create", *here, "localhost/shop:2", "sleep", "1000")
        await eventually(lambda: h1.run(*create))  # once the leader has heard of the image

        async def copies() -> int:
            listed = [await host.run("swarmlet", "images", "-q") for host in (h1, h3)]
            return sum(len(one.stdout.split()) for one in listed)

        assert await copies() == 0
        assert await eventually(copies, within=120, every=1) == 1
        await h2.kill()
        await h1.run("swarmlet", "service", "update", "--constraint-rm", here[-1], "shop")
        await eventually(lambda: s.running("shop"))


@pytest.mark.costly
async def test_a_node_that_keeps_images_unpacked_fetches_layers_when_they_are_needed() -> None:
    async with Lab(2) as lab:
        s = Swarm(lab)
        h1, h2 = lab.hosts
        await h1.start_daemon()
        await h2.start_daemon("--keep-images", "unpacked")
        for host in lab.hosts:
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await h1.run("swarmlet", "update", "--image-copies", "1")
        await s.join(h2, "worker")
        await s.load_busybox()
        name, context = "localhost/shop:2", Path(lab.folder) / "context"
        await h1.run("swarmlet", "image", "tag", "busybox", name)
        context.mkdir()
        (context / "Dockerfile").write_text(f"FROM {name}\nENV A=b\n")

        async def is_whole() -> bool:
            blobs = await h2.run("find", f"{h2.state_dir}/images/blobs", "-size", "+100k")
            return bool(blobs.stdout)

        for use in (
            f"save -o {lab.folder}/saved.tar {name}",
            "commit kept",
            f"build {context}",
            f"image tag {name} localhost/other",
        ):
            # Once it has heard of the other node, and the leader of the image.
            await eventually(partial(h2.run, "swarmlet", "run", "--name", "kept", name, "true"))
            assert not await is_whole()
            await h2.run("swarmlet", *use.split())
            assert await is_whole(), use
            await h2.run("swarmlet", "system", "prune", "--all", "--force")

        there = ("--name", "shop", "--constraint", "node.hostname==h2")
        await h1.run("swarmlet", "service", "create", *there, name, "sleep", "1000")
        await h2.run("swarmlet", "run", "--rm", name, "true")
        assert not await is_whole()
        await h1.kill()
        await h2.stop_daemon()
        await h2.start_daemon("--keep-images", "unpacked")
        await h2.wait_ready()
        await h2.run("swarmlet", "run", "--rm", name, "true")


async def test_builds_mounts_and_the_mirror_take_images_from_other_nodes(tmp_path: Path) -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        digests = {}
        for name in ("base", "copied", "mounted", "tagged", "pinned"):
            (tmp_path / "Dockerfile").write_text(f"FROM busybox\nRUN echo {name} > /name\n")
            await h1.run("swarmlet", "build", "-t", f"registry.invalid/{name}", str(tmp_path))
            listed = "images", "--digests", "--format", "{{.Digest}}", f"registry.invalid/{name}"
            digests[name] = (await h1.run("swarmlet", *listed)).stdout.strip()

        (tmp_path / "Dockerfile").write_text(
            "FROM registry.invalid/base\nCOPY --from=registry.invalid/copied /name /other\n"
        )
        await eventually(lambda: h2.run("swarmlet", "build", "-t", "shop", str(tmp_path)))
        assert (await h2.run("swarmlet", "build", "--pull", str(tmp_path), check=False)).code == 1
        run = "docker", "run", "--mount", "type=image,src=registry.invalid/mounted,dst=/m", "shop"
        said = await eventually(lambda: h2.run(*run, "cat", "/name", "/other", "/m/name"))
        assert said.stdout.split() == ["base", "copied", "mounted"]

        # Docker's daemon cannot log in to a mirror, so the password is in the address.
        logins = json.loads(h2.outside(h2.run_dir / "registry-auth.json").read_text())["auths"]
        mirror = f"http://127.0.0.2:5000/{logins['127.0.0.2:5000']['password']}"
        for name, reference in (("tagged", "latest"), ("pinned", digests["pinned"])):
            url = f"{mirror}/v2/registry.invalid/{name}/manifests/{reference}"
            said = await eventually(partial(h2.run, "curl", "--silent", "--fail", url))
            assert f"sha256:{sha256(said.stdout.encode()).hexdigest()}" == digests[name]


async def test_dockers_client_deploys_before_the_image_is_there() -> None:
    async def wait_without_image(service):
        await eventually(
            lambda: s.tasks(service),
            until=lambda tasks: any("No such image" in t["Status"].get("Err", "") for t in tasks),
        )

    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        create = ["docker", "service", "create", "-d", "--name", "web", *STOPS_SOON]
        on_h2 = ["--constraint", "node.hostname==h2"]
        create += [*on_h2, "localhost/late:1", "sleep", "1000"]
        assert "takes it once it is there" in (await h1.run(*create)).stderr
        await wait_without_image("web")
        await h1.run("docker", "tag", "busybox", "localhost/late:1")
        (first,) = await s.wait_running("web", 1)
        assert (await h2.run("docker", "ps", "-q")).stdout, "it has fetched the image from h1"

        # A name that never gets a digest: the node's own image of that name does not count.
        await h2.run("docker", "tag", first["Spec"]["ContainerSpec"]["Image"], "scratch")
        await h1.run("docker", "service", "create", "-d", "--name", "bare", *on_h2, "scratch", "sh")
        await wait_without_image("bare")

        update = ["docker", "service", "update", "--image", "localhost/late:2", "web"]
        paused = await h1.run(*update, check=False)
        assert (paused.code, "No such image: localhost/late:2" in paused.stderr) == (1, True)
        assert [task["ID"] for task in await s.running("web")] == [first["ID"]]
        await h1.run("docker", "tag", "busybox", "localhost/late:2")
        await eventually(
            lambda: s.running("web"),
            until=lambda tasks: any(
                "late:2@" in t["Spec"]["ContainerSpec"]["Image"] for t in tasks
            ),
        )
