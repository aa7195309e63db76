"""Manifests of Kubernetes: what a service can hold is kept, and all the rest is named."""

from __future__ import annotations

import base64
import textwrap
from typing import Any

import pytest
import yaml

from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.model import Autoscale
from swarmlet.model.validation import check_service
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.document import Findings
from swarmlet.stack.kubernetes.configmaps import Earlier, read_earlier
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.kubernetes.probes import write_probe
from swarmlet.stack.sidecars import references
from swarmlet.stack.yamlfile import read_documents
from tests.addons.ingress.pairs import pair


def read(text: str, earlier: Earlier | None = None) -> tuple[list[Stack], list[str]]:
    findings = Findings()
    documents = read_documents(textwrap.dedent(text).encode(), "a.yaml")
    stacks = read_manifests(documents, findings, earlier=earlier)
    return stacks, [str(one) for one in (*findings.refusals, *findings.remarks)]


def workload(kind: str = "Deployment", container: str = "", pod: str = "", **spec: Any) -> str:
    """A manifest; *container* and *pod* are further fields, in YAML."""
    inner = {"name": "web", "image": "nginx", **(yaml.safe_load(container) or {})}
    template = {
        "metadata": {"labels": {"app": "web"}},
        "spec": {"containers": [inner], **(yaml.safe_load(pod) or {})},
    }
    document: dict[str, Any] = {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}}
    if kind == "Pod":
        document = {**document, **template, "metadata": {"name": "web", **template["metadata"]}}
    else:
        document["spec"] = {**spec, "template": template}
    return yaml.safe_dump(document) + "---\n"


def one(text: str) -> dict[str, Any]:
    """The spec of its one service; nothing may be said of it."""
    (stack,), said = read(text)
    assert said == []
    (spec,) = stack.services.values()
    return dict(spec)


