"""Each field of a manifest is honored, has no effect or is refused; and what some of them mean."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from swarmlet.cli.stack_export import kubernetes_text
from swarmlet.model import Schedule
from swarmlet.model.schedules import next_due
from swarmlet.model.specs import BACKOFF_LIMIT, INITIAL_DELAY
from swarmlet.stack.document import Findings
from swarmlet.stack.kubernetes.configmaps import Earlier
from swarmlet.stack.kubernetes.fields import KINDS, TYPES, Treatment
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.yamlfile import read_documents
from tests.stack.reading import deployed
from tests.stack.test_kubectl import as_manifests
from tests.stack.test_manifests import completed, one, read, service, workload

HERE = Path(__file__).parent
#: By type and field: "" or the field's type, after `[]` for a list and `{}` for a map.
SCHEMA = {
    name: dict(field.partition(":")[::2] for field in fields)
    for name, *fields in map(str.split, (HERE / "kubernetes-schema.txt").read_text().splitlines())
    if name != "#"
}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def test_the_table_has_exactly_the_fields_of_the_api() -> None:
    for name, rules in TYPES.items():
        assert rules.keys() == SCHEMA[name].keys(), name
        for field, rule in rules.items():
            if rule.treatment is Treatment.HONORED:
                assert rule.type == SCHEMA[name][field].lstrip("[]{}"), (name, field)
    inner = {rule.type for rules in TYPES.values() for rule in rules.values()}
    assert TYPES.keys() == inner - {""} | KINDS.keys()


def test_every_honored_field_is_read() -> None:
    findings = Findings()
    read_manifests(read_documents((HERE / "all-types.yaml").read_bytes(), "a.yaml"), findings)
    assert findings.found == []
    asked = set()
    for first, *keys in findings.asked:
        name = str(first).partition("/")[0]
        for key in (key for key in keys if isinstance(key, str)):
            asked.add((name, key))
            name = TYPES[name][key].type if key in TYPES.get(name, ()) else ""
    plain = {
        (name, field)
        for name, rules in TYPES.items()
        for field, rule in rules.items()
        if rule.treatment is Treatment.HONORED and not rule.type
    }
    assert plain - asked == set()


def test_every_refused_field_is_refused() -> None:
    """Each is put into a manifest that is fine without it, wherever that has the field's type."""
    documents = json.loads(json.dumps(read_documents((HERE / "all-types.yaml").read_bytes(), "")))
    changed = set()

    def spoil(value: Any, name: str, path: str) -> Iterator[str]:
        if isinstance(value, list):
            for index, entry in enumerate(value):
                yield from spoil(entry, name, f"{path}[{index}]")
            return
        for field, rule in TYPES[name].items():
            if rule.treatment is Treatment.REFUSED:
                value[field] = "7"
                changed.add(name)
                yield f"{path}.{field}"
            elif rule.type and field in value:
                yield from spoil(value[field], rule.type, f"{path}.{field}")

    paths = {
        path
        for each in documents
        for path in spoil(each, each["kind"], f"{each['kind']}/{each['metadata']['name']}")
    }
    findings = Findings()
    text = json.dumps({"kind": "List", "items": documents})
    read_manifests(read_documents(text.encode(), "a.json"), findings)
    assert paths == {finding.path for finding in findings.refusals}
    for name in TYPES.keys() - changed:
        assert all(rule.treatment is not Treatment.REFUSED for rule in TYPES[name].values()), name


def test_every_unsupported_type_of_volume_is_refused_where_it_is_mounted() -> None:
    mount = "volumeMounts: [{name: v, mountPath: /v}]"
    for field, rule in TYPES["Volume"].items():
        if rule.treatment is Treatment.REFUSED_IF_MOUNTED:
            pod = f"volumes: [{{name: v, {field}: {{a: b}}}}]"
            assert "this kind is not supported" in read(workload(container=mount, pod=pod))[1][0]
            one(workload(pod=pod))


def volume(name: str, size: str, modes: str = "ReadWriteOnce", source: str = "") -> str:
    source = source or f"hostPath: {{path: /{name}}}"
    spec = f"storageClassName: a, capacity: {{storage: {size}}}, accessModes: [{modes}], {source}"
    return f"{{kind: PersistentVolume, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n---\n"


def claiming(size: str, modes: str = "ReadWriteOnce") -> str:
    spec = (
        f"storageClassName: a, accessModes: [{modes}], resources: {{requests: {{storage: {size}}}}}"
    )
    claim = f"{{kind: PersistentVolumeClaim, metadata: {{name: c}}, spec: {{{spec}}}}}\n---\n"
    pod = "volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]"
    return workload(container="volumeMounts: [{name: v, mountPath: /v}]", pod=pod) + claim


