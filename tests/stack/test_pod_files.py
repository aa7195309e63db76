"""The files and folders that the programs in a pod expect."""

import pytest

from swarmlet.manager.payloads import NAME_CHARACTERS_MAX
from swarmlet.model.validation import check_name
from tests.stack.test_exports import applied, comes_back
from tests.stack.test_manifests import workload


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
