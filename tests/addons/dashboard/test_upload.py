"""An uploaded Compose file sees nothing but the upload."""

import base64

import pytest

from swarmlet.addons.dashboard.upload import read_upload
from swarmlet.fields.reader import Fields
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose import binds
from tests.stack.reading import container, mounted_files


def read(service="", rest="", files=(), name="shop", **fields):
    text = f"services:\n  web:\n    image: busybox\n    {service}\n{rest}"
    encoded = {path: base64.b64encode(data).decode() for path, data in dict(files).items()}
    return read_upload(Fields({"Name": name, "Compose": text, "Files": encoded, **fields}), print)


@pytest.mark.parametrize(
    ("service", "rest"),
    [
        ("env_file: FILE", ""),
        ("label_file: FILE", ""),
        ("extends: {file: FILE, service: web}", ""),
        ("volumes: ['../..FILE:/f:ro']", ""),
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
    assert {"A=unset", "B=1", "C=2"} <= set(container(stack)["Env"])
    assert "hunter2" not in repr(stack)


@pytest.mark.parametrize("service", ["env_file: .env", "environment: [A, B, C, D]"])
def test_typed_variables_are_added_to_an_attached_env_file(service):
    stack = read(service, files={".env": b'A=1\nB=1\nD="${D:?}"'}, Variables="B=2\nC=$A\nD=4")
    assert container(stack)["Env"] == ["A=1", "B=2", "C=1", "D=4"]


@pytest.mark.parametrize("other", ["api/pw", "pw"])
def test_files_of_one_name_stay_apart(other):
    rest = f"secrets: {{a: {{file: web/pw}}, b: {{file: {other}}}}}"
    secrets = read(rest=rest, files={"web/pw": b"1", other: b"2"}).secrets
    assert [base64.b64decode(one["Data"]) for one in secrets.values()] == [b"1", b"2"]
    for keeps in (False, True):
        with pytest.raises(DeployError, match="upload both with their directories"):
            read(rest=rest, files={"pw": b"1"}, KeepSecrets=keeps)
    with pytest.raises(DeployError, match="not among"):
        read(rest=rest, files={"web/pw": b"1"})


@pytest.mark.parametrize("source", ["./data", "../data", ".", "~/data"])
def test_a_writable_mount_beside_the_file_is_refused(source):
    with pytest.raises(DeployError, match="can only be mounted read-only"):
        read(f"volumes: ['{source}:/data']")


def test_a_bound_directory_hides_that_of_the_image_and_not_the_mounts_in_it():
    service = "volumes: ['./c:/c:ro', './n.conf:/c/b:ro', '/srv:/c/logs']"
    files = {"c/a": b"1", "c/b": b"2", "c/logs/.keep": b"", "c/empty": b"", "n.conf": b"3"}
    stack = read(service, files=files, Executable=["c/a"])
    assert mounted_files(stack) == {
        "/c/a": (b"1", 0o555),
        "/c/b": (b"3", 0o444),
        "/c/empty": (b'{{""}}', 0o444),
    }
    kinds = {one["Target"]: one["Type"] for one in container(stack)["Mounts"]}
    assert (kinds, stack.bound, stack.relative_paths) == (
        {"/c": "tmpfs", "/c/logs": "bind"},
        [],
        (),
    )


@pytest.mark.parametrize(("count", "size"), [(binds.FILES_MAX, 1), (2, binds.BYTES_MAX // 2)])
def test_bound_files_are_limited(count, size):
    files = {f"c/{number}": bytes(size) for number in range(count)}
    assert len(read("volumes: ['./c:/c:ro', './c:/d:ro']", files=files).configs) == count
    with pytest.raises(DeployError, match="up to 100 of its files, with 1,000 KiB"):
        read("volumes: ['./c:/c:ro']", files={**files, "c/more": b"1"})


def test_a_stack_needs_a_name_from_the_form_or_the_file():
    assert read(rest="name: till", name="").name == "till"
    assert read(rest="name: till").name == "shop"
    with pytest.raises(DeployError, match="needs a name"):
        read(name="")