@pytest.mark.parametrize(
    ("size", "modes", "source"),
    [
        ("1Gi", "ReadWriteOnce", "/small"),
        ("1025Mi", "ReadWriteOnce", "/medium"),
        ("1Gi", "ReadWriteMany", "/shared"),
        ("1Ti", "ReadWriteOnce", "default_c"),
    ],
)
def test_a_claim_gets_the_smallest_volume_that_satisfies_it(size, modes, source) -> None:
    text = volume("large", "100Gi") + volume("shared", "1Gi", "ReadWriteOnce, ReadWriteMany")
    (stack,), said = read(
        claiming(size, modes) + text + volume("medium", "5Gi") + volume("small", "1Gi")
    )
    (mount,) = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert mount["Source"] == source
    assert any("so it is a node's volume" in line for line in said) == (source == "default_c")


def test_a_share_is_mounted_with_its_options_which_can_be_changed() -> None:
    share = "nfs: {server: nas, path: /x}"
    before = one(claiming("1") + volume("v", "1", source=share))
    text = claiming("1") + volume("v", "1", source=f"{share}, mountOptions: [hard, nfsvers=4.1]")
    (stack,), said = read(text, Earlier(services={"default_web": before}))
    old, new = (
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"][0]
        for spec in (before, stack.services["default_web"])
    )
    assert new["VolumeOptions"]["DriverConfig"]["Options"]["o"] == "addr=nas,hard,nfsvers=4.1"
    assert (said, new["Source"] != old["Source"]) == ([], True)


def cron_job(schedule: str, **job: Any) -> str:
    template = {"spec": {"containers": [{"name": "a", "image": "a"}]}}
    spec = {"schedule": schedule, "jobTemplate": {"spec": {**job, "template": template}}}
    return json.dumps({"kind": "CronJob", "metadata": {"name": "a"}, "spec": spec})


def test_a_job_without_parallelism_is_held() -> None:
    stacks, (said,) = read(workload("Job", parallelism=0))
    assert (stacks, "parallelism: 0" in said) == ([], True)
    for held in ({"parallelism": 0}, {"suspend": True}):
        assert one(cron_job("@daily", **held))["Swarmlet"]["Schedule"]["Suspended"]


@pytest.mark.parametrize(
    ("fields", "of_job", "of_task"),
    [
        ({"backoffLimit": 1}, None, 1),
        ({"completions": 4}, "6", 6),
        ({"completions": 4, "backoffLimitPerIndex": 9}, None, 9),
        ({"completions": 4, "backoffLimitPerIndex": 1, "backoffLimit": 3}, "3", 1),
    ],
)
def test_the_limits_of_failures(fields, of_job, of_task) -> None:
    spec = one(workload("Job", **fields))
    assert spec["Labels"].get(BACKOFF_LIMIT) == of_job
    assert spec["TaskTemplate"]["RestartPolicy"]["MaxAttempts"] == of_task


def test_a_job_of_an_earlier_release_is_not_changed_and_so_does_not_run_again() -> None:
    before = one(
        workload("Job", "resources: {limits: {cpu: 1}, requests: {cpu: 0}}", completions=4)
    )
    del before["Labels"][BACKOFF_LIMIT]
    text = workload("Job", "resources: {limits: {cpu: 1}}", completions=4)
    (stack,), _ = read(text, Earlier(services={"default_web": completed(before)}))
    assert completed(stack.services["default_web"]) == completed(before)


@pytest.mark.parametrize(
    ("days", "due"),
    [
        ("*/10 * 1", [1, 8, 11, 15, 21, 22]),
        ("20 * */4", [4, 7, 11, 14, 18, 20]),
        ("* * 1/2", [1, 3, 5, 8, 10, 12]),
        ("? * MON/3", [1, 4, 8, 11, 15, 18]),
        ("*/5 * *", [1, 6, 11, 16, 21, 26]),
        ("1,* * 2", [2, 9, 16, 23, 30, 6]),
    ],
)
def test_the_days_of_a_cron_job_are_those_of_kubernetes(days: str, due: list[int]) -> None:
    schedule = Schedule(cron=one(cron_job(f"0 3 {days}"))["Swarmlet"]["Schedule"]["Cron"])
    now = datetime(2027, 3, 1, tzinfo=UTC).timestamp()  # a Monday
    assert [datetime.fromtimestamp(now := next_due(schedule, now), UTC).day for _ in due] == due


def test_a_missing_request_is_the_limit_and_an_export_says_when_it_is_not() -> None:
    text = workload(container="resources: {limits: {cpu: 1, memory: 64Mi}, requests: {cpu: 0}}")
    assert one(text)["TaskTemplate"]["Resources"]["Reservations"] == {"MemoryBytes": 64 << 20}
    assert completed(one(as_manifests(read(text)[0][0]))) == completed(one(text))


@pytest.mark.parametrize(
    ("text", "millis"), [("100u", 1), ("1e-1", 100), ("+2", 2000), ("5000000n", 5), (".5", 500)]
)
def test_quantities(text: str, millis: int) -> None:
    spec = one(workload(container=f"resources: {{requests: {{cpu: '{text}'}}}}"))
    assert spec["TaskTemplate"]["Resources"] == {"Reservations": {"NanoCPUs": millis * 10**6}}


@pytest.mark.parametrize("text", ["-1", "1e999", "1e99999999", "1.2.3", "."])
def test_what_is_no_quantity(text: str) -> None:
    (said,) = read(workload(container=f"resources: {{limits: {{memory: '{text}'}}}}"))[1]
    assert f"limits.memory: '{text}' is" in said


