"""What runs, as a file, and back again without a difference: from both formats into both."""

from __future__ import annotations

import json
import textwrap
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from swarmlet.api.convert.network import read_network_spec
from swarmlet.cli.stack_export import FORMS, kubernetes_text
from swarmlet.fields.errors import SpecError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.document import Findings
from swarmlet.stack.exportnote import ANNOTATION, SECTION
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.plan import KEEP, Present, find_changes
from swarmlet.stack.sidecars import all_containers
from swarmlet.stack.survey import earlier_of
from swarmlet.stack.yamlfile import read_documents
from tests.seeds import IS_LONG
from tests.stack import reading
from tests.stack.reading import deployed
from tests.stack.test_laws import FILES, VALUES

few = settings(max_examples=30 if IS_LONG else 15)
one_of = st.sampled_from


def some(**fields: Any) -> st.SearchStrategy[dict[str, Any]]:
    """Any of *fields*, each a strategy or the YAML of its choices."""
    optional = {
        key: one_of(yaml.safe_load(value)) if isinstance(value, str) else value
        for key, value in fields.items()
    }
    return st.fixed_dictionaries({}, optional=optional)


VOLUMES = yaml.safe_load("""
- {name: claim, persistentVolumeClaim: {claimName: data}}
- {name: empty, emptyDir: {}}
- {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- {name: host, hostPath: {path: /srv, type: DirectoryOrCreate}}
- {name: device, hostPath: {path: /dev/ttyS0, type: CharDevice}}
- {name: share, nfs: {server: 10.0.0.1, path: /export}}
- {name: map, configMap: {name: page, defaultMode: 256}}
- {name: items, configMap: {name: page, items: [{key: index.html, path: a}]}}
- {name: secret, secret: {secretName: key}}
- name: about
  downwardAPI:
    items:
    - {path: a, fieldRef: {fieldPath: metadata.name}}
    - {path: labels, fieldRef: {fieldPath: metadata.labels}}
    - {path: namespace, fieldRef: {fieldPath: metadata.namespace}}
- {name: both, projected: {sources: [{configMap: {name: page}}, {secret: {name: key}}]}}
""")
MOUNTS = st.lists(
    st.builds(
        lambda name, more: {"name": name, "mountPath": f"/{name}", **more},
        one_of([volume["name"] for volume in VOLUMES]),
        some(readOnly="[true]", subPath="[a]"),
    ),
    unique_by=lambda mount: mount["name"],
    max_size=4,
)
PROBES = """[{exec: {command: [ok]}, periodSeconds: 3}, {httpGet: {path: /ok, port: 80}},
             {httpGet: {port: 443, scheme: HTTPS, httpHeaders: [{name: Host, value: "a:1"}]}},
             {grpc: {port: 9, service: a.B}},
             {tcpSocket: {port: 80}, initialDelaySeconds: 4, failureThreshold: 9}]"""
