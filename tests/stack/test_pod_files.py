"""The files and folders that the programs in a pod expect."""

from typing import Any

import pytest

from swarmlet.cli.stack_export import FORMS
from swarmlet.manager.secrets import NAME_CHARACTERS_MAX
from swarmlet.model.validation import check_name
from tests.stack.reading import deployed
from tests.stack.test_exports import applied, comes_back
from tests.stack.test_manifests import one, read, workload


def mounting(volume: str, mount: str = "mountPath: /v") -> str:
    return workload(
        container=f"volumeMounts: [{{name: v, {mount}}}]", pod=f"volumes: [{{name: v, {volume}}}]"
    )


def document(kind: str, name: str, fields: str) -> str:
    return f"{{kind: {kind}, metadata: {{name: {name}}}, {fields}}}\n---\n"


@pytest.mark.parametrize("name", ["page", "long" * 15])
def test_each_file_has_a_name_of_its_own_that_the_swarm_takes(name):
    text = document("ConfigMap", name, "data: {a: 1, a-b: 2, _c_: 3}")
    text += document("ConfigMap", f"{name}-a", "data: {b: 4}")
    both = f"{{configMap: {{name: {name}}}}}, {{configMap: {{name: {name}-a}}}}"
    stack = applied(text + mounting(f"projected: {{sources: [{both}]}}"))[0]
    assert len(stack.configs) == 6
    for full in stack.configs:
        check_name(full, "", "config", NAME_CHARACTERS_MAX - len(".100"))
    comes_back(stack, "kubernetes")


def mounts(text: str) -> list[dict[str, Any]]:
    return list(one(text)["TaskTemplate"]["ContainerSpec"].get("Mounts", ()))


def test_a_config_map_hides_the_folder_of_the_image_unless_one_file_is_mounted():
    page, volume = document("ConfigMap", "page", "data: {a: 1}"), "configMap: {name: page}"
    (folder,) = mounts(page + mounting(volume, "mountPath: etc/conf.d/"))
    assert (folder["Type"], folder["Target"]) == ("tmpfs", "/etc/conf.d")
    assert not mounts(page + mounting(volume, "mountPath: /etc/a, subPath: a"))


def test_a_missing_folder_is_made_only_if_that_is_asked_or_the_pod_stays_on_its_node():
    assert "BindOptions" not in mounts(mounting("hostPath: {path: /srv}"))[0]
    assert "BindOptions" in mounts(mounting("hostPath: {path: /srv, type: DirectoryOrCreate}"))[0]
    assert "BindOptions" in mounts(claiming("volumeName: v0", ""))[0]


def test_an_empty_folder_needs_no_braces_and_runs_programs():
    assert mounts(mounting("emptyDir: ")) == mounts(mounting("emptyDir: {}"))
    (mount,) = mounts(mounting("emptyDir: {medium: Memory}"))
    assert mount["TmpfsOptions"] == {"Options": [["exec"]]}


CLAIM = "persistentVolumeClaim: {claimName: data}"


def test_every_user_may_write_to_a_new_part_of_a_claim():
    (mount,) = mounts(mounting(CLAIM, "mountPath: /v, subPath: a"))
    assert mount["VolumeOptions"]["Labels"] == {"swarmlet.access": "all"}


def claiming(claim: str, *volumes: str) -> str:
    text = mounting(CLAIM) + document("PersistentVolumeClaim", "data", f"spec: {{{claim}}}")
    for number, fields in enumerate(volumes):
        spec = f"spec: {{hostPath: {{path: /srv/{number}}}, {fields}}}"
        text += document("PersistentVolume", f"v{number}", spec)
    return text


def test_a_pod_runs_and_stays_where_its_folder_is():
    rule = "{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [h2]}]}"
    affinity = f"nodeAffinity: {{required: {{nodeSelectorTerms: [{rule}]}}}}"
    by_volume = one(claiming("storageClassName: ''", affinity))
    assert by_volume["Swarmlet"]["Offline"] == "pin"
    for spec in (by_volume, one(workload(pod="nodeName: h2"))):
        assert spec["TaskTemplate"]["Placement"] == {"Constraints": ["node.hostname==h2"]}


def test_a_claim_does_not_get_the_volume_of_its_namesake_in_another_namespace():
    kept = (f"claimRef: {{name: data, namespace: {at}}}" for at in ("live", "default"))
    (stack,), (said,) = read(claiming("", *kept))
    (mount,) = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert mount["Source"] == "/srv/1"
    assert "PersistentVolume/v0: is not used" in said


def test_an_export_does_not_put_a_folder_in_memory_in_the_place_of_a_claim():
    text = document("ConfigMap", "page", "data: {a: 1}") + workload(
        container="volumeMounts: [{name: v, mountPath: /v}, {name: c, mountPath: /data}]",
        pod=f"volumes: [{{name: v, {CLAIM}}}, {{name: c, configMap: {{name: page}}}}]",
    )
    present = deployed(applied(text)[0])
    assert "claimName: data" in FORMS["kubernetes"][0]("shop", dict(present.service), present)


@pytest.mark.parametrize("other", ["db-root", "db-root-key"])
def test_a_secret_keeps_its_name_when_it_is_applied_alone(other):
    alone = document("Secret", "db", "stringData: {root-key: a}")
    both = applied(alone + document("Secret", other, "stringData: {key: b}"))[0]
    assert applied(alone, deployed(both))[0].secrets.keys() < both.secrets.keys()
