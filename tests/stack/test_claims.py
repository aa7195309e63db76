"""Where the volumes of a pod are: claims, their PersistentVolumes, and shares."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.cli.stack_export import kubernetes_text
from swarmlet.stack.document import Findings
from swarmlet.stack.exportnote import ANNOTATION, completed
from swarmlet.stack.kubernetes.configmaps import Earlier
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.yamlfile import read_documents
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


def refusals(text: str, before: dict[str, Any]) -> str:
    findings, earlier = Findings(), Earlier(services={"default_web": before})
    read_manifests(read_documents(text.encode(), "a.yaml"), findings, earlier=earlier)
    return "\n".join(map(str, findings.refusals))


@pytest.mark.parametrize("beside", ["", claim("volumeName: a"), claim("storageClassName: x")])
@pytest.mark.parametrize("path", ["/data, subPath: one", "/data, subPath: two", "/other"])
@pytest.mark.parametrize(("source", "place"), [(HOST, "/srv/one"), (SHARE, "nas:/a/one")])
def test_a_claim_is_not_applied_without_the_volume_that_has_its_data(
    source: str, place: str, path: str, beside: str
) -> None:
    files = claim("volumeName: a") + volume("a", source)
    first, _ = applied(user(mount="mountPath: /data, subPath: one") + files)
    said = refusals(user(mount=f"mountPath: {path}") + beside, first)
    assert f"data at {place}," in said
    assert "apply the claim and its PersistentVolume too" in said


@pytest.mark.parametrize(
    "others", ["", claim("volumeName: b", "other") + volume("b", "local: {path: /b}")]
)
@pytest.mark.parametrize(("source", "place"), [(HOST, "/srv"), (SHARE, "nas:/a")])
def test_a_plain_claim_is_not_applied_without_the_volume_that_names_it(
    source: str, place: str, others: str
) -> None:
    plain = user() + claim("") + others
    first, _ = applied(plain + volume("a", f"claimRef: {{name: data}}, {source}"))
    assert f"data at {place}, and would get the volume default_data" in refusals(plain, first)


def test_a_folder_is_not_another_claims_because_it_lies_below_that() -> None:
    plain = user() + claim("") + claim("volumeName: b", "other") + volume("b", HOST)
    first, _ = applied(plain + volume("a", "claimRef: {name: data}, local: {path: /srv/db}"))
    assert "data at /srv/db, and would get the volume default_data" in refusals(plain, first)


@pytest.mark.parametrize(
    "mount", ["/etc/localtime, readOnly: true", "/logs", "/data, readOnly: true"]
)
def test_a_plain_claim_may_come_while_a_folder_goes_that_was_not_its_data(mount: str) -> None:
    first, _ = applied(user(HOST, f"mountPath: {mount}"))
    assert refusals(user() + claim(""), first) == ""


def test_a_claim_follows_the_volume_that_it_names() -> None:
    named = user() + claim("volumeName: a")
    local, said = applied(named)
    assert "volumeName: no PersistentVolume in these files" in said
    assert applied(user(), local) == (local, "")
    first, said = applied(named + volume("a", HOST), local)
    assert "from the volume default_data to /srv" in said
    moved, said = applied(named + volume("a", "hostPath: {path: /new}"), first)
    assert (mount_of(moved)["Source"], "from /srv to /new" in said) == ("/new", True)


@pytest.mark.parametrize(("before", "part"), [(CLAIMED, ""), (HOST, ""), (CLAIMED, "/one")])
def test_a_new_claim_does_not_take_over_what_was_at_its_path(before: str, part: str) -> None:
    mount = "mountPath: /data" + part.replace("/", ", subPath: ")
    files = claim("volumeName: a") + volume("a", HOST) + claim("", "fresh")
    first, _ = applied(user(before, mount) + files)
    again, said = applied(user(CLAIMED.replace("data", "fresh"), mount) + files, first)
    assert mount_of(again)["Source"] == "default_fresh"
    assert f"from /srv{part} to the volume default_fresh{part}" in said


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


OF_CLASS = claim("storageClassName: x")
SELECTING = claim("storageClassName: x, selector: {matchLabels: {disk: b}}")
OTHER = claim("storageClassName: x, selector: {matchLabels: {disk: a}}", "other")
DB = user(CLAIMED.replace("data", "other")).replace("name: web", "name: db")


@pytest.mark.parametrize(
    "files",
    [
        SELECTING + OTHER + DISKS + DB,
        SELECTING + volume("b", "storageClassName: x, local: {path: /b}"),
        claim("storageClassName: x", "other") + OF_CLASS + DISKS,
    ],
    ids=["selector", "one volume", "another claim"],
)
def test_neither_class_nor_selector_moves_a_claim(files: str) -> None:
    first, _ = applied(user() + OF_CLASS + DISKS)
    said = refusals(user() + files, first)
    assert "data at /a, and would get /b; write volumeName" in said
    assert applied(user() + claim("volumeName: a") + DISKS, first)[0] == first


def test_a_selector_does_not_move_a_claim_out_of_a_volume_of_the_node() -> None:
    text = user() + claim("selector: {matchLabels: {disk: b}}") + volume("b", HOST)
    assert "would get /srv" in refusals(text, applied(user())[0])


def test_a_claim_may_be_mounted_otherwise_within_its_volume() -> None:
    first, _ = applied(user(mount="mountPath: /data, subPath: one") + OF_CLASS + DISKS)
    _, said = applied(user(mount="mountPath: /other, subPath: one") + OF_CLASS + DISKS, first)
    assert "claimName" not in said
    again, said = applied(user(mount="mountPath: /data, subPath: two") + OF_CLASS + DISKS, first)
    assert (mount_of(again)["Source"], "from /a/one to /a/two" in said) == ("/a/two", True)


def test_a_workload_is_told_once_whose_folder_it_gets() -> None:
    services = {"default_web": applied(user() + OF_CLASS + DISKS)[0]}
    (stack,), said = read(DB + OTHER + DISKS, Earlier(services=services))
    assert "shares /a with default_web" in str(said)
    services["default_db"] = completed(dict(stack.services["default_db"]))
    assert "shares" not in str(read(DB + OTHER + DISKS, Earlier(services=services))[1])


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


def test_only_the_files_say_whether_a_share_may_be_written() -> None:
    share = volume("a", "nfs: {server: nas, path: /a, readOnly: true}")
    first, _ = applied(user() + claim("volumeName: a") + share)
    assert mount_of(first).get("ReadOnly")
    assert refusals(user(), first)
    again, _ = applied(user() + claim("volumeName: a") + volume("a", SHARE), first)
    assert not mount_of(again).get("ReadOnly")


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


CLASS = "{kind: StorageClass, metadata: {name: safe}, parameters: {copies: '3'}}\n---\n"


@pytest.mark.parametrize(("name", "copies"), [("replicated", "2"), ("safe", "3")])
def test_a_storage_class_makes_a_claim_a_replicated_volume(name: str, copies: str) -> None:
    asked = claim(f"storageClassName: {name}, resources: {{requests: {{storage: 2Gi}}}}")
    spec, _ = applied(CLASS + asked + user())
    driver = mount_of(spec)["VolumeOptions"]["DriverConfig"]
    assert driver["Options"] == {"copies": copies, "size": "2g"}
    assert "needs a size" in refusals(CLASS + claim(f"storageClassName: {name}") + user(), spec)
    present = deployed(read(CLASS + asked + user())[0][0])
    exported = kubernetes_text("default", dict(present.service), present)
    assert f"storageClassName: replicated-{copies}" in exported
    assert mount_of(applied(exported)[0]) == mount_of(spec)
