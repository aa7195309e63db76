"""`docker pull` and `swarmlet image pull` from a real registry, with and without credentials."""

from __future__ import annotations

import base64
import json
import shutil
import time
from pathlib import Path
from typing import Any

import pytest

from swarmlet.api.host import progress
from swarmlet.images.manifest import OCI_INDEX
from swarmlet.images.policy import RegistryPolicy
from tests.api.fake import H1
from tests.api.serving import Api
from tests.images.making import make_image, make_index, oci_archive, tar_of
from tests.images.registries import HTPASSWD, free_port, running_registry
from tests.images.test_registry import patient_with_mirrors as patient_with_mirrors
from tests.images.test_registry import push

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (shutil.which("docker-registry") and shutil.which("skopeo")),
        reason="needs the packages docker-registry and skopeo",
    ),
]

IMAGE = make_image(tar_of(("a", b"1")))
PROGRESS_REPORTS = "Downloading", "Download complete"


@pytest.fixture(autouse=True)
def frequent_reports(monkeypatch):
    """Each pull reports its progress, as it otherwise does only on a slow machine."""
    monkeypatch.setattr(progress, "PROGRESS_SECONDS", 0.001)


def told(text: bytes) -> list[dict[str, Any]]:
    """Leave out the reports of progress, whose number depends on how long the pull takes."""
    lines = map(json.loads, text.splitlines())
    return [line for line in lines if line.get("status") not in PROGRESS_REPORTS]


async def test_image_is_pulled_by_name_and_by_digest(api: Api, tmp_path: Path) -> None:
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_archive(IMAGE))
    with running_registry(tmp_path / "registry") as registry:
        push(archive, f"{registry.host}/team/web:1")
        name = f"{registry.host}/team/web"
        first, *between, last = told(
            (await api.call("POST", f"/images/create?fromImage={name}&tag=1")).text
        )
        assert first == {"status": "Pulling from team/web", "id": "1"}
        assert last == {"status": f"Status: Downloaded newer image for {name}:1"}
        assert between[-2]["status"] == "Pull complete"
        (event,) = told((await api.call("GET", f"/events?since=1&until={time.time()}")).text)
        assert event["Actor"] == {"ID": f"{name}:1", "Attributes": {"name": name}}
        again = told((await api.call("POST", f"/images/create?fromImage={name}&tag=1")).text)
        assert again[-1] == {"status": f"Status: Image is up to date for {name}:1"}
        assert (await api.call("GET", f"/images/{name}:1/json")).json["Id"] == IMAGE.id
        await api.call("DELETE", f"/images/{name}:1")
        reply = await api.call("GET", f"/distribution/{name}:1/json")
        assert reply.json["Descriptor"]["digest"] == IMAGE.digest
        assert reply.json["Platforms"] == [{"architecture": "amd64", "os": "linux"}]
        target = f"/images/create?fromImage={name}&tag={IMAGE.digest}"
        assert "error" not in told((await api.call("POST", target)).text)[-1]
        assert (await api.call("GET", f"/images/{name}@{IMAGE.digest}/json")).status == 200
        reply = await api.call("POST", f"/images/create?fromImage={name}&tag=none")
        assert reply.status == 404, "many clients read nothing but the status"
        assert "team/web:none not found: manifest unknown" in reply.json["message"]
        push(archive, f"{registry.host}/team/web:2")
        await api.call("DELETE", f"/images/{name}:1?force=1")
        reply = await api.call("POST", f"/images/create?fromImage={name}")  # docker pull -a
        assert "error" not in told(reply.text)[-1]
        for tag in ("1", "2"):
            assert (await api.call("GET", f"/images/{name}:{tag}/json")).json["Id"] == IMAGE.id
        reply = await api.call("POST", f"/images/create?fromImage={name}s")
        assert reply.status == 404
        assert reply.message.startswith(f"list of tags of {name}s not found")
        # The tags are asked of mirrors first, too; of the registry if none of them answers.
        off = f"127.0.0.1:{free_port()}"
        mirrors = {off: (off, registry.host), registry.host: (off,)}
        api.fake.nodes[H1].images.registries = RegistryPolicy(mirrors=mirrors)
        for host in mirrors:
            reply = await api.call("POST", f"/images/create?fromImage={host}/team/web")
            assert "error" not in told(reply.text)[-1]
            for tag in ("1", "2"):
                assert f" for {host}/team/web:{tag}".encode() in reply.text
        reply = await api.call("POST", "/images/create?fromImage=localhost/web")
        assert "never pulled" in reply.json["message"]