def test_kinds_of_workloads() -> None:
    assert one(workload(replicas=3))["Mode"] == {"Replicated": {"Replicas": 3}}
    assert one(workload("DaemonSet"))["Mode"] == {"Global": {}}
    job = one(workload("Job", pod="restartPolicy: Never", completions=4, parallelism=2))
    assert job["Mode"] == {"ReplicatedJob": {"TotalCompletions": 4, "MaxConcurrent": 2}}
    pod = one(workload("Pod", pod="restartPolicy: OnFailure"))
    assert pod["TaskTemplate"]["RestartPolicy"] == {"Condition": "on-failure"}
    claims = [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]
    mounts = "volumeMounts: [{name: data, mountPath: /data}]"
    stateful = one(workload("StatefulSet", mounts, volumeClaimTemplates=claims, serviceName="web"))
    (mount,) = stateful["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert mount["Source"] == "default_data-web-{{.Task.Slot}}"


def test_updates_follow_the_strategy() -> None:
    def update(**strategy: Any) -> Any:
        return one(workload(replicas=8, strategy=strategy))["UpdateConfig"]

    assert update() == {"Parallelism": 2, "Order": "start-first"}
    gentle = {"maxSurge": 0, "maxUnavailable": "50%"}
    assert update(type="RollingUpdate", rollingUpdate=gentle) == {
        "Parallelism": 4,
        "Order": "stop-first",
    }
    assert update(type="Recreate") == {"Parallelism": 0, "Order": "stop-first"}


def test_the_container_is_as_the_pod_says() -> None:
    spec = one(
        workload(
            container="""
                command: [serve]
                args: ["--level=$(LEVEL)", "$$(LEVEL)"]
                env:
                - {name: LEVEL, value: "3"}
                - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
                - {name: TEXT, value: "{{x}}"}
                resources: {limits: {cpu: 500m, memory: 128Mi}, requests: {cpu: "0.25", memory: 1M}}
                livenessProbe: {exec: {command: [ok]}, periodSeconds: 5, initialDelaySeconds: 7}
                imagePullPolicy: Never
                securityContext:
                  runAsUser: 1000
                  readOnlyRootFilesystem: true
                  allowPrivilegeEscalation: false
                  capabilities: {drop: [ALL], add: [ALL, NET_BIND_SERVICE]}
                """,
            pod="""
                nodeSelector: {kubernetes.io/arch: arm64, disk: ssd}
                securityContext: {runAsGroup: 3000, fsGroup: 2000}
                terminationGracePeriodSeconds: 5
                affinity:
                  podAntiAffinity:
                    requiredDuringSchedulingIgnoredDuringExecution:
                    - topologyKey: kubernetes.io/hostname
                      labelSelector: {matchLabels: {app: web}}
                """,
        )
    )
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    assert container["Command"] == ["serve"]
    assert container["Args"] == ["--level=3", "$(LEVEL)"]
    assert container["Env"] == ["LEVEL=3", "NODE={{.Node.Hostname}}", 'TEXT={{"{{"}}x}}']
    assert container["User"] == "1000:3000"
    assert container["Groups"] == ["2000"]
    assert container["Privileges"] == {"NoNewPrivileges": True}
    assert container["CapabilityAdd"] == ["CAP_NET_BIND_SERVICE"]
    assert container["Healthcheck"]["Test"] == ["CMD", "ok"]
    assert container["Healthcheck"]["StartPeriod"] == 7_000_000_000
    assert container["StopGracePeriod"] == 5_000_000_000
    assert task["Resources"] == {
        "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 128 << 20},
        "Reservations": {"NanoCPUs": 250_000_000, "MemoryBytes": 1_000_000},
    }
    assert task["Placement"] == {
        "Constraints": ["node.labels.disk==ssd", "node.platform.arch==arm64"],
        "MaxReplicas": 1,
    }
    assert spec["Swarmlet"] == {"PullPolicy": "never"}


CONTENT = """
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {level: "3", a.conf: "x=1"}}
- {apiVersion: v1, kind: Secret, metadata: {name: s}, data: {key: czNjcmV0}, stringData: {b: c}}
---
"""


def test_the_binary_data_of_a_config_map_does_not_become_a_variable() -> None:
    mixed = "{kind: ConfigMap, metadata: {name: c}, data: {a: b}, binaryData: {logo: /9j/}}\n---\n"
    (stack,), said = read(mixed + workload(container="envFrom: [{configMapRef: {name: c}}]"))
    assert said == []
    assert stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["a=b"]


def test_config_maps_and_secrets_are_variables_and_files() -> None:
    (stack,), said = read(
        CONTENT
        + workload(
            container="""
                envFrom: [{prefix: C_, configMapRef: {name: c}}]
                env: [{name: KEY, valueFrom: {secretKeyRef: {name: s, key: key}}}]
                volumeMounts:
                - {name: conf, mountPath: /etc/a.conf, subPath: a.conf}
                - {name: keys, mountPath: /keys}
                """,
            pod="""
                volumes:
                - {name: conf, configMap: {name: c}}
                - {name: keys, secret: {secretName: s, defaultMode: 0400}}
                """,
        )
    )
    assert said == []
    container = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["C_level=3", "C_a.conf=x=1", 'KEY={{secret "env:s/key"}}']
    (config,) = container["Configs"]
    assert config["File"]["Name"] == "/etc/a.conf"
    *files, variable = container["Secrets"]
    assert [s["File"]["Name"] for s in files] == ["/keys/b", "/keys/key"]
    assert {s["File"]["Mode"] for s in files} == {0o400}
    assert (variable["File"]["Name"], variable["SecretName"]) == ("env:s/key", "default_s-key")
    data = base64.b64decode(stack.configs["default_c-a.conf"]["Data"])
    assert data == b"x=1"


MODES = """
kind: Pod
metadata: {name: web}
spec:
  securityContext: {%s}
  containers:
  - name: web
    image: nginx
    volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}, {name: c, mountPath: /c}]
  volumes:
  - {name: a, secret: {secretName: s, defaultMode: 0755, items: [{key: key, path: f}]}}
  - {name: b, secret: {secretName: s, defaultMode: 420, items: [{key: key, path: f, mode: 0600}]}}
  - name: c
    projected: {defaultMode: 0400, sources: [{secret: {name: s, items: [{key: key, path: f}]}}]}
"""


@pytest.mark.parametrize(
    ("context", "group", "modes"),
    [("", "0", [0o755, 0o600, 0o400]), ("fsGroup: 70", "70", [0o755, 0o640, 0o440])],
)
def test_modes_of_files_are_octal_as_they_are_written(
    context: str, group: str, modes: list[int]
) -> None:
    container = one(CONTENT + MODES % context)["TaskTemplate"]["ContainerSpec"]
    files = [secret["File"] for secret in container["Secrets"]]
    assert [(file["GID"], file["Mode"]) for file in files] == [(group, mode) for mode in modes]


def service(**spec: Any) -> str:
    document = {"kind": "Service", "metadata": {"name": "front"}, "spec": spec}
    return yaml.safe_dump({"apiVersion": "v1", **document})


def test_a_service_gives_names_and_publishes_ports() -> None:
    pod = workload(container="ports: [{name: http, containerPort: 80}]")
    ports = [{"port": 8080, "targetPort": "http"}]
    spec = one(pod + service(type="LoadBalancer", selector={"app": "web"}, ports=ports))
    (network,) = spec["TaskTemplate"]["Networks"]
    assert {"web", "front", "front.default.svc.cluster.local"} <= set(network["Aliases"])
    (port,) = spec["EndpointSpec"]["Ports"]
    assert (port["PublishedPort"], port["TargetPort"]) == (8080, 80)
    inner = one(pod + service(selector={"app": "web"}, ports=ports))["Swarmlet"]["InnerPorts"]
    assert inner == [{"Port": 8080, "Target": 80, "Protocol": "tcp"}]
    again = [{"port": 8080, "targetPort": 81}]
    other = service(selector={"app": "web"}, ports=again).replace("front", "back")
    _, said = read(f"{pod}{service(selector={'app': 'web'}, ports=ports)}---\n{other}")
    assert "is port 80 of the container already, by another Service" in said[0]
    _, said = read(pod + service(selector={"app": "other"}, ports=ports))
    assert "selects no pod" in said[0]
    headless = one(pod + service(clusterIP="None", selector={"app": "web"}))
    assert headless["EndpointSpec"]["Mode"] == "dnsrr"


@pytest.mark.parametrize("kind", ["ClusterIP", "NodePort"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_headless_service_names_the_tasks_beside_one_with_an_address(
    kind: str, order: int
) -> None:
    selector, ports = {"app": "web"}, [{"port": 80, "targetPort": 8080}]
    headless = service(clusterIP="None", selector=selector).replace("front", "peers")
    both = [headless, service(type=kind, selector=selector, ports=ports)][::order]
    spec = one(workload("StatefulSet") + "---\n".join(both))
    assert spec["EndpointSpec"]["Mode"] == "vip"
    (network,) = spec["TaskTemplate"]["Networks"]
    assert {"front", "peers=tasks.default_web"} <= set(network["Aliases"])
    assert "peers" not in network["Aliases"]


def test_a_volume_that_a_claim_names_is_mounted() -> None:
    """By name, by the claim that it is for, or by class; another claim is a volume of the node."""
    nfs = {"nfs": {"server": "nas", "path": "/a"}}
    volumes = {
        "one": nfs,
        "two": {"hostPath": {"path": "/srv"}, "claimRef": {"name": "b"}},
        "three": {"local": {"path": "/disk"}, "storageClassName": "manual"},
    }
    claims = {"a": {"volumeName": "one"}, "b": {}, "c": {"storageClassName": "manual"}, "d": {}}
    documents = [
        {"kind": kind, "metadata": {"name": name}, "spec": spec}
        for kind, found in (("PersistentVolume", volumes), ("PersistentVolumeClaim", claims))
        for name, spec in found.items()
    ]
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in claims]
    known = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    container, pod = (yaml.safe_dump(one) for one in ({"volumeMounts": mounts}, {"volumes": known}))
    user = workload(container=container, pod=pod)
    (stack,), said = read(user + yaml.safe_dump_all(documents))
    assert said == []
    (spec,) = stack.services.values()
    found = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    sources = [(mount["Type"], mount["Source"]) for mount in found]
    assert sources == [
        ("volume", "default_a"),
        ("bind", "/srv"),
        ("bind", "/disk"),
        ("volume", "default_d"),
    ]
    assert found[0]["VolumeOptions"]["DriverConfig"]["Options"]["device"] == ":/a"


def test_a_part_of_a_share_is_mounted_and_not_all_of_it() -> None:
    container = "volumeMounts: [{name: share, mountPath: /data, subPath: shop}]"
    pod = "volumes: [{name: share, nfs: {server: nas, path: /export}}]"
    spec = one(workload(container=container, pod=pod))
    (mount,) = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert {"Subpath": "shop", "NoCopy": True}.items() <= mount["VolumeOptions"].items()


def test_arguments_may_have_what_only_the_task_knows() -> None:
    container = """
        args: ["--at=$(IP):80", "{{x}}"]
        env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        """
    spec = one(workload(container=container))["TaskTemplate"]["ContainerSpec"]
    assert spec["Args"] == ["--at={{.Task.Address}}:80", '{{"{{"}}x}}']
    assert "swarmlet.templated" in spec["Labels"]
    plain = one(workload(container="args: ['{{x}}']"))["TaskTemplate"]["ContainerSpec"]
    assert plain["Args"] == ["{{x}}"]
    assert "swarmlet.templated" not in plain["Labels"]


def test_a_pod_reads_about_itself_in_files_and_has_devices_of_its_node() -> None:
    container = """
        volumeMounts:
        - {name: about, mountPath: /about}
        - {name: modem, mountPath: /dev/modem}
        - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        """
    items = """[
        {path: labels, fieldRef: {fieldPath: metadata.labels}},
        {path: name, fieldRef: {fieldPath: metadata.name}}]"""
    pod = f"""
        volumes:
        - {{name: about, downwardAPI: {{items: {items}}}}}
        - {{name: modem, hostPath: {{path: /dev/ttyACM0, type: CharDevice}}}}
        - {{name: token, projected: {{sources: [{{serviceAccountToken: {{path: token}}}}]}}}}
        """
    (stack,), (said,) = read(workload(container=container, pod=pod))
    assert "volumes[2].projected" in said
    (spec,) = stack.services.values()
    assert spec["Swarmlet"] == {"Devices": ["/dev/ttyACM0:/dev/modem:rwm"]}
    files = spec["TaskTemplate"]["ContainerSpec"]["Configs"]
    found = {one["File"]["Name"]: stack.configs[one["ConfigName"]] for one in files}
    texts = {name: base64.b64decode(one["Data"]).decode() for name, one in found.items()}
    assert texts == {"/about/labels": 'app="web"', "/about/name": "{{.Task.Name}}"}
    assert all(one["Templating"] == {"Name": "golang"} for one in found.values())


def test_files_of_old_are_read() -> None:
    """ReplicationController, and the Ingress of before 2020."""
    paths = [{"path": "/", "backend": {"serviceName": "front", "servicePort": 80}}]
    rules = [{"host": "a.example", "http": {"paths": paths}}]
    ingress = {"kind": "Ingress", "metadata": {"name": "web"}, "spec": {"rules": rules}}
    ports = [{"port": 80, "targetPort": 8080}]
    text = workload("ReplicationController") + service(selector={"app": "web"}, ports=ports)
    spec = one(f"{text}---\n{yaml.safe_dump(ingress)}")
    assert spec["Labels"]["swarmlet.routes"] == "a.example/ 8080"


def test_a_test_of_a_chart_does_not_run_and_has_no_ports_of_the_service() -> None:
    """What `helm create` makes: the test's pod has the labels of the others."""
    container = "ports: [{name: http, containerPort: 8080}]"
    test = yaml.safe_load(workload("Pod").rstrip("-\n"))
    test["metadata"] |= {"name": "test", "annotations": {"helm.sh/hook": "test"}}
    ports = [{"port": 80, "targetPort": "http"}]
    text = workload(container=container) + service(selector={"app": "web"}, ports=ports)
    (stack,), said = read(f"{text}---\n{yaml.safe_dump(test)}")
    assert list(stack.services) == ["default_web"]
    assert [line.partition(": ")[2] for line in said] == [
        "Pod/test: is a test of the chart, and does not run"
    ]


def test_a_name_stands_for_one_outside_without_tasks() -> None:
    """So it changes without a restart of anything."""
    (stack,), said = read(service(type="ExternalName", externalName="db.example.com."))
    assert said == []
    (spec,) = stack.services.values()
    assert spec["Mode"] == {"Replicated": {"Replicas": 0}}
    (network,) = spec["TaskTemplate"]["Networks"]
    assert network["Aliases"][:2] == [
        "front=db.example.com",
        "front.default=db.example.com",
    ]
    _, said = read(service(type="ExternalName", externalName="192.0.2.1"))
    assert "'192.0.2.1' is not a name in DNS" in said[0]


def test_an_ingress_gives_routes_to_the_services_that_it_names() -> None:
    backend = {"service": {"name": "front", "port": {"name": "http"}}}
    paths = [{"path": "/a", "pathType": "Exact", "backend": backend}, {"backend": backend}]
    rules = [{"host": "a.example", "http": {"paths": paths}}]
    metadata: dict[str, Any] = {"name": "web"}
    document = {"kind": "Ingress", "metadata": metadata, "spec": {"rules": rules}}
    ports = [{"port": 80, "targetPort": 8080, "name": "http"}]
    text = workload() + service(type="NodePort", selector={"app": "web"}, ports=ports)
    spec = one(f"{text}---\n{yaml.safe_dump(document)}")
    assert spec["Labels"]["swarmlet.routes"] == "a.example=/a 8080, a.example/ 8080"
    metadata["annotations"] = {"nginx.ingress.kubernetes.io/ssl-redirect": "false"}
    spec = one(f"{text}---\n{yaml.safe_dump(document)}")
    assert spec["Labels"]["swarmlet.routes"] == "a.example=/a 8080 http, a.example/ 8080 http"


def test_a_secret_with_a_certificate_is_one_for_the_ingress() -> None:
    chain, key = pair("a.example")

    def secret(name: str, key: bytes) -> str:
        data = {"tls.crt": chain.decode(), "tls.key": key.decode()}
        meta = {"kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": name}}
        return yaml.safe_dump({**meta, "stringData": data})

    tls = [{"hosts": ["a.example", "b.example"], "secretName": "good"}]
    ingress = {"kind": "Ingress", "metadata": {"name": "web"}, "spec": {"tls": tls}}
    texts = [secret("good", key), secret("bad", pair("other")[1]), yaml.safe_dump(ingress)]
    (stack,), said = read("---\n".join(texts))
    marked = [name for name, one in stack.secrets.items() if "swarmlet.tls" in one["Labels"]]
    assert marked == ["default_good-tls.pem"]
    assert [text.partition(": ")[2] for text in said] == [
        "Secret/bad: has a private key that is not the one of its first certificate; HTTPS does "
        "not use it",
        "Ingress/web.spec.tls[0].secretName: is a certificate for a.example, and not for b.example",
    ]


def completed(spec: dict[str, Any]) -> dict[str, Any]:
    """As the API shows it; what deploys it gives secrets and configs their ids."""
    for kind, reference in references(spec):
        reference[f"{kind}ID"] = reference[f"{kind}Name"]
    return write_service_spec(read_service_spec(spec))


def test_a_config_map_and_a_secret_may_have_been_applied_earlier() -> None:
    data = {"metadata": {"name": "own"}, "stringData": {"a": "one"}}
    text = yaml.safe_dump_all([{"kind": "ConfigMap", **data}, {"kind": "Secret", **data}])
    (stack,), said = read(text.replace("stringData", "data", 1))
    assert said == []
    assert not stack.services
    rows = [[{"Spec": one} for one in found.values()] for found in (stack.configs, stack.secrets)]
    earlier = read_earlier(*rows)
    volumes = "{name: c, configMap: {name: own}}, {name: s, secret: {secretName: own}}"
    user = workload(
        container="""
            env: [{name: A, valueFrom: {configMapKeyRef: {name: own, key: a}}}]
            volumeMounts: [{name: c, mountPath: /c}, {name: s, mountPath: /s}]
            """,
        pod=f"volumes: [{volumes}]",
    )
    (stack,), said = read(user, earlier)
    assert said == []
    container = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["A=one"]
    assert [one["SecretName"] for one in container["Secrets"]] == ["default_own-a"]
    assert stack.external["secret"] == ["default_own-a"]
    assert base64.b64decode(stack.configs["default_own-a"]["Data"]) == b"one"
    (stack,), said = read(workload(container="envFrom: [{secretRef: {name: own}}]"), earlier)
    container = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]
    assert (said, container["Env"]) == ([], ['a={{secret "env:own/a"}}'])