CONTAINERS = some(
    command=st.lists(VALUES | st.just("$(NODE) {{x}}"), max_size=2),
    env=st.builds(
        lambda value, more: [{"name": "Z", "value": value}, *more.values()],
        VALUES | st.just("{{x}}"),
        some(
            a="[{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]",
            b="[{name: B, valueFrom: {configMapKeyRef: {name: page, key: index.html}}}]",
            c="[{name: C, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]",
            d="[{name: D, value: $(C).$(NODE)}]",
        ),
    ),
    volumeMounts=MOUNTS,
    livenessProbe=PROBES,
    readinessProbe=PROBES,
    startupProbe=PROBES,
    imagePullPolicy="[Always, Never, IfNotPresent]",
    lifecycle="""[{preStop: {sleep: {seconds: 2}}}, {postStart: {exec: {command: [a]}}},
                  {preStop: {httpGet: {port: 80, httpHeaders: [{name: A, value: b}]}}}]""",
    resources="[{limits: {cpu: 1500m, memory: 100M}}, {requests: {cpu: 1m}}]",
    securityContext=some(
        runAsUser="[0, 1000]",
        privileged="[true]",
        allowPrivilegeEscalation="[false]",
        capabilities="[{drop: [ALL], add: [CHOWN]}]",
    ),
)
PODS = some(
    securityContext=some(fsGroup="[2000]", runAsGroup="[3]", supplementalGroups="[[4, 5]]"),
    hostAliases="[[{ip: 10.0.0.1, hostnames: [a, b]}]]",
    dnsConfig="[{options: [{name: ndots, value: '2'}, {name: edns0}], searches: [a.example]}]",
    nodeSelector="[{disk: ssd, kubernetes.io/arch: arm64}]",
    terminationGracePeriodSeconds="[0, 10]",
    shareProcessNamespace="[true]",
    hostPID="[true]",
    hostUsers="[false]",
)
WORKLOADS = yaml.safe_load("""
- [Deployment, {replicas: 0}]
- [Deployment, {replicas: 8, minReadySeconds: 7, strategy: {type: Recreate}}]
- [DaemonSet, {updateStrategy: {rollingUpdate: {maxUnavailable: 3}}}]
- [StatefulSet, {replicas: 2, volumeClaimTemplates: [{metadata: {name: claim}}]}]
- [StatefulSet, {serviceName: front}]
- [Job, {completions: 2, completionMode: Indexed}]
- [Job, {completions: 4, parallelism: 2, backoffLimit: 0}]
- [CronJob, {schedule: 0 3 * * *, startingDeadlineSeconds: 9, successfulJobsHistoryLimit: 7}]
""")
SERVICES = """[{ports: [{port: 80, targetPort: 8080}]}, {ports: [{port: 80}]}, {clusterIP: None},
               {clusterIP: None, publishNotReadyAddresses: true},
               {type: NodePort, ports: [{port: 53, protocol: UDP, nodePort: 30053}]},
               {type: LoadBalancer, ports: [{port: 443, targetPort: 8443}]},
               {type: ExternalName, externalName: db.example.com}]"""
DATA = """
{kind: ConfigMap, metadata: {name: page}, data: {index.html: $hello, a: ""}, binaryData: {b: /w==}}
---
{kind: Secret, metadata: {name: key}, stringData: {key: abc}}
"""


@st.composite
def manifests(draw: st.DrawFn) -> str:
    def containers(*names: str) -> list[dict[str, Any]]:
        return [{"name": name, "image": "a:1", **draw(CONTAINERS)} for name in names]

    pod = {
        "containers": containers("web", *draw(one_of([(), ("side",)]))),
        "initContainers": containers(*draw(one_of([(), ("first",)]))),
        "volumes": VOLUMES,
        **draw(PODS),
    }
    marks = {"labels": {"app": "web"}, **draw(some(annotations="[{a: b}, {a: b c}]"))}
    kind, spec = draw(one_of(WORKLOADS))
    body = {"template": {"metadata": marks, "spec": pod}}
    spec = {**spec, **({"jobTemplate": {"spec": body}} if kind == "CronJob" else body)}
    documents = [{"kind": kind, "metadata": {"name": "web", **marks}, "spec": spec}]
    for name, service in draw(some(front=SERVICES, web=SERVICES)).items():
        selected = {**service, "selector": {"app": "web"}}
        documents.append({"kind": "Service", "metadata": {"name": name}, "spec": selected})
    return "".join(f"{json.dumps(one)}\n---\n" for one in documents) + DATA


def applied(text: str, present: Present | None = None) -> tuple[Stack, Findings]:
    findings, earlier = Findings(), earlier_of(present) if present else None
    (stack,) = read_manifests(read_documents(text.encode(), "a.yaml"), findings, "shop", earlier)
    return stack, findings


def changes(stack: Stack, present: Present) -> list[str]:
    """What deploying *stack* would do."""
    found = find_changes(stack, present, prune=False)
    said = [f"{one} {' '.join(one.lines)}".strip() for one in found if one.verb != KEEP]
    for kind, names in stack.external.items():
        said += [f"no {kind} {name}" for name in names if name not in getattr(present, kind)]
    contents = {name: row["Spec"].get("Data") for name, row in present.config.items()}
    return said + [name for name, one in stack.configs.items() if one["Data"] != contents.get(name)]


