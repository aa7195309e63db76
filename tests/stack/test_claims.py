"""Where the volumes of a pod are: claims, their PersistentVolumes, and shares."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.cli.exporting import kubernetes_text
from swarmlet.stack.payloads import Earlier
from swarmlet.stack.remainder import ANNOTATION, completed
from tests.stack.reading import deployed
from tests.stack.test_manifests import read, workload

HOST = "hostPath: {path: /srv/, type: DirectoryOrCreate}"
SHARE = "nfs: {server: nas, path: /a}"
CLAIMED = "persistentVolumeClaim: {claimName: data}"


def user(volume: str = CLAIMED, mount: str = "mountPath: /data") -> str:
    return workload(
        container=f"volumeMounts: [{{name: data, {mount}}}]",
        pod=f"volumes: [{{name: data, {volume}}}]",
    )


def volume(name: str, spec: str) -> str:
    meta = f"{{name: {name}, labels: {{disk: {name}}}}}"
    return f"{{kind: PersistentVolume, metadata: {meta}, spec: {{{spec}}}}}\n---\n"


def claim(spec: str, name: str = "data") -> str:
    return f"{{kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n---\n"


def applied(text: str, before: dict[str, Any] | None = None) -> tuple[dict[str, Any], str]:
    """The service as the API shows it, and what was said; *before* is the one that runs."""
    (stack,), said = read(text, Earlier(services={"default_web": before} if before else {}))
    return completed(dict(stack.services["default_web"])), "\n".join(said)


def mount_of(spec: dict[str, Any]) -> dict[str, Any]:
    (mount,) = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    return dict(mount)


@pytest.mark.parametrize("beside", ["", claim("volumeName: a")])
@pytest.mark.parametrize("mount", ["mountPath: /data", "mountPath: /data, subPath: shop"])
@pytest.mark.parametrize(("source", "place"), [(HOST, "/srv"), (SHARE, "nas:/a")])
def test_a_claim_keeps_a_volume_that_is_not_in_the_files(
    source: str, place: str, mount: str, beside: str
) -> None:
    first, _ = applied(user(mount=mount) + claim("volumeName: a") + volume("a", source))
    again, said = applied(user(mount=mount) + beside, first)
    assert again == first
    assert f"stays at {place}," in said


def test_a_claim_follows_what_the_files_say_of_its_volume() -> None:
    named = user() + claim("volumeName: a")
    local, said = applied(named)
    assert "volumeName: no PersistentVolume in these files" in said
    first, _ = applied(named + volume("a", HOST), local)
    moved, said = applied(named + volume("a", "hostPath: {path: /new}"), first)
    assert (mount_of(first)["Source"], mount_of(moved)["Source"], said) == ("/srv", "/new", "")
    assert applied(user(), local) == (local, "")


def test_a_volume_that_cannot_be_told_from_the_files_is_named() -> None:
    first, _ = applied(user() + claim("volumeName: a") + volume("a", HOST))
    _, said = applied(user(mount="mountPath: /other"), first)
    assert "no longer has /srv" in said


DISKS = "".join(volume(n, f"storageClassName: x, local: {{path: /{n}}}") for n in "ab")


@pytest.mark.parametrize(
    ("selector", "source"),
    [
        ("matchLabels: {disk: b}", "/b"),
        ("matchExpressions: [{key: disk, operator: In, values: [b]}]", "/b"),
        ("matchExpressions: [{key: disk, operator: NotIn, values: [a]}]", "/b"),
        ("matchExpressions: [{key: disk, operator: Exists}]", "/a"),
        ("matchExpressions: [{key: disk, operator: DoesNotExist}]", "default_data"),
    ],
)
def test_a_selector_chooses_the_volume(selector: str, source: str) -> None:
    text = user() + claim(f"storageClassName: x, selector: {{{selector}}}") + DISKS
    spec, said = applied(text)
    assert mount_of(spec)["Source"] == source
    assert ("selector: no PersistentVolume" in said) == (source == "default_data")
    assert applied(text, spec) == (spec, said)


def test_a_volume_that_is_named_is_not_given_to_another_claim() -> None:
    text = user() + claim("storageClassName: x") + claim("volumeName: a", "other") + DISKS
    assert mount_of(applied(text)[0])["Source"] == "/b"


@pytest.mark.parametrize(("kind", "disks"), [("x", DISKS), ("''", volume("b", HOST))])
def test_a_claim_stays_where_it_got_without_its_selector(kind: str, disks: str) -> None:
    first, _ = applied(user() + claim(f"storageClassName: {kind}") + disks)
    text = user() + claim(f"storageClassName: {kind}, selector: {{matchLabels: {{disk: b}}}}")
    assert applied(text + disks)[0] != first
    again, said = applied(text + disks, first)
    assert again == first
    assert "stays at" in said


@pytest.mark.parametrize(
    "text",
    [
        user("persistentVolumeClaim: {claimName: data, readOnly: true}"),
        user("persistentVolumeClaim: {claimName: data, readOnly: true}")
        + claim("volumeName: a")
        + volume("a", HOST),
        user("nfs: {server: nas, path: /a, readOnly: true}"),
    ],
    ids=["claim", "bound", "share"],
)
def test_a_volume_that_is_only_to_be_read_is_mounted_so(text: str) -> None:
    spec, said = applied(text)
    assert (mount_of(spec).get("ReadOnly"), said) == (True, "")


def test_a_share_that_is_only_to_be_read_stays_so_without_its_file() -> None:
    share = volume("a", "nfs: {server: nas, path: /a, readOnly: true}")
    first, _ = applied(user() + claim("volumeName: a") + share)
    assert mount_of(first).get("ReadOnly")
    assert applied(user(), first)[0] == first


@pytest.mark.parametrize(("kind", "access"), [("BlockDevice", "r"), ("CharDevice", "rwm")])
def test_a_disk_that_is_only_to_be_read_cannot_be_written(kind: str, access: str) -> None:
    text = user(f"hostPath: {{path: /dev/a, type: {kind}}}", "mountPath: /dev/b, readOnly: true")
    assert applied(text)[0]["Swarmlet"]["Devices"] == [f"/dev/a:/dev/b:{access}"]


def test_a_share_of_a_pod_is_called_by_what_it_is() -> None:
    others = [CLAIMED, SHARE, SHARE.replace("/a", "/b"), SHARE.replace("nas", "other")]
    names = [mount_of(applied(user(one))[0])["Source"] for one in others]
    assert len(set(names)) == len(others)
    assert mount_of(applied(user(SHARE).replace("name: data", "name: b"))[0])["Source"] == names[1]


def test_an_exported_share_is_read_with_its_name() -> None:
    """Notes of earlier exports hold only for the mounts as they were read then."""
    note = """annotations: {swarmlet.remainder: '{"stack":"default","service":"default_web"}'}"""
    text = user(SHARE).replace("\nmetadata:\n", f"\nmetadata:\n  {note}\n")
    first, _ = applied(text)
    assert mount_of(first)["Source"] == "default_data"
    for source in (text, user(SHARE)):
        present = deployed(read(source)[0][0])
        exported = kubernetes_text("default", dict(present.service), present)
        assert applied(exported) == applied(source)
        assert (ANNOTATION in exported) == (ANNOTATION in source)