def test_variables_of_resources_are_rounded_up_or_left_out() -> None:
    env = """
        env:
        - {name: CPUS, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
        - {name: MILLI, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}}
        - {name: LEAST, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
        - {name: GOMEMLIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
        resources: {limits: {cpu: 500m}}
        """
    (stack,), (said,) = read(workload(container=env))
    container = stack.services["default_web"]["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["CPUS=1", "MILLI=500", "LEAST=0"]
    assert "no limits.memory, so this is left out" in said


def test_the_tasks_of_a_stateful_set_have_names_for_good() -> None:
    env = """
        env:
        - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
        - {name: MB, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
        resources: {limits: {memory: 100Mi}}
        lifecycle: {preStop: {exec: {command: [leave]}}}
        """
    headless = service(clusterIP="None", selector={"app": "web"}, ports=[{"port": 80}])
    spec = one(workload("StatefulSet", env, serviceName="front") + headless)
    container = spec["TaskTemplate"]["ContainerSpec"]
    assert container["Hostname"] == "web-{{.Task.Ordinal}}"
    assert container["Env"] == ["IP={{.Task.Address}}", "APP=web", "MB=100"]
    (network,) = spec["TaskTemplate"]["Networks"]
    assert "web-{{.Task.Ordinal}}.front.default.svc.cluster.local" in network["Aliases"]
    assert spec["Swarmlet"]["PreStop"] == [{"Command": ["leave"]}]
    check_service(read_service_spec(spec))


def test_an_autoscaler_counts_from_what_the_containers_request() -> None:
    requests = "resources: {requests: {cpu: 200m, memory: 64Mi}}"
    cpu = {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}
    memory = {"name": "memory", "target": {"type": "AverageValue", "averageValue": "100Mi"}}
    asked = {
        "scaleTargetRef": {"kind": "Deployment", "name": "web"},
        "minReplicas": 2,
        "maxReplicas": 5,
        "metrics": [{"type": "Resource", "resource": one} for one in (cpu, memory)],
    }
    document = {"kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"}, "spec": asked}
    spec = one(workload(container=requests) + yaml.safe_dump(document))
    assert spec["Mode"] == {"Replicated": {"Replicas": 2}}
    scale = read_service_spec(spec).autoscale
    assert scale == Autoscale(least=2, most=5, nano_cpus=100_000_000, memory_bytes=100 << 20)
    _, (said,) = read(workload() + yaml.safe_dump(document))
    assert "they request nothing" in said


