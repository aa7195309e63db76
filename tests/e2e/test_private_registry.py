"""Images that only a registry behind a login has, on a network of the cluster's own."""

from __future__ import annotations

import json
import random
import shutil
from functools import partial
from pathlib import Path

import pytest

from tests.build.test_buildkit import PLUGINS, needs_buildx
from tests.e2e.cluster import Swarm, wait_listening
from tests.images.registries import HTPASSWD
from tests.lab import Lab, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (shutil.which("docker-registry") and shutil.which("skopeo")),
        reason="needs the packages docker-registry and skopeo",
    ),
]


def configure_registry(address: str, folder: Path, *, locked: bool = True) -> str:
    """Return the configuration of one at *address*; *locked* it lets in max with hunter2 alone."""
    folder.mkdir()
    (folder / "htpasswd").write_text(HTPASSWD)
    configuration = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(folder / "data")}},
        "http": {"addr": address},
        "log": {"accesslog": {"disabled": True}},
    }
    if locked:
        configuration["auth"] = {"htpasswd": {"realm": "r", "path": str(folder / "htpasswd")}}
    path = folder / "config.yml"
    path.write_text(json.dumps(configuration))  # YAML reads JSON
    return str(path)


async def test_a_login_lets_every_node_of_a_service_pull(tmp_path: Path) -> None:
    async with Lab(2) as lab:
        s = Swarm(lab)
        h1, h2 = lab.hosts
        registry = f"{h1.address}:5000"
        image = f"{registry}/shop/web:1"
        configuration = configure_registry(registry, tmp_path / "registry")
        serving = await h1.popen("docker-registry", "serve", configuration)
        await wait_listening(h1, 5000)  # now: a daemon listens at that port of localhost
        for host in lab.hosts:
            await host.start_daemon("--insecure-registry", registry)
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        await s.join(h2, "worker")
        await s.load_busybox()
        archive = str(tmp_path / "image.tar")
        await h1.run("swarmlet", "image", "save", "-o", archive, "busybox")
        copy = ["skopeo", "--insecure-policy", "copy", "--dest-tls-verify=false"]
        copy += ["--dest-creds=max:hunter2", f"docker-archive:{archive}", f"docker://{image}"]
        await h1.run(*copy)
        await h1.run("swarmlet", "image", "rm", "busybox")

        refused = await h1.run("swarmlet", "image", "pull", image, check=False)
        assert (refused.code, "log in" in refused.stderr) == (1, True)
        words = ["login", "--username", "max", "--password-stdin", registry]
        refused = await h1.run("swarmlet", *words, stdin="wrong\n", check=False)
        assert (refused.code, "does not take this user" in refused.stderr) == (1, True)
        assert "Succeeded" in (await h1.run("swarmlet", *words, stdin="hunter2\n")).stdout

        create = ["service", "create", "--name", "web", "--constraint", "node.hostname==h2"]
        create += ["--stop-grace-period", "1s", image, "sleep", "1000"]
        refused = await h1.run("swarmlet", *create, check=False)
        assert (refused.code, "--with-registry-auth" in refused.stderr) == (1, True)
        # Docker's client finds the login, too, and no node but the registry has the image.
        await h1.run("docker", "service", "create", "--with-registry-auth", *create[2:])
        assert await s.hosts_of("web") == ["h2"]
        pulls = "--since=0", "--until=0s", "-fevent=pull", "--format={{.Actor.Attributes.name}}"
        assert (await h2.run("docker", "events", *pulls)).stdout == f"{image}\n"
        shown = (await h1.run("swarmlet", "service", "inspect", "web")).stdout
        assert "hunter2" not in shown
        assert "Downloaded" in (await h1.run("swarmlet", "image", "pull", image)).stdout

        # Another version under the same tag, which every node knows by the older one.
        root = f"{lab.folder}/busybox.tar"
        await h1.run("swarmlet", "image", "import", "--change", "ENV V=2", root, "busybox")
        await h1.run("swarmlet", "image", "save", "-o", archive, "busybox")
        await h1.run(*copy)
        update = ["service", "update", "--update-monitor", "1s", "--image", image]
        await h1.run("docker", *update, "web")  # whose own look-up has no login
        (task,) = await s.running("web")
        assert (await h1.run("swarmlet", "exec", "web.1", "sh", "-c", "echo $V")).stdout == "2\n"
        assert (await h1.run("swarmlet", *update, "web")).stderr == ""
        assert [t["ID"] for t in await s.running("web")] == [task["ID"]], "it is that version"
        await serving.kill()
        updated = await h1.run("swarmlet", *update, "web", check=False)
        assert (updated.code, "nothing was updated" in updated.stderr) == (1, True)
        updated = await h1.run("swarmlet", *update, "--label-add", "a=b", "web")
        assert "the registry did not say which version this is now" in updated.stderr
        assert [t["ID"] for t in await s.running("web")] == [task["ID"]]
        await h1.run("swarmlet", "logout", registry)
        assert "hunter2" not in (await h1.run("sh", "-c", "cat ~/.docker/config.json")).stdout