async def test_credentials_of_the_client_are_used(api: Api, tmp_path: Path) -> None:
    archive = tmp_path / "image.tar"
    archive.write_bytes(oci_archive(IMAGE))
    passwords = tmp_path / "htpasswd"
    passwords.write_text(HTPASSWD)
    auth = {"htpasswd": {"realm": "r", "path": str(passwords)}}
    with running_registry(tmp_path / "registry", auth=auth) as registry:
        push(archive, f"{registry.host}/web:1", "--dest-creds", "max:hunter2")
        target = f"/images/create?fromImage={registry.host}/web:1"
        denied = await api.call("POST", target)
        assert denied.status == 404
        assert (
            f"pull access denied for {registry.host}/web, repository does" in denied.text.decode()
        )
        document = json.dumps({"username": "max", "password": "hunter2"}).encode()
        headers = (("X-Registry-Auth", base64.urlsafe_b64encode(document).decode()),)
        lines = told((await api.call("POST", target, headers=headers)).text)
        assert "error" not in lines[-1]
        headers = (("X-Registry-Auth", "placeholder"),)
        assert (await api.call("POST", target, headers=headers)).text == denied.text


async def test_another_platform_in_its_index_makes_an_image_neither_new_nor_dangling(api, tmp_path):
    other = make_image(tar_of(("a", b"arm")), architecture="arm64")
    indexes = make_index((IMAGE, "amd64")), make_index((other, "arm64"), (IMAGE, "amd64"))
    with running_registry(tmp_path / "registry") as registry:
        name = f"{registry.host}/web"

        async def pull(image, tag, **more):
            (tmp_path / "image.tar").write_bytes(oci_archive(image, **more))
            push(tmp_path / "image.tar", f"{name}:{tag}")
            return told((await api.call("POST", f"/images/create?fromImage={name}:{tag}")).text)

        for index, status in zip(indexes, ("Downloaded newer", "up to date"), strict=True):
            assert status in (await pull(index, "1", media_type=OCI_INDEX))[-1]["status"]
        for query, rows in ("", 1), ("all=1", 2), ('filters={"dangling":["true"]}', 0):
            listed = (await api.call("GET", f"/images/json?{query}")).json
            assert [row["Id"] for row in listed].count(IMAGE.id) == rows
        assert (await pull(IMAGE, "amd"))[1]["status"] == "Already exists"
        assert (await api.call("DELETE", f"/images/{IMAGE.id}")).status == 200, "the old index"
        refused = await api.call("DELETE", f"/images/{IMAGE.id}")
        assert (refused.status, f"as {name}:1, {name}:amd;" in refused.message) == (409, True)


async def test_a_pull_of_all_tags_says_which_came_and_which_failed(api, tmp_path):
    with running_registry(tmp_path / "registry") as registry:
        for tag, image in ("1", IMAGE), ("2", make_image(tar_of(("b", b"2")))):
            (tmp_path / "image.tar").write_bytes(oci_archive(image))
            push(tmp_path / "image.tar", f"{registry.host}/web:{tag}")
        next((tmp_path / "registry").rglob(f"{image.id[7:]}/data")).unlink()
        lines = told((await api.call("POST", f"/images/create?fromImage={registry.host}/web")).text)
    assert lines[0] == {"status": "Pulling from web", "id": "1"}
    assert lines[-3]["status"] == f"Status: Downloaded newer image for {registry.host}/web:1"
    assert (lines[-2]["id"], "error" in lines[-1]) == ("2", True)