def test_a_config_map_that_is_too_large_to_be_kept_is_no_hindrance() -> None:
    data = {"a": "x" * 400_000, "b": ""}
    document = yaml.safe_dump({"kind": "ConfigMap", "metadata": {"name": "page"}, "data": data})
    mounts = "volumeMounts: [{name: page, mountPath: /srv}]"
    pod = "volumes: [{name: page, configMap: {name: page}}]"
    (stack,), said = read(workload(container=mounts, pod=pod) + document)
    assert said == []
    assert sorted(stack.configs) == ["default_page-a", "default_page-b"]
    assert stack.configs["default_page-b"]["Data"], "the swarm keeps no empty file"


def test_a_cron_job_is_a_job_with_a_schedule() -> None:
    job, _ = yaml.safe_load_all(workload("Job", pod="restartPolicy: Never", completions=2))
    schedule = {"schedule": "CRON_TZ=Asia/Tokyo 0 3 * * *", "concurrencyPolicy": "Forbid"}
    limits = {"successfulJobsHistoryLimit": 4, "failedJobsHistoryLimit": 1, "suspend": True}
    asked = {**schedule, **limits, "jobTemplate": {"spec": job["spec"]}}
    spec = one(yaml.safe_dump({"kind": "CronJob", "metadata": {"name": "web"}, "spec": asked}))
    assert spec["Mode"] == {"ReplicatedJob": {"TotalCompletions": 2, "MaxConcurrent": 1}}
    made = read_service_spec(spec).schedule
    assert made is not None
    assert (made.cron, made.time_zone, made.history) == ("0 3 * * *", "Asia/Tokyo", 5)
    assert (made.overlap, made.suspended) == ("forbid", True)