async def test_nodes_of_a_service_read_their_registry_once(tmp_path: Path) -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, *others = lab.hosts
        registry = f"{h1.address}:5000"
        configuration = configure_registry(registry, tmp_path / "registry", locked=False)
        with (tmp_path / "log").open("w") as log:
            await h1.popen("docker-registry", "serve", configuration, stderr=log)
        await wait_listening(h1, 5000)
        for host in lab.hosts:
            await host.start_daemon("--insecure-registry", registry)
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        for host in others:
            await s.join(host, "worker")
        await s.load_busybox()
        (tmp_path / "large").mkdir()
        (tmp_path / "large/noise").write_bytes(random.Random(1).randbytes(30_000_000))
        (tmp_path / "large/Dockerfile").write_text("FROM busybox\nCOPY noise /\n")
        image = f"{registry}/large:1"
        await h1.run("swarmlet", "build", "--push", "-t", image, str(tmp_path / "large"))
        await h1.run("swarmlet", "image", "rm", image)
        create = ("service", "create", "--name", "all", "--mode", "global", "--constraint")
        await h1.run("swarmlet", *create, "node.role==worker", image, "sleep", "1000")
        assert len(await s.running("all")) == 2
        lines = (tmp_path / "log").read_text().splitlines()
        read = [line for line in lines if "method=GET" in line and "/blobs/sha256" in line]
        blobs = [line.partition("/blobs/")[2][:71] for line in read if "completed" in line]
        assert len(blobs) == len(set(blobs)) == 3, "the configuration and two layers"


@needs_buildx
async def test_builds_pull_and_push_with_the_login_of_their_client(tmp_path: Path) -> None:
    shutil.copytree(PLUGINS, tmp_path / "docker/cli-plugins")
    async with Lab(1) as lab:
        (host,) = lab.hosts
        registry = f"{host.address}:5000"
        run = partial(host.run, "env", f"DOCKER_CONFIG={tmp_path}/docker")
        await host.popen(
            "docker-registry", "serve", configure_registry(registry, tmp_path / "store")
        )
        await host.start_daemon("--insecure-registry", registry)
        await host.wait_ready()
        await Swarm(lab).load_busybox()
        login = "swarmlet", "login", "--username", "max", "--password-stdin", registry
        await eventually(lambda: run(*login, stdin="hunter2\n"))
        base = f"{registry}/base:1"
        await run("swarmlet", "tag", "busybox", base)
        await run("swarmlet", "push", base)
        await run("swarmlet", "rmi", base)
        (tmp_path / "shop").mkdir()
        (tmp_path / "shop/Dockerfile").write_text(
            f"FROM --platform=$BUILDPLATFORM {base} AS first\n"
            "ARG TARGETARCH\nRUN echo $TARGETARCH > /arch\n"
            "FROM scratch\nCOPY --from=first /arch /\n"
        )
        both = "--platform", "linux/amd64,linux/arm64"
        build = "build", "--pull", "--push", *both, str(tmp_path / "shop"), "-t"
        for client in ("docker", "swarmlet"):
            name = f"{registry}/shop:{client}"
            await run(client, *build, name)
            shown = await run("swarmlet", "manifest", "inspect", name)
            images = json.loads(shown.stdout)["manifests"]
            assert [image["platform"]["architecture"] for image in images] == ["amd64", "arm64"]
            assert images[0]["digest"] != images[1]["digest"]
        await run("swarmlet", "logout", registry)
        for client in ("docker", "swarmlet"):
            refused = await run(client, *build, f"{registry}/shop:2", check=False)
            assert (refused.code, "log in" in refused.stderr) == (1, True), refused.stderr