def comes_back(first: Stack, form: str, *, is_plain: bool = False) -> Stack:
    """*is_plain*: the format has words for all of it."""
    present = deployed(first)
    text = FORMS[form][0](first.name, dict(present.service), present)
    assert not (is_plain and "remainder" in text), text
    if form == "compose":
        again, said = reading.read(text, name=first.name)
    else:
        again, findings = applied(text, present)
        said = [str(finding) for finding in findings.found]
    assert said == [], text
    assert again.services.keys() == first.services.keys()
    assert changes(again, present) == [], text
    return again


def is_taken(stack: Stack) -> bool:
    try:
        return not changes(stack, deployed(stack))
    except SpecError:
        return False


@pytest.mark.parametrize("form", FORMS)
@few
@given(text=manifests())
def test_manifests_come_back(form: str, text: str) -> None:
    stack, findings = applied(text)
    assume(not findings.refusals and is_taken(stack))
    comes_back(stack, form)


@pytest.mark.parametrize("form", FORMS)
@few
@given(document=FILES)
def test_a_compose_file_comes_back(form: str, document: Any) -> None:
    stack, said = reading.read(yaml.safe_dump(document))
    assume(not said and is_taken(stack))
    comes_back(stack, form, is_plain=form == "compose")


def every_key() -> Stack:
    text = (Path(__file__).parent / "same" / "every_key.yaml").read_text()
    files = {"compose.yaml": text, "web.env": "B=2", "token": "secret", "page": "hello"}
    return reading.read(files)[0]


@pytest.mark.parametrize("form", FORMS)
def test_every_key_comes_back(form: str) -> None:
    comes_back(every_key(), form, is_plain=form == "compose")


@pytest.mark.parametrize("form", FORMS)
@few
@given(document=FILES, name=one_of(["web", "My_web", "web_web"]), has_network=st.booleans())
def test_a_service_of_no_stack_comes_back_as_itself(
    form: str, document: Any, name: str, has_network: bool
) -> None:
    stack, said = reading.read(yaml.safe_dump(document))
    assume(not said and is_taken(stack))
    spec = {**next(iter(stack.services.values())), "Name": name, "Labels": {}}
    spec["TaskTemplate"]["ContainerSpec"]["Labels"] = {}
    spec["TaskTemplate"]["Networks"] = [{"Target": "lan"}] if has_network else []
    files = {"secret": list(stack.secrets), "config": list(stack.configs)}
    again = comes_back(Stack(name, {name: spec}, external={"network": ["lan"], **files}), form)
    assert again.services[name]["Labels"] == {}
    assert not again.networks


@pytest.mark.parametrize("form", FORMS)
def test_subnets_and_a_name_that_is_not_a_namespace_come_back(form: str) -> None:
    text = """
        services: {web: {image: a, networks: [default, six]}}
        networks:
          default:
            ipam:
              config:
              - {subnet: 10.9.0.0/24, gateway: 10.9.0.9, aux_addresses: {plc: 10.9.0.5}}
              - {subnet: 10.8.0.0/24, ip_range: 10.8.0.0/25}
          six: {enable_ipv4: false, enable_ipv6: true}
        """
    stack, _ = reading.read(textwrap.dedent(text), name="my_shop")
    again = comes_back(stack, form)
    assert again.name == "my_shop"
    assert [read_network_spec(one) for one in again.networks.values()] == [
        read_network_spec(one) for one in stack.networks.values()
    ]


@pytest.mark.parametrize("form", FORMS)
def test_a_digest_that_the_file_had_is_kept(form: str) -> None:
    image = f"a:1@sha256:{'0' * 64}"
    again = comes_back(reading.read(f"services: {{web: {{image: '{image}'}}}}")[0], form)
    assert reading.container(again)["Image"] == image


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    "value",
    [
        "\x7f",
        "a\x85 b",
        "a\u2028 b",
        "\ufffe",
        "\U0001f600",
        "12e45",
        "0o7",
        r"\ud83d\ude00",
        "\t\r\n",
    ],
)
def test_any_text_comes_back(form: str, value: str) -> None:
    stack, _ = reading.read("services: {web: {image: a}}")
    spec = {**stack.services["shop_web"], "Name": "web"}
    spec["TaskTemplate"]["ContainerSpec"] |= {
        "Env": [f"A={value}"],
        "Args": [value],
        "Labels": {"a/b/c": value},
    }
    comes_back(replace(stack, services={"web": spec}), form)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("has_label", [True, False])
