"""A swarm of x86 boxes and Raspberry Pis: tasks go to the nodes that their images are made for."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

import pytest

from swarmlet.images.manifest import OCI_INDEX
from tests.e2e.cluster import Swarm, swarm, wait_listening
from tests.e2e.test_private_registry import configure_registry
from tests.images.busybox import busybox_rootfs
from tests.images.making import make_image, make_index, oci_archive
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

SLEEP = ("sleep", "100000")


def as_a_pi(folder: Path, host: Host) -> None:
    """Have h3 tell the swarm that it is an arm64. It runs this host's programs all the same."""
    (folder / "sitecustomize.py").write_text(
        "import platform\nplatform.machine = lambda: 'aarch64'\n"
    )
    if host.name == "h3":
        host.environment["PYTHONPATH"] = str(folder)


def write_images(folder: Path) -> None:
    busybox_rootfs(folder / "base.tar")
    base = (folder / "base.tar").read_bytes()
    made = {
        name: make_image(base, compress=False, architecture=name) for name in ("amd64", "arm64")
    }
    both = make_index(*((image, name) for name, image in made.items()))
    for name, image in made.items():
        (folder / name).write_bytes(oci_archive(image, f"localhost/{name}:1"))
    (folder / "both").write_bytes(oci_archive(both, "localhost/both:1", media_type=OCI_INDEX))
    alone = make_index((made["amd64"], "amd64"))
    (folder / "index").write_bytes(oci_archive(alone, "index:1", media_type=OCI_INDEX))


async def hosts_for(s: Swarm, name: str, image: str, *options: str) -> list[str]:
    """Where three replicas are placed. None may have been tried elsewhere."""
    create = ("service", "create", "-d", "--name", name, "--replicas", "3", *options)
    await s.first.run("swarmlet", *create, "--stop-signal", "KILL", image, *SLEEP)
    hosts = await eventually(partial(s.hosts_of, name), until=lambda hosts: len(hosts) == 3)
    assert len(await s.tasks(name)) == 3
    return sorted(set(hosts))


async def test_tasks_go_where_their_images_run(tmp_path: Path) -> None:
    write_images(tmp_path)
    async with swarm(1, 2, image=False, prepare=partial(as_a_pi, tmp_path)) as s:
        h1, h2, _ = s.hosts
        # The leader finds one image in its store, the others on another node.
        for host, name in ((h1, "amd64"), (h2, "arm64"), (h2, "both")):
            await host.run("swarmlet", "load", "-i", str(tmp_path / name))
        assert await hosts_for(s, "x86", "localhost/amd64:1") == ["h1", "h2"]
        assert await hosts_for(s, "pi", "localhost/arm64:1") == ["h3"]
        assert await hosts_for(s, "any", "localhost/both:1") == ["h1", "h2", "h3"]
        emulated = ("--constraint", "node.hostname==h3")
        assert await hosts_for(s, "tied", "localhost/amd64:1", *emulated) == ["h3"]

        # A new term begins without knowing.
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        scale = partial(h1.run, "swarmlet", "service", "scale", "-d", "pi=6", check=False)
        await eventually(scale, until=lambda done: done.code == 0)
        hosts = await eventually(partial(s.hosts_of, "pi"), until=lambda hosts: len(hosts) == 6)
        assert set(hosts) == {"h3"}


@pytest.mark.skipif(
    not (shutil.which("docker-registry") and shutil.which("skopeo")),
    reason="needs the packages docker-registry and skopeo",
)
async def test_registries_tell_what_no_node_has(tmp_path: Path) -> None:
    write_images(tmp_path)
    async with swarm(1, 2, image=False, prepare=partial(as_a_pi, tmp_path)) as s:
        h1, h2, _ = s.hosts
        copy = ("skopeo", "--insecure-policy", "copy", "--all", "--dest-tls-verify=false")
        await h2.run("swarmlet", "login", "localhost:5000")
        await h2.run(*copy, f"oci-archive:{tmp_path}/arm64", "docker://localhost:5000/pi:1")
        assert await hosts_for(s, "pi", "localhost:5000/pi:1") == ["h3"]

        # One that wants a login, on each host's loopback: there it needs no certificate.
        for host in s.hosts:
            settings = configure_registry("127.0.0.1:5001", tmp_path / host.name)
            await host.popen("docker-registry", "serve", settings)
            await wait_listening(host, 5001)
            pushed = f"oci-archive:{tmp_path}/index", "docker://127.0.0.1:5001/x86:1"
            await host.run(*copy, "--dest-creds=max:hunter2", *pushed)
        login = ("login", "--username", "max", "--password-stdin", "127.0.0.1:5001")
        await h1.run("swarmlet", *login, stdin="hunter2\n")
        image = "127.0.0.1:5001/x86:1"
        assert await hosts_for(s, "x86", image, "--with-registry-auth") == ["h1", "h2"]


async def test_another_platform_comes_from_the_node_that_has_it(tmp_path: Path) -> None:
    write_images(tmp_path)
    (tmp_path / "context").mkdir()
    (tmp_path / "context/Dockerfile").write_text("FROM localhost/both:1\nLABEL a=1\n")
    async with swarm(1, 2, image=False) as s:
        h1, h2, h3 = s.hosts
        await h1.run("swarmlet", "load", "-i", str(tmp_path / "both"))
        runs = partial(h2.run, "swarmlet", "run", "--rm", "localhost/both:1", "true", check=False)
        await eventually(runs, until=lambda done: done.code == 0)  # it takes only its own part
        await h2.run("swarmlet", "build", "--platform", "amd64,arm64", str(tmp_path / "context"))
        build = ("swarmlet", "build", "--platform", "s390x", str(tmp_path / "context"))
        assert "it is for linux/amd64, linux/arm64" in (await h2.run(*build, check=False)).stderr
        await h3.run("swarmlet", "create", "--platform", "arm64", "localhost/both:1")
        await h1.run("swarmlet", "load", "-i", str(tmp_path / "arm64"))
        create = ("swarmlet", "create", "--platform", "arm64", "localhost/arm64:1")
        await eventually(partial(h3.run, *create, check=False), until=lambda done: done.code == 0)
