"""An uploaded Compose file sees nothing but the upload."""

from __future__ import annotations

import pytest

from swarmlet.addons.dashboard.deploy import read_upload
from swarmlet.stack.checks import DeployError


def read(service: str = "", rest: str = "", files=None, name: str = "shop"):
    text = f"services:\n  web:\n    image: busybox\n    {service}\n{rest}"
    return read_upload(name, {"compose.yaml": text.encode(), **(files or {})})


@pytest.mark.parametrize(
    ("service", "rest"),
    [
        ("env_file: FILE", ""),
        ("label_file: FILE", ""),
        ("extends: {file: FILE, service: web}", ""),
        ("", "include: [FILE]"),
        ("secrets: [s]", "secrets: {s: {file: FILE}}"),
        ("configs: [c]", "configs: {c: {file: ../..FILE}}"),
    ],
)
def test_no_file_of_the_host_is_read(tmp_path, service, rest):
    (path := tmp_path / "file").write_text("services: {web: {image: busybox}}")
    with pytest.raises(DeployError, match="not among the uploaded files"):
        read(service.replace("FILE", str(path)), rest.replace("FILE", str(path)), {"file": b"A=1"})


def test_variables_and_files_come_from_the_upload_alone(monkeypatch):
    monkeypatch.setenv("OF_HOST", "hunter2")
    service = "environment: [OF_HOST, 'A=${OF_HOST:-unset}', 'B=${MINE}']\n    env_file: conf/a.env"
    stack = read(service, files={".env": b"\xef\xbb\xbfMINE=1\r\n", "a.env": b"C=2\n"})
    variables = stack.services["shop_web"]["TaskTemplate"]["ContainerSpec"]["Env"]
    assert {"A=unset", "B=1", "C=2"} <= set(variables)
    assert "hunter2" not in repr(stack)


@pytest.mark.parametrize("source", ["./data", "../data", ".", "~/data"])
def test_a_mount_beside_the_file_is_refused(source):
    with pytest.raises(DeployError, match=r"relative to the Compose file|HOME"):
        read(f"volumes: ['{source}:/data']")


def test_a_stack_needs_a_name_from_the_form_or_the_file():
    assert read(rest="name: till", name="").name == "till"
    assert read(rest="name: till").name == "shop"
    with pytest.raises(DeployError, match="needs a name"):
        read(name="")