def test_a_digest_goes_only_if_the_swarm_has_found_it(form: str, has_label: bool) -> None:
    digest = f"@sha256:{'0' * 64}"
    side = f"{{image: 'b:1{digest}', network_mode: 'service:web'}}"
    stack, _ = reading.read(f"services: {{web: {{image: 'a:1'}}, side: {side}}}")
    reading.container(stack)["Image"] += digest
    if not has_label:  # as one that was made by flags
        stack.services["shop_web"]["Labels"] = {}
    again = comes_back(stack, form).services["shop_web"]
    wanted = ["a:1" if has_label else f"a:1{digest}", f"b:1{digest}"]
    assert [one["Image"] for one in all_containers(again)] == wanted


def test_a_note_is_for_the_stack_that_it_was_written_of() -> None:
    spec = {**reading.read("services: {web: {image: a}}")[0].services["shop_web"], "Name": "web"}
    present = deployed(Stack("shop", {"web": spec}))
    text = FORMS["compose"][0]("shop", dict(present.service), present)
    again, said = reading.read(text, name="other")
    assert list(again.services) == ["other_web"]
    assert said[0].endswith("is left out: it is about the stack shop")


def test_what_kubernetes_would_refuse_is_in_the_annotation() -> None:
    text = """
        services:
          My_db: {image: a, hostname: "db{{.Task.Slot}}", restart: on-failure, labels: {a/b/c: d},
                  extra_hosts: ["host:host-gateway", "a_b:10.0.0.1", "plc.lan:10.0.0.2"],
                  dns: [10.0.0.1, 10.0.0.2, 10.0.0.3, 10.0.0.4],
                  volumes: ["db_data:/data"]}
        volumes: {db_data: {}}
        """
    stack, _ = reading.read(textwrap.dedent(text))
    space, claim, workload, _ = exported(stack)
    assert (space["kind"], space["metadata"]) == ("Namespace", {"name": "shop"})
    assert (claim["metadata"]["name"], workload["metadata"]["name"]) == ("db-data", "my-db")
    pod = workload["spec"]["template"]
    assert "a/b/c" not in pod["metadata"]["labels"]
    assert (pod["spec"]["restartPolicy"], pod["spec"].get("hostname")) == ("Always", None)
    assert pod["spec"]["hostAliases"] == [{"ip": "10.0.0.2", "hostnames": ["plc.lan"]}]
    assert len(pod["spec"]["dnsConfig"]["nameservers"]) == 3


def exported(stack: Stack) -> list[dict[str, Any]]:
    comes_back(stack, "kubernetes")
    present = deployed(stack)
    return list(yaml.safe_load_all(kubernetes_text("shop", dict(present.service), present)))


def who_is_found(documents: list[dict[str, Any]]) -> dict[str, list[str]]:
    """The Deployments that Kubernetes would put behind each Service, which it would accept."""
    pods = {
        one["metadata"]["name"]: one["spec"]["template"]["metadata"]["labels"].items()
        for one in documents
        if one["kind"] == "Deployment"
    }
    found: dict[str, list[str]] = {}
    for one in documents:
        if one["kind"] == "Service":
            name, spec = one["metadata"]["name"], one["spec"]
            assert name not in found
            assert spec.get("ports") or spec.get("clusterIP") == "None"
            found[name] = [pod for pod, has in pods.items() if spec["selector"].items() <= has]
    return found


def test_each_name_of_a_compose_file_leads_to_its_own_pods_in_kubernetes() -> None:
    text = """
        services:
          web: {image: a, labels: {team: x}, ports: ["8080:80"],
                networks: {default: {aliases: [www]}}}
          old: {image: a, labels: {team: x}, networks: {default: {aliases: [www, a.b, A_b]}}}
          db: {image: a}
          once: {image: a, deploy: {mode: replicated-job}}
        """
    assert who_is_found(exported(reading.read(textwrap.dedent(text))[0])) == {
        "web": ["web"],
        "web-published": ["web"],
        "www": ["web", "old"],
        "old": ["old"],
        "db": ["db"],
    }


