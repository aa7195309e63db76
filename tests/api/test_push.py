"""`swarmlet push` and `docker push` to a real registry, and what another node gets from there."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.world import Shell, open_shell
from tests.images.making import make_image, oci_archive, tar_of
from tests.images.registries import HTPASSWD, RunningRegistry, running_registry

DOCKER = shutil.which("docker")

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (shutil.which("docker-registry") and DOCKER),
        reason="needs the package docker-registry and the docker client",
    ),
]

IMAGE = make_image(tar_of(("a", b"1")), tar_of(("b", b"2" * 10_000)))
DIGEST_LINE = f"digest: {IMAGE.digest} size: {len(IMAGE.manifest)}"


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "logins"))
    with open_shell(tmp_path, monkeypatch) as opened:
        (tmp_path / "image.tar").write_bytes(oci_archive(IMAGE, "shop:1"))
        assert opened.type("swarmlet image load -q image.tar") == (0, "Loaded image: shop:1\n", "")
        yield opened


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[RunningRegistry]:
    with running_registry(tmp_path / "registry") as running:
        yield running


def docker(shell: Shell, *words: str) -> tuple[int, str]:
    """Run the stock client on h1."""
    host = {"DOCKER_HOST": f"unix://{shell.folder}/h1.sock"}
    done = subprocess.run(
        [str(DOCKER), *words],
        env=os.environ | host,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout


def test_swarmlet_pushes_and_another_node_pulls(shell: Shell, registry: RunningRegistry) -> None:
    name = f"{registry.host}/team/shop"
    for tag in ("1", "latest"):
        assert shell.type(f"swarmlet image tag shop:1 {name}:{tag}")[0] == 0
    code, stdout, stderr = shell.type(f"swarmlet push {name}")
    assert (code, stderr) == (0, "")
    assert stdout.splitlines() == [
        f"The push refers to repository [{name}]",
        f"latest: {DIGEST_LINE}",
    ]
    assert shell.type(f"h2: swarmlet pull -q {name}") == (0, f"{name}\n", "")
    shown = json.loads(shell.type(f"h2: swarmlet image inspect {name}")[1])[0]
    assert (shown["Id"], shown["RepoDigests"]) == (IMAGE.id, [f"{name}@{IMAGE.digest}"])
    assert shell.type(f"h2: swarmlet pull {name}:1")[0] == 1, "one tag was pushed"
    assert shell.type(f"swarmlet image push --quiet --all-tags {name}") == (0, f"{name}\n", "")
    assert shell.type(f"h2: swarmlet pull {name}:1")[0] == 0


def test_docker_pushes(shell: Shell, registry: RunningRegistry) -> None:
    name = f"{registry.host}/team/shop"
    for tag in ("1", "2"):
        assert docker(shell, "tag", "shop:1", f"{name}:{tag}")[0] == 0
    code, text = docker(shell, "push", f"{name}:1")
    assert code == 0, text
    first, *layers, last = text.splitlines()
    assert first == f"The push refers to repository [{name}]"
    assert [line.endswith(": Pushed") for line in layers].count(True) == 2
    assert last == f"1: {DIGEST_LINE}"
    code, text = docker(shell, "push", "--all-tags", name)
    assert code == 0, text
    assert text.count("Layer already exists") == 4
    assert [line for line in text.splitlines() if "digest" in line] == [
        f"1: {DIGEST_LINE}",
        f"2: {DIGEST_LINE}",
    ]
    for tag in ("1", "2"):
        assert (
            docker(shell, "tag", "shop:1", f"localhost:{registry.host.split(':')[1]}/b:{tag}")[0]
            == 0
        )
    first, second = docker(shell, "push", "-a", f"localhost:{registry.host.split(':')[1]}/b")[
        1
    ].split(f"1: {DIGEST_LINE}")
    assert (first.count(": Pushed"), second.count("Layer already exists")) == (2, 2)
    assert docker(shell, "push", "--quiet", f"{name}:2") == (0, f"{name}:2\n")
    code, text = docker(shell, "push", f"{name}/other")
    assert code == 1
    assert f"An image does not exist locally with the tag: {name}/other" in text


def test_login_is_used(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "htpasswd").write_text(HTPASSWD)
    auth = {"htpasswd": {"realm": "r", "path": str(tmp_path / "htpasswd")}}
    with running_registry(tmp_path / "locked", auth=auth) as locked:
        name = f"{locked.host}/shop:1"
        assert shell.type(f"swarmlet image tag shop:1 {name}")[0] == 0
        code, _, stderr = shell.type(f"swarmlet push {name}")
        assert code == 1
        assert "unauthorized: authentication required" in stderr
        assert "unauthorized: authentication required" in docker(shell, "push", name)[1]
        login = f"swarmlet login -u max -p hunter2 {locked.host}"
        assert shell.type(login)[0] == 0
        assert shell.type(f"swarmlet push {name}")[0] == 0
        assert docker(shell, "push", name)[0] == 0


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ("-a shop:1", "tag can't be used with --all-tags"),
        (f"shop@{IMAGE.digest}", "cannot push a digest reference"),
        ("nope", "An image does not exist locally with the tag: nope"),
        ("shop:3", "tag does not exist: shop:3"),
    ],
)
def test_what_cannot_be_pushed_is_said(shell: Shell, words: str, told: str) -> None:
    code, _, stderr = shell.type(f"swarmlet push {words}")
    assert code != 0
    assert told in stderr
