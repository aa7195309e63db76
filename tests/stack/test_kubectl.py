"""Manifests that programs write: kubectl, and our own export."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from swarmlet.cli.stack_export import kubernetes_text
from swarmlet.stack.compose.export import write_compose
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.exportnote import ANNOTATION
from swarmlet.stack.yamlfile import read_documents, write_documents
from tests.stack.reading import deployed
from tests.stack.reading import read as read_compose
from tests.stack.test_manifests import completed, read, service, workload


def exported(first: Stack) -> tuple[list[dict[str, Any]], dict[str, dict[str, Any]]]:
    """What writes a file is given: the specs, and what else the swarm has."""
    present = {
        kind: {name: {"Spec": one} for name, one in found.items()}
        for kind, found in (("config", first.configs), ("secret", {}))
    }
    return [completed(spec) for spec in first.services.values()], present


def as_manifests(first: Stack) -> str:
    """Its export, in which Kubernetes has a word for everything."""
    present = deployed(first)
    text = kubernetes_text("default", dict(present.service), present)
    assert ANNOTATION not in text
    return text


def test_what_kubectl_writes_means_what_was_applied() -> None:
    """`kubectl get -o yaml` has every default, and a server's own fields."""
    folder = Path(__file__).parent / "kubectl"
    text = (folder / "shop.json").read_text()
    stored = json.loads(text)
    for one in stored["items"]:
        one["metadata"] |= {"uid": "1", "resourceVersion": "2", "managedFields": [{}]}
        one["metadata"].setdefault("annotations", {})["deployment.kubernetes.io/revision"] = "1"
        one["status"] = {"replicas": 1}
    own, said = read((folder / "shop.yaml").read_text())
    assert said == []
    # Of `kubectl create --dry-run=client -o json`: a document after the other.
    dry_run = (folder / "dry-run.json").read_text()
    for written in (text, json.dumps(stored), dry_run):
        assert read(written) == (own, [])


def test_documents_of_json_follow_each_other() -> None:
    text = b'{"a": "}\\n{"}\n\n{\n "b": [{},\n{}]\n}\n'
    first, second = read_documents(text, "a.json")
    assert (first, second) == ({"a": "}\n{"}, {"b": [{}, {}]})
    assert second.place.line == 3


def test_what_is_written_as_manifests_means_the_same_again() -> None:
    """Read, write, read: the second reading says what the first did."""
    container = """
        command: [serve, "$$HOME"]
        env:
        - {name: A, value: "{{x}} $$(B)"}
        - {name: N, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        ports: [{name: http, containerPort: 8080}]
        resources:
          limits: {cpu: 1500m, memory: 128Mi, nvidia.com/gpu: 2}
          requests: {cpu: 100m, nvidia.com/gpu: 2}
        livenessProbe: {httpGet: {path: /ok, port: 8080}, periodSeconds: 3, initialDelaySeconds: 4}
        securityContext: {runAsUser: 1000, runAsGroup: 0, capabilities: {drop: [ALL]}}
        volumeMounts:
        - {name: data, mountPath: /data, subPath: a}
        - {name: cache, mountPath: /cache}
        - {name: host, mountPath: /host, readOnly: true}
        - {name: page, mountPath: /page}
        """
    pod = """
        initContainers: [{name: first, image: a, volumeMounts: [{name: cache, mountPath: /b}]}]
        nodeSelector: {disk: ssd}
        securityContext: {fsGroup: 1001}
        volumes:
        - {name: data, persistentVolumeClaim: {claimName: data}}
        - {name: cache, emptyDir: {}}
        - {name: host, hostPath: {path: /srv, type: DirectoryOrCreate}}
        - {name: page, configMap: {name: page}}
        """
    page = "---\n{kind: ConfigMap, metadata: {name: page}, data: {index.html: hello}}\n---\n"
    outside = service(type="ExternalName", externalName="db.example.com").replace("front", "db")
    page += f"{outside}\n---\n"
    ports = [{"port": 80, "targetPort": "http", "nodePort": 30080}]
    services = service(type="NodePort", selector={"app": "web"}, ports=ports)
    (first,), said = read(workload(container=container, pod=pod, replicas=3) + services + page)
    assert said == []
    text = as_manifests(first)
    (again,), said = read(text)
    assert said == []
    assert again.configs == first.configs
    for name, spec in first.services.items():
        assert completed(again.services[name]) == completed(spec)


def test_all_kinds_come_back_from_an_export() -> None:
    text = (Path(__file__).parent / "kubectl" / "shop.yaml").read_text()
    (first,), _ = read(text)
    specs, written = exported(first)[0], as_manifests(first)
    secret = "---\n{kind: Secret, metadata: {name: key}, stringData: {key: abc}}"
    (again,), said = read(written + secret)
    assert said == []
    assert {name: completed(spec) for name, spec in again.services.items()} == {
        spec["Name"]: spec for spec in specs
    }


def test_manifests_come_back_from_a_compose_file() -> None:
    (first,), _ = read((Path(__file__).parent / "kubectl" / "shop.yaml").read_text())
    specs, present = exported(first)
    present["network"] = dict(first.networks)
    text = write_documents(write_compose("default", specs, present)).replace("$", "$$")
    again, said = read_compose(text, name="default")
    assert said == []
    for spec in specs:
        found = completed(again.services[spec["Name"]])
        for one in (spec, found):  # the order of these says nothing
            one["TaskTemplate"]["ContainerSpec"].get("Env", []).sort()
            for network in one["TaskTemplate"]["Networks"]:
                network.get("Aliases", []).sort()
        assert found == spec