def test_a_pod_of_several_containers_is_one_service() -> None:
    pod = """
        shareProcessNamespace: true
        volumes:
        - {name: files, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: own, emptyDir: {}}
        initContainers:
        - {name: first, image: a, volumeMounts: [{name: files, mountPath: /a}]}
        - {name: proxy, image: b, restartPolicy: Always, resources: {requests: {memory: 1Mi}}}
        containers:
        - name: web
          image: c
          volumeMounts: [{name: files, mountPath: /c}, {name: own, mountPath: /d}]
        - {name: logs, image: d}
        """
    spec = one(workload(pod=pod))
    files, own = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert files["Source"] == "{{.Task.ID}}-files"
    assert own["VolumeOptions"] == {"NoCopy": True, "Labels": {"swarmlet.access": "all"}}
    made = read_service_spec(spec).task
    assert made.container.image == "c:latest"
    found = [(one.name, one.init, one.is_awaited) for one in made.sidecars]
    assert found == [("first", True, True), ("proxy", True, False), ("logs", False, False)]
    assert made.sidecars[0].container.mounts[0].source == files["Source"]
    assert made.shares == ("ipc", "pid")
    assert made.reserved.memory_bytes == 1 << 20


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (workload(replcas=3), "spec.replcas: is not known; do you mean replicas?"),
        (workload(revisionHistoryLimit=3), "spec.revisionHistoryLimit: has no meaning here"),
        (workload(pod="priorityClassName: a"), "spec.priorityClassName: has no meaning here"),
        (workload(container="livenessProbe: {httpGet: {port: 1, scheme: x}}"), "neither HTTP nor"),
        (workload(container="lifecycle: {preStop: {httpGet: {port: web}}}"), "name of a port"),
        (workload(container="lifecycle: {preStop: {httpGet: {port: 99999}}}"), "1 to 65535"),
        (
            workload(container="startupProbe: {httpGet: {port: 1, httpHeaders: [{name: a b}]}}"),
            "needs a name",
        ),
        (workload(container="envFrom: [{secretRef: {name: x}}]"), "no Secret 'x', neither"),
        ("{kind: Role, metadata: {name: a}}", "containers have no accounts in the swarm"),
        ("services: {}", "is not a manifest of Kubernetes: it has no kind"),
    ],
)
def test_what_is_not_kept_is_named(text: str, wanted: str) -> None:
    assert wanted in " ".join(read(text)[1])


