"""What a file means where two features meet: claims and updates, side cars and depends_on."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import OfflinePolicy
from swarmlet.model.validation import check_service
from swarmlet.stack.kubernetes.configmaps import Earlier
from tests.stack import reading
from tests.stack.test_manifests import one, read, workload

MOUNT = "volumeMounts: [{name: data, mountPath: /data}]"
BESIDE = "image: a, network_mode: 'service:web'"


@pytest.mark.parametrize(
    ("kind", "volume", "is_pinned"),
    [
        ("Deployment", "persistentVolumeClaim: {claimName: a}", True),
        ("Deployment", "persistentVolumeClaim: {claimName: a, readOnly: true}", False),
        ("Deployment", "emptyDir: {}", False),
        ("Deployment", "nfs: {server: nas, path: /a}", False),
        ("DaemonSet", "persistentVolumeClaim: {claimName: a}", False),
    ],
)
def test_a_replica_stays_with_its_claim(kind: str, volume: str, is_pinned: bool) -> None:
    spec = one(workload(kind, MOUNT, f"volumes: [{{name: data, {volume}}}]"))
    assert (read_service_spec(spec).offline is OfflinePolicy.PIN) == is_pinned


def test_a_task_of_a_stateful_set_stays_with_its_own_claim() -> None:
    text = workload("StatefulSet", MOUNT, volumeClaimTemplates=[{"metadata": {"name": "data"}}])
    assert read_service_spec(one(text)).offline is OfflinePolicy.PIN


@pytest.mark.parametrize(("said", "replicas"), [({}, 4), ({"replicas": 1}, 1)])
def test_a_manifest_without_replicas_keeps_the_size(said: dict[str, Any], replicas: int) -> None:
    earlier = Earlier(services={"default_web": one(workload(replicas=4))})
    (stack,), _ = read(workload(**said), earlier)
    assert stack.services["default_web"]["Mode"] == {"Replicated": {"Replicas": replicas}}


@pytest.mark.parametrize(("policy", "cpus"), [("", 1), ("restartPolicy: Always", 2)])
def test_an_autoscaler_counts_the_requests_of_containers_that_last(policy: str, cpus: int) -> None:
    asks = "resources: {requests: {cpu: 2}}"
    text = workload(
        container=asks, pod=f"initContainers: [{{name: a, image: a, {asks}, {policy}}}]"
    )
    text += """{kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {maxReplicas: 3,
        scaleTargetRef: {name: web}, targetCPUUtilizationPercentage: 50}}"""
    assert one(text)["Swarmlet"]["Autoscale"]["NanoCPUs"] == cpus * 10**9


@pytest.mark.parametrize("restart", ["", "restart: 'no'", "restart: always"])
def test_a_container_that_comes_first_runs_once_unless_it_is_to_go_on(restart: str) -> None:
    first = f"{BESIDE}, x-swarmlet: {{init: true}}, {restart}"
    stack, _ = reading.read(f"services: {{web: {{image: a}}, first: {{{first}}}}}")
    (sidecar,) = read_service_spec(stack.services["shop_web"]).task.sidecars
    assert sidecar.is_awaited == ("always" not in restart)


def test_a_limit_of_restarts_that_a_side_car_loses_is_named() -> None:
    side = f"{BESIDE}, restart: 'on-failure:3'"
    _, (said,) = reading.read(f"services: {{web: {{image: a}}, side: {{{side}}}}}")
    assert "side.restart: only the condition holds" in said


def test_a_side_car_does_not_weaken_a_wait() -> None:
    healthy, started = "{condition: service_healthy}", "{condition: service_started}"
    stack, _ = reading.read(
        f"""services:
          db: {{image: a}}
          web: {{image: a, depends_on: {{db: {healthy}}}}}
          side: {{{BESIDE}, depends_on: [db]}}
          front: {{image: a, depends_on: {{web: {started}, side: {healthy}}}}}"""
    )
    assert stack.waits["shop_web"] == {"shop_db": "service_healthy"}
    assert stack.waits["shop_front"] == {"shop_web": "service_healthy"}


def test_a_job_with_a_schedule_is_not_said_to_be_waited_for() -> None:
    _, (said,) = reading.read(
        "services: {job: {image: a, x-swarmlet: {schedule: 0 3 * * *}},"
        " web: {image: a, depends_on: {job: {condition: service_completed_successfully}}}}"
    )
    assert said.endswith("web does not wait for it")


def test_a_side_car_may_have_any_name_that_a_service_may_have() -> None:
    names = ("node_exporter", "Grafana.agent", "node-exporter", "a--b")
    beside = ", ".join(f"{name}: {{{BESIDE}}}" for name in names)
    stack, said = reading.read(f"services: {{web: {{image: a}}, {beside}}}")
    assert said == []
    check_service(spec := read_service_spec(stack.services["shop_web"]))
    known_as = [sidecar.name for sidecar in spec.task.sidecars]
    assert known_as == ["node-exporter-2", "grafana-agent", "node-exporter", "a--b"]
