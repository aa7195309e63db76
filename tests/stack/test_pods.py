"""What a pod says of its containers' probes and files, and values of the wrong shape."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from swarmlet.agent.taskconfig import configure, users_of
from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.model import Healthcheck
from swarmlet.model.specs import IMAGE_USER
from swarmlet.stack.sidecars import references
from tests.agent.test_one_description import HOST, IMAGE, task_of
from tests.stack.test_claims import applied
from tests.stack.test_manifests import one, read, service, workload


@pytest.mark.parametrize(
    ("probe", "field", "asked"),
    [
        (
            "readinessProbe: {httpGet: {path: /ready, port: web}}",
            "ReadyCheck",
            "http://:8080/ready",
        ),
        ("livenessProbe: {httpGet: {port: 80}}", "Healthcheck", "http://:80/"),
        ("startupProbe: {tcpSocket: {port: 5432}}", "StartCheck", "tcp://:5432"),
    ],
)
def test_a_probe_asks_as_a_health_check_does(probe: str, field: str, asked: str) -> None:
    ports = "ports: [{name: web, containerPort: 8080}]"
    spec = one(
        workload(
            container=f"""
                {ports}
                {probe}
                """
        )
    )
    checks = {**spec["TaskTemplate"]["ContainerSpec"], **spec.get("Swarmlet", {})}
    found = {key: check["Test"] for key, check in checks.items() if key.lower().endswith("check")}
    assert found == {"Healthcheck": ["NONE"], field: ["CMD-SHELL", asked]}


def test_docker_s_client_keeps_the_checks_that_it_does_not_know() -> None:
    spec = one(workload(container="readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2}"))
    first = read_service_spec(spec)
    assert first.task.container.ready_check == Healthcheck(
        test=("CMD-SHELL", "tcp://:80"), interval=2, timeout=1, retries=3
    )
    sent = write_service_spec(first)
    del sent["Swarmlet"]
    assert read_service_spec(sent, first) == first


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (workload(pod="containers: {name: web}"), "containers: is a map, and has to be a list"),
        (workload(container="env: [A=1]"), "env[0]: is a single value, and has to be a map"),
        (workload(container="image: [a]"), "image: is a list, and has to be a single value"),
        (workload(container="args: [{a: b}]"), "args[0]: is a map, and has to be a single"),
        (workload(container="resources: {limits: 5}"), "limits: is a single value, and has to"),
        ("{kind: ConfigMap, metadata: {name: c}, data: {a: {b: c}}}", "data.a: is a map, and"),
    ],
)
def test_a_value_of_the_wrong_shape_is_refused_by_its_path(text: str, wanted: str) -> None:
    assert wanted in " ".join(read(text)[1])


def test_no_value_at_any_place_crashes_the_reader() -> None:
    def places(value: Any) -> Iterator[tuple[Any, Any]]:
        if isinstance(value, dict | list):
            for key in value if isinstance(value, dict) else range(len(value)):
                yield value, key
                yield from places(value[key])

    documents = list(yaml.safe_load_all((Path(__file__).parent / "kubectl/shop.yaml").read_text()))
    for document in documents:
        for parent, key in places(document):
            right = parent[key]
            for wrong in (5, [1], {"a": 1}):
                parent[key] = wrong
                stacks, said = read(json.dumps(document))
                assert stacks or said, (key, wrong)
            parent[key] = right


def test_a_part_of_a_volume_of_files_is_mounted_alone() -> None:
    container = """
        volumeMounts:
        - {name: about, mountPath: /etc/pod, subPath: name}
        - {name: c, mountPath: /etc/app, subPath: deep}
        """
    pod = """
        volumes:
        - name: about
          downwardAPI:
            items:
            - {path: name, mode: 256, fieldRef: {fieldPath: metadata.name}}
            - {path: uid, fieldRef: {fieldPath: metadata.uid}}
        - {name: c, configMap: {name: c, items: [{key: a, path: deep/a}, {key: b, path: deeper}]}}
        """
    data = "{kind: ConfigMap, metadata: {name: c}, data: {a: x, b: z}}"
    spec = one(workload(container=container, pod=pod) + data)
    files = [one["File"] for _, one in references(spec)]
    assert [(one["Name"], one["Mode"]) for one in files] == [
        ("/etc/pod", 0o400),
        ("/etc/app/a", 0o644),
    ]


@pytest.mark.parametrize(
    ("own", "shared", "is_free"),
    [
        ("RuntimeDefault", "Unconfined", False),
        ("Unconfined", "RuntimeDefault", True),
        ("", "Unconfined", True),
    ],
)
def test_a_container_s_seccomp_profile_comes_before_the_pod_s(
    own: str, shared: str, is_free: bool
) -> None:
    container, pod = (
        f"securityContext: {{seccompProfile: {{type: '{t}'}}}}" for t in (own, shared)
    )
    spec = one(workload(container=container, pod=pod))
    assert ("Seccomp" in spec["TaskTemplate"]["ContainerSpec"]["Privileges"]) == is_free


def test_the_string_data_of_a_secret_comes_before_its_data() -> None:
    secret = "{kind: Secret, metadata: {name: s}, data: {A: b2xk}, stringData: {A: new}}"
    (stack,), _ = read(workload(container="envFrom: [{secretRef: {name: s}}]") + secret)
    assert stack.secrets["default_s-A"]["Data"] == "bmV3"


@pytest.mark.parametrize("source", ["configMap: {name: c", "secret: {secretName: c"])
@pytest.mark.parametrize("optional", ["true", "false"])
def test_an_item_that_is_not_there_is_named(source: str, optional: str) -> None:
    items = "items: [{key: b, path: b}]"
    text = workload(
        container="volumeMounts: [{name: c, mountPath: /c}]",
        pod=f"volumes: [{{name: c, {source}, optional: {optional}, {items}}}}}]",
    )
    for kind, field in (("ConfigMap", "data"), ("Secret", "stringData")):
        text += f"{{kind: {kind}, metadata: {{name: c}}, {field}: {{a: x}}}}\n---\n"
    said = [line.partition("items[0].key: ")[2] for line in read(text)[1]]
    wanted = "'b' is not in it, so there is no such file; there are ['a']"
    assert said == ([] if optional == "true" else [wanted])


def test_a_service_has_no_name_for_a_pod_in_the_network_of_its_node() -> None:
    _, (said,) = read(workload(pod="hostNetwork: true") + service(selector={"app": "web"}))
    assert "selector: default_web has hostNetwork" in said


def test_pods_that_must_be_in_different_zones_are_not_kept_so_in_silence() -> None:
    term = "{topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {app: web}}}"
    rule = f"requiredDuringSchedulingIgnoredDuringExecution: [{term}]"
    _, (said,) = read(workload(pod=f"affinity: {{podAntiAffinity: {{{rule}}}}}"))
    assert "topologyKey: is not supported" in said


GROUP = workload(pod="securityContext: {runAsGroup: 1000}")


def test_a_group_alone_leaves_the_user_of_the_image() -> None:
    spec, _ = applied(GROUP)
    assert configure(task_of(spec), IMAGE, HOST).user == "web:1000"
    assert applied(GROUP, spec) == (spec, "")
    # As `service create --user :1000` has it, which is root with Docker.
    spec["TaskTemplate"]["ContainerSpec"]["Labels"] = {}
    assert configure(task_of(spec), IMAGE, HOST).user == ":1000"


def test_what_has_written_its_files_as_root_stays_root() -> None:
    first, _ = applied(workload(pod="securityContext: {runAsUser: 0, runAsGroup: 1000}"))
    again, said = applied(GROUP, first)
    assert (again, "keeps running as root" in said) == (first, True)


@pytest.mark.parametrize("user", ["me:1000", "root:1000", ":1000"])
def test_an_earlier_export_keeps_its_user_and_gets_no_label(user: str) -> None:
    mark = f"{zlib.crc32(json.dumps('0:1000').encode()):08x}"
    field = [["TaskTemplate", "ContainerSpec", "User"], mark, user]
    note = json.dumps({"stack": "default", "service": "default_web", "fields": [field]})
    document = next(yaml.safe_load_all(GROUP))
    document["metadata"]["annotations"] = {"swarmlet.remainder": note}
    container = one(json.dumps(document))["TaskTemplate"]["ContainerSpec"]
    assert (container["User"], IMAGE_USER in container["Labels"]) == (user, False)


def test_probes_and_hooks_keep_their_headers():
    headers = "[{name: Host, value: cloud.example}, {name: Accept, value: ''}]"
    get = f"{{httpGet: {{port: 80, path: '/a b?c=%20', httpHeaders: {headers}}}}}"
    words = ["http://:80/a%20b?c=%20", "Host: cloud.example"]
    own = one(workload(container=f"readinessProbe: {get}"))["Swarmlet"]
    assert own["ReadyCheck"]["Test"] == ["CMD-SHELL", *words]
    own = one(workload(container=f"lifecycle: {{preStop: {get}}}"))["Swarmlet"]
    assert own["PreStop"] == [{"Command": words}]


def test_a_host_port_opens_only_at_its_address():
    spec = one(workload(container="ports: [{containerPort: 1, hostPort: 2, hostIP: 127.0.0.1}]"))
    assert [port.ip for port in read_service_spec(spec).endpoint.ports] == ["127.0.0.1"]


def test_the_stop_signal_and_the_apparmor_profile_are_kept():
    profile = "securityContext: {appArmorProfile: {type: Localhost, localhostProfile: web}}"
    spec = one(workload(container="lifecycle: {stopSignal: SIGQUIT}", pod=profile))
    container = read_service_spec(spec).task.container
    assert (container.stop_signal, container.apparmor) == ("SIGQUIT", "web")


def test_a_limit_can_be_read_from_a_file_and_scaled_by():
    item = "{path: cpu, resourceFieldRef: {containerName: web, resource: limits.cpu}}"
    text = workload(
        container="{resources: {limits: {cpu: 2}}, volumeMounts: [{name: a, mountPath: /a}]}",
        pod=f"volumes: [{{name: a, downwardAPI: {{items: [{item}]}}}}]",
    )
    text += """{kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {maxReplicas: 2,
                scaleTargetRef: {name: web}, targetCPUUtilizationPercentage: 50}}"""
    assert one(text)["Swarmlet"]["Autoscale"]["NanoCPUs"] == 10**9
    (stack,), _ = read(text)
    assert [config["Data"] for config in stack.configs.values()] == ["Mg=="]


def test_any_user_may_write_to_a_claim():
    mounts = "volumeMounts: [{name: a, mountPath: /a}]"
    spec = one(workload("StatefulSet", mounts, volumeClaimTemplates=[{"metadata": {"name": "a"}}]))
    assert read_service_spec(spec).task.container.mounts[0].labels == {"swarmlet.access": "all"}


@pytest.mark.parametrize(("asked", "users"), [("false", "private"), ("true", "host")])
def test_a_pod_that_asks_for_its_own_users_never_gets_the_host_s(asked: str, users: str) -> None:
    high = "securityContext: {runAsUser: 70000}"
    spec = one(workload(pod=f"hostUsers: {asked}", container=high))
    assert users_of(read_service_spec(spec).task, "") == users