def test_a_service_of_two_workloads_is_exported_once() -> None:
    def deployment(name: str, **labels: str) -> str:
        pod = {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "a", "image": "a"}]},
        }
        return json.dumps(
            {"kind": "Deployment", "metadata": {"name": name}, "spec": {"template": pod}}
        )

    spec = {"selector": {"app": "a"}, "ports": [{"port": 80}]}
    front = json.dumps({"kind": "Service", "metadata": {"name": "front"}, "spec": spec})
    parts = deployment("web", app="a"), deployment("canary", app="a", track="new"), front
    stack, _ = applied("\n---\n".join(parts))
    assert who_is_found(exported(stack)) == {"front": ["web", "canary"]}


def test_a_name_for_kubernetes_alone_counts_once_it_is_given_a_port() -> None:
    documents = exported(reading.read("services: {db: {image: a}}")[0])
    del documents[-1]["spec"]["clusterIP"]
    documents[-1]["spec"] |= {"type": "LoadBalancer", "ports": [{"port": 5432}]}
    stack, findings = applied(yaml.safe_dump_all(documents))
    assert not findings.found
    (port,) = stack.services["shop_db"]["EndpointSpec"]["Ports"]
    assert port["PublishedPort"] == 5432


def test_a_port_that_is_not_for_nodes_of_kubernetes_is_a_load_balancer() -> None:
    """Its API server takes a `nodePort` from 30000 on only, and each name of a port once."""
    stack, _ = reading.read('services: {dns: {image: a, ports: ["5353:53", "5353:53/udp"]}}')
    inner, outer = (one["spec"] for one in exported(stack) if one["kind"] == "Service")
    assert (inner.get("type"), outer["type"]) == (None, "LoadBalancer")
    for spec, number in ((inner, 53), (outer, 5353)):
        assert spec["ports"] == [
            {"name": f"port-{number}", "port": number, "targetPort": 53, "protocol": "TCP"},
            {"name": f"udp-{number}", "port": number, "targetPort": 53, "protocol": "UDP"},
        ]


def test_what_is_edited_in_exported_manifests_holds() -> None:
    present = deployed(every_key())
    text = kubernetes_text("shop", dict(present.service), present)

    again, findings = applied(text.replace("replicas: 3", "replicas: 5"), present)
    assert not findings.found
    assert changes(again, present) == ["~ service shop_web deploy.replicas: 3 → 5"]

    again, findings = applied(text.replace("mountPath: /named", "mountPath: /other"), present)
    (remark,) = findings.remarks
    assert "ContainerSpec.Mounts is left out: the file has been changed" in remark.text
    container = again.services["shop_web"]["TaskTemplate"]["ContainerSpec"]
    assert "/other" in [mount["Target"] for mount in container["Mounts"]]
    assert container["StopSignal"] == "SIGQUIT", "the rest of the annotation holds"


JSON = st.recursive(
    st.none() | st.integers(-1, 1) | one_of(["Labels", "Name", "Secret/a", "TaskTemplate"]),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(one_of(["Name", "Secret/a"]), inner)
    ),
    max_leaves=6,
)


@given(some(service=JSON, fields=JSON, files=JSON, networks=JSON) | JSON)
def test_no_annotation_crashes_the_reader(said: Any) -> None:
    if isinstance(said, dict):
        said = {"stack": "shop", "service": "shop_web", **said}
    meta = {"name": "web", "annotations": {ANNOTATION: json.dumps(said)}}
    pod = {"kind": "Pod", "metadata": meta, "spec": {"containers": [{"image": "a"}]}}
    stack, _ = applied(json.dumps(pod))
    assert len(stack.services) == 1


@given(some(service=JSON, fields=JSON) | JSON, st.booleans())
def test_no_note_of_a_compose_file_crashes_the_reader(said: Any, is_text: bool) -> None:
    if isinstance(said, dict):
        said = {"stack": "shop", "service": "shop_web", **said}
    notes = {"web": json.dumps(said)} if is_text else said
    stack, _ = reading.read(json.dumps({"services": {"web": {"image": "a"}}, SECTION: notes}))
    assert len(stack.services) == 1