def test_workloads_of_two_kinds_cannot_share_a_name() -> None:
    _, (said,) = read(workload() + workload("DaemonSet"))
    assert "DaemonSet/web: Deployment/web has this name too" in said
    assert one(workload() + workload(replicas=2))["Mode"] == {"Replicated": {"Replicas": 2}}


def test_a_secret_with_a_letter_that_base64_has_not() -> None:
    _, said = read("apiVersion: v1\nkind: Secret\nmetadata: {name: s}\ndata: {word: geheimß}\n")
    assert any("is not base64; write the text into stringData" in line for line in said)


def test_a_pod_may_ask_for_no_gpu() -> None:
    assert one(workload(container="resources: {limits: {nvidia.com/gpu: 0}}")) == one(workload())


def test_the_command_of_a_probe_has_variables() -> None:
    env = "env: [{name: A, value: me}]\n"
    probe = "readinessProbe: {exec: {command: [ask, $(A), $$(A), $(id)]}}"
    check = one(workload(container=env + probe))["Swarmlet"]["ReadyCheck"]
    assert check["Test"] == ["CMD", "ask", "me", "$(A)", "$(id)"]
    exported = yaml.safe_dump({"readinessProbe": write_probe(check)})
    assert one(workload(container=env + exported))["Swarmlet"]["ReadyCheck"] == check