def test_a_liveness_probe_has_its_delay_and_zero_means_the_default() -> None:
    probe = "livenessProbe: {exec: {command: [a]}, initialDelaySeconds: 9, periodSeconds: 0}"
    container = one(workload(container=probe))["TaskTemplate"]["ContainerSpec"]
    assert INITIAL_DELAY in container["Labels"]
    assert container["Healthcheck"]["Interval"] == 10 * 10**9


def test_a_load_balancer_opens_the_node_port_that_it_names() -> None:
    ports = [{"port": 80, "targetPort": 8080, "nodePort": 30080}]
    text = workload() + service(type="LoadBalancer", selector={"app": "web"}, ports=ports)
    for spec in (one(text), one(as_manifests(read(text)[0][0]))):
        assert [port["PublishedPort"] for port in spec["EndpointSpec"]["Ports"]] == [80, 30080]


def routed(path: str, kind: str) -> str:
    backend = {"service": {"name": "front", "port": {"number": 80}}}
    rule = {"http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}}
    ingress = json.dumps({"kind": "Ingress", "metadata": {"name": "a"}, "spec": {"rules": [rule]}})
    return f"{workload()}{ingress}\n---\n" + service(selector={"app": "web"}, ports=[{"port": 80}])


def test_a_star_at_the_end_of_a_path_is_a_prefix_and_other_patterns_are_refused() -> None:
    for path, prefix in (("/*", "/"), ("/api/*", "/api"), ("/a.b/.*", "/a.b")):
        assert one(routed(path, "ImplementationSpecific")) == one(routed(prefix, "Prefix"))
    for path in ("/api(/|$)(.*)", "/*.png"):
        assert "is a pattern" in read(routed(path, "ImplementationSpecific"))[1][0]


@pytest.mark.parametrize(
    ("rule", "is_itself"),
    [
        ("key: app, operator: In, values: [web]", True),
        ("key: app, operator: NotIn, values: [web]", False),
        ("key: app, operator: NotIn, values: [db]", True),
        ("key: app, operator: Exists", True),
        ("key: app, operator: DoesNotExist", False),
    ],
)
def test_the_operators_of_an_anti_affinity(rule: str, is_itself: bool) -> None:
    term = f"topologyKey: kubernetes.io/hostname, labelSelector: {{matchExpressions: [{{{rule}}}]}}"
    (stack,), said = read(
        workload(pod=f"affinity: {{podAntiAffinity: {{{REQUIRED}: [{{{term}}}]}}}}")
    )
    placement = stack.services["default_web"]["TaskTemplate"]["Placement"]
    assert (placement, len(said)) == (({"MaxReplicas": 1}, 0) if is_itself else ({}, 1))


def test_nodes_are_selected_by_name_and_by_labels_without_a_value() -> None:
    term = "{matchFields: [{key: metadata.name, operator: In, values: [a]}]}"
    affinity = f"affinity: {{nodeAffinity: {{{REQUIRED}: {{nodeSelectorTerms: [{term}]}}}}}}"
    spec = one(workload(pod=f"nodeSelector: {{edge: ''}}\n{affinity}"))
    constraints = completed(spec)["TaskTemplate"]["Placement"]["Constraints"]
    assert constraints == ["node.labels.edge==*", "node.hostname==a"]


def test_an_autoscaler_without_metrics_aims_at_most_of_the_cpu_request() -> None:
    spec = "{scaleTargetRef: {name: web}, maxReplicas: 3}"
    text = f"{{kind: HorizontalPodAutoscaler, metadata: {{name: a}}, spec: {spec}}}"
    scaled = one(workload(container="resources: {requests: {cpu: 1}}") + text)
    assert scaled["Swarmlet"]["Autoscale"]["NanoCPUs"] == 800_000_000


def many(count: int) -> str:
    return "".join(
        f"""
{{kind: ConfigMap, metadata: {{name: c{n}}}, data: {{a: b}}}}
---
kind: Service
metadata: {{name: s{n}}}
spec: {{selector: {{app: a, n: n{n}}}, ports: [{{port: 1}}]}}
---
kind: Deployment
metadata: {{name: w{n}}}
spec:
  template:
    metadata: {{labels: {{app: a, n: n{n}}}}}
    spec:
      priority: 1
      containers: [{{name: a, image: a, volumeMounts: [{{name: c, mountPath: /c}}]}}]
      volumes: [{{name: c, configMap: {{name: c{n}}}}}]
---
"""
        for n in range(count)
    )


def test_the_work_of_reading_and_exporting_follows_the_number_of_services() -> None:
    def calls(count: int) -> int:
        made = 0

        def note(*_: object) -> None:
            nonlocal made
            made += 1

        sys.setprofile(note)
        try:
            present = deployed(read(many(count))[0][0])
            kubernetes_text("default", dict(present.service), present)
        finally:
            sys.setprofile(None)
        return made

    calls(1)  # loads what is imported lazily
    assert calls(40) < 10.2 * calls(4)
