"""Translates Kubernetes manifests to stacks, one for each namespace. Pure.

A workload (Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, Pod) becomes a service. What
Kubernetes calls a Service has no counterpart: it gives the services whose pods it selects its names
in their network, and publishes their ports. ConfigMaps and Secrets become files and variables.

In the end fields.py reports every field that was not honored.
"""

from __future__ import annotations

import base64
import difflib
import re
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.model import NAMESPACE
from swarmlet.model.devices import is_own
from swarmlet.model.podnames import DOMAIN
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.specs import ORDINAL, RECREATE
from swarmlet.model.stacksource import pack_source
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.document import Findings, Items, Map, Place, Spot, plain
from swarmlet.stack.exportnote import (
    ANNOTATION,
    Remainder,
    stack_behind,
    with_remainder,
)
from swarmlet.stack.kubernetes.configmaps import Earlier, Key, Known
from swarmlet.stack.kubernetes.fields import KINDS, MISSPELT, check_fields
from swarmlet.stack.kubernetes.ingresses import add_routes, certificate_in, tls_secrets
from swarmlet.stack.kubernetes.jobs import keep_finished, read_job, read_schedule
from swarmlet.stack.kubernetes.objects import (
    IGNORED_KINDS,
    OWN_GROUPS,
    UNREAD_KINDS,
    Manifest,
    data_of,
    each_object,
)
from swarmlet.stack.kubernetes.pods import (
    JOB_INDEX,
    Document,
    stateful_fields,
    write_task,
)
from swarmlet.stack.kubernetes.quantities import read_bytes, read_nano_cpus
from swarmlet.stack.kubernetes.services import Workload, add_services, gives_up_port, read_ports
from swarmlet.stack.kubernetes.volumes import (
    bind,
    find_settled,
    has_data_on_node,
    is_replicating,
    replication_of,
    writes_to_host_path,
)
from swarmlet.stack.labels import DEFAULT, IMAGE, OWN_ROUTES, SELECTED, labelled, scoped
from swarmlet.stack.origins import AUTOSCALER, note_origin, take_origins
from swarmlet.stack.sidecars import all_containers, references
from swarmlet.stack.yamlfile import write_documents
from swarmlet.util.numerals import is_number

# What the settings of a pod name, and its task will not find.
#
# Such a program starts, and then fails with a name that is right in Kubernetes.

SOURCE = "/manifests.yaml"
#: Kinds that have no namespace.
OF_THE_CLUSTER = "PersistentVolume", "StorageClass"

#: Each pair of words in a host's name that may be a Service and its namespace.
_HOST = re.compile(r"(?<![\w-])([a-z0-9-]+)\.(?=([a-z0-9-]+)(\.svc\b|(?![\w.-])))")
_LINK = re.compile(r"\$[({]?([A-Z0-9_]+_SERVICE_(?:HOST|PORT))\b")
_ASKS_API = re.compile(r"kubernetes_sd_configs|peer_discovery_k8s|\bkubernetes\.default\b")


def tell_other_namespaces(spot: Spot, text: str, namespace: str, services: Container[Key]) -> None:
    """*services* are those of the files, which are known without `.svc`, too."""
    hosts = {
        f"{name}.{at}"
        for name, at, svc in _HOST.findall(text)
        if at != namespace and name != "kubernetes" and (svc or (at, name) in services)
    }
    if hosts:
        spot.remark(
            f"cannot reach {', '.join(sorted(hosts))} from namespace {namespace}: each has a "
            "network of its own; put both into one namespace, or use a published port"
        )


def tell_unreachable(
    spot: Spot, namespace: str, spec: Document, known: Known, services: Container[Key]
) -> None:
    """Remark on the workload at *spot*, whose service is *spec*."""
    text = "\n".join(_settings(spec, known.used["Config"]))
    tell_other_namespaces(spot, text, namespace, services)
    if asked := _ASKS_API.search(text):
        spot.remark(f"has {asked[0]} in its settings, but there is no API of Kubernetes to ask")
    if links := sorted({name for name in _LINK.findall(text) if f"{name}=" not in text}):
        spot.remark(f"does not get {', '.join(links)}; write the Service's name and port")


def _settings(spec: Document, configs: Mapping[str, Document]) -> Iterator[str]:
    for container in all_containers(spec):
        for field in ("Env", "Command", "Args"):
            yield from container.get(field, ())
    for name in dict.fromkeys(one.get("ConfigName", "") for _, one in references(spec)):
        if name in configs:
            lines = base64.b64decode(configs[name]["Data"]).decode(errors="replace").splitlines()
            yield from (line for line in lines if not line.lstrip().startswith("#"))


WORKLOADS = (
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "ReplicaSet",
    "ReplicationController",  # a ReplicaSet of old
    "Job",
    "CronJob",
    "Pod",
)
#: The resources by which a service can be scaled, with their fields in the API.
METRICS = {"cpu": ("NanoCPUs", read_nano_cpus), "memory": ("MemoryBytes", read_bytes)}


def read_manifests(
    documents: Iterable[Any],
    findings: Findings,
    namespace: str = DEFAULT,
    earlier: Earlier | None = None,
    *,
    prunes: bool = False,
) -> list[Stack]:
    """*namespace* is that of what names none, *earlier* what the swarm has of other manifests."""
    findings.checks_shapes = True
    found = [Manifest(spot, namespace) for spot in each_object(documents, findings)]
    found = [one for one in found if not one.is_name_only]
    notes = ((m.namespace, m.annotations.get(ANNOTATION, "")) for m in found)
    behind = {at: stack for at, text in notes if (stack := stack_behind(text, at))}
    for one in found:  # a stack may have a name that a namespace may not
        one.namespace = behind.get(one.namespace, one.namespace)
    remainders = [(m.namespace, said) for m in found if (said := m.remainder()) is not None]
    claims = {(m.namespace, m.name): m.spot for m in found if m.kind == "PersistentVolumeClaim"}
    volumes = {m.name: m.spot for m in found if m.kind == "PersistentVolume"}
    bound = bind(claims, volumes)
    classes = {m.name: m.spot for m in found if m.kind == "StorageClass"}
    of_nodes = {key: spot for key, spot in claims.items() if key not in bound}
    for one in (m for m in found if m.kind == "StatefulSet"):
        templates = one.spot.at("spec", "volumeClaimTemplates").each()
        of_nodes |= {(one.namespace, _claim_name(one, claim)): claim for claim in templates}
    known = Known(
        {
            kind: {(m.namespace, m.name): data_of(m) for m in found if m.kind == kind}
            for kind in ("ConfigMap", "Secret")
        },
        earlier or Earlier(),
        volumes=bound,
        replicated={key: replication_of(claim, classes) for key, claim in of_nodes.items()},
        settled=find_settled(claims, volumes, bound),
        placed={
            (kind, at, name): file
            for at, one in remainders
            for (kind, name), file in one.files.items()
        },
    )
    services: dict[str, dict[str, Document]] = {}
    pods: list[Workload] = []
    kinds: dict[tuple[str, str], str] = {}
    for one in found:
        if one.kind in WORKLOADS and not one.why_idle:
            if (kind := kinds.setdefault((one.namespace, one.name), one.kind)) != one.kind:
                one.spot.refuse(
                    f"{kind}/{one.name} has this name too; both would be one service, so rename one"
                )
            spec, template = _workload(one, known)
            services.setdefault(one.namespace, {})[spec["Name"]] = spec
            labels = template.at("metadata", "labels").pairs()
            pods.append(Workload(one, spec, labels, read_ports(template, spec)))
    backends = add_services(found, pods, services)
    certificates: dict[str, dict[str, tuple[str, ...]]] = {}
    ingresses = (m for m in found if m.kind == "Ingress")
    for_https = {(m.namespace, name) for m in ingresses for name in tls_secrets(m.spot)}
    for one in found:
        if one.kind == "Secret":
            key = one.namespace, one.name
            is_needed = key in for_https or known.had_certificate(*key)
            certificate = certificate_in(one.spot, known.data["Secret"][key], is_needed=is_needed)
            if certificate is not None:
                known.keep_certificate(one.namespace, one.name, certificate[0])
                certificates.setdefault(one.namespace, {})[one.name] = certificate[1]
    for one in found:
        if one.kind == "Ingress":
            own, hosts = backends.get(one.namespace, {}), certificates.get(one.namespace, {})
            add_routes(one.spot, one.labels, own, hosts)
    for one in found:
        if one.kind == "HorizontalPodAutoscaler":
            _autoscale(one, services.get(one.namespace, {}))
    named = {(one.namespace, one.name) for one in found if one.kind == "Service"}
    for pod in pods:
        tell_unreachable(pod.manifest.spot, pod.manifest.namespace, pod.spec, known, named)
    for one in found:
        if one.kind == "Service" and (outside := one.spot.at("spec", "externalName")):
            tell_other_namespaces(outside, outside.text(), one.namespace, named)
        _tell_left_out(one, known, prunes=prunes)
    used = (m for m in found if m.kind in KINDS and not (m.kind in WORKLOADS and m.why_idle))
    check_fields([(m.kind, m.spot) for m in used], findings)
    known.keep_all()
    for at, remainder in remainders:
        specs = services.get(at, {})
        if remainder.service in specs:
            spec = with_remainder(specs.pop(remainder.service), remainder)
            specs[spec["Name"]] = spec
    names = [*services, *(m.namespace for m in found if m.kind in ("ConfigMap", "Secret"))]
    stacks = []
    for name in dict.fromkeys(names):
        noted = [one for at, one in remainders if at == name]
        objects = [(m.kind, m.name) for m in found if m.namespace == name]
        made = _stack(name, services.get(name, {}), known, noted)
        warnings = list(map(str, findings.remarks))
        source = _source(m for m in found if m.namespace == name or m.kind in OF_THE_CLUSTER)
        stacks.append(replace(made, objects=objects, warnings=warnings, source=source))
    if not (stacks or findings.refusals or any(m.kind in WORKLOADS for m in found)):
        place = found[0].spot.place if found else Place("", 0)
        Spot(None, findings, (), place).refuse(f"has nothing that runs: {', '.join(WORKLOADS)}")
    return stacks


def _source(manifests: Iterable[Manifest]) -> str:
    """One file with the objects that have an effect. Without its Secrets a stack keeps them."""
    kept = [plain(m.spot.value) for m in manifests if m.kind in KINDS and m.kind != "Secret"]
    files = {SOURCE: write_documents(*kept).encode(errors="replace")}
    return pack_source(files, "/", {"Paths": [SOURCE]}, Format="kubernetes") if kept else ""


def _stack(
    name: str, specs: Mapping[str, Document], known: Known, remainders: Iterable[Remainder]
) -> Stack:
    """The services of a namespace with what they need: made with them, or there already."""
    files = {
        kind: {full: one for full, one in used.items() if one["Labels"][NAMESPACE] == name}
        for kind, used in known.used.items()
    }
    usual = scoped(name, DEFAULT)
    described = {usual: {"Name": usual, "Driver": "overlay", "Labels": labelled(name, {})}}
    for remainder in remainders:
        described |= remainder.networks
    attached = [one for spec in specs.values() for one in spec["TaskTemplate"].get("Networks", ())]
    targets = dict.fromkeys(one["Target"] for one in attached)
    networks = {target: described[target] for target in targets if target in described}
    external = {
        "network": [target for target in targets if target not in networks],
        "secret": [one for one in known.kept if one.startswith(f"{name}_")],
        "config": [],
    }
    for kind, reference in (one for spec in specs.values() for one in references(spec)):
        if (full := reference[f"{kind}Name"]) not in files[kind]:
            external[kind.lower()].append(full)
    external = {kind: list(dict.fromkeys(names)) for kind, names in external.items()}
    running = known.earlier.services
    first = [full for full in specs if gives_up_port(specs[full], running.get(full, {}))]
    waits: dict[str, dict[str, str]] = {full: {} for full in (*first, *specs)}
    origins = {full: take_origins(spec) for full, spec in specs.items()}
    secrets, configs = files["Secret"], files["Config"]
    return Stack(name, specs, networks, secrets, configs, external, waits=waits, origins=origins)


def _workload(one: Manifest, known: Known) -> tuple[Document, Spot]:
    """The service, and the template of its pods."""
    spot = one.spot.at("spec")
    schedule = {"Schedule": read_schedule(spot)} if one.kind == "CronJob" else {}
    if one.kind == "CronJob":
        spot = spot.at("jobTemplate", "spec")
    template = one.spot if one.kind == "Pod" else spot.at("template")
    if one.kind == "StatefulSet":
        _claim(one, spot, template)
    full = scoped(one.namespace, one.name)
    running = known.earlier.services.get(full)
    known = replace(known, running=running, is_exported=ANNOTATION in one.annotations)
    fields = stateful_fields(one.name) if one.kind == "StatefulSet" else {}
    if spot.at("completionMode").text() == "Indexed":
        fields = dict.fromkeys((JOB_INDEX, JOB_INDEX.replace("annotations", "labels")), ORDINAL)
    task, own = write_task(one.namespace, template, known, fields)
    image = task["ContainerSpec"]["Image"]
    for container in all_containers({"TaskTemplate": task, "Swarmlet": own}):
        labels = {k: v for k, v in container.get("Labels", {}).items() if not _selects(k)}
        container["Labels"] = labelled(one.namespace, labels)
    if one.kind == "StatefulSet":  # each task has a name for good
        for container in all_containers({"TaskTemplate": task, "Swarmlet": own}):
            container.setdefault("Hostname", f"{one.name}-{ORDINAL}")
            if headless := spot.at("serviceName").text():
                container["Labels"][DOMAIN] = f"{headless}.{one.namespace}.svc.cluster.local"
    if "Networks" not in task:
        aliases = [one.name]
        task["Networks"] = [{"Target": scoped(one.namespace, DEFAULT), "Aliases": aliases}]
    spec: Document = {
        "Name": full,
        "Labels": {**labelled(one.namespace, one.labels), IMAGE: image},
        "TaskTemplate": task,
        "EndpointSpec": {"Mode": "vip", "Ports": []},
    }
    if one.kind in ("Job", "CronJob"):
        read_job(spot, spec)
        for other in own.get("Containers") or ():
            if not other.get("Init"):
                other["Restart"] = "on-failure"
    else:
        spec |= _mode(one, spot, task, own)
    if ROUTES in spec["Labels"]:
        spec["Labels"][OWN_ROUTES] = spec["Labels"][ROUTES]
    own |= schedule
    if "Replicated" in spec["Mode"]:
        in_folder = writes_to_host_path(one.namespace, template.at("spec"), known)
        if in_folder or has_data_on_node({**spec, "Swarmlet": own}):
            own["Offline"] = "pin"  # on another node its claim would be empty
        size = (running or {}).get("Mode", {}).get("Replicated")
        if size and one.kind != "Pod" and not spot.at("replicas").is_given:
            spec["Mode"] = {"Replicated": dict(size)}  # the file leaves it to whoever scales it
    if seconds := spot.at("minReadySeconds").number():
        spec.setdefault("UpdateConfig", {})["Monitor"] = seconds * NANOSECONDS
    if update := spec.get("UpdateConfig"):
        spec["RollbackConfig"] = dict(update)
        if update.get("Parallelism") == 0:
            spec["Labels"][RECREATE] = ""
    spec |= {"Swarmlet": own} if own else {}
    if one.kind == "Job" and running:
        keep_finished(spec, running)
    return spec, template


def _selects(label: str) -> bool:
    return label.partition("/")[0] == SELECTED


def _claim_name(one: Manifest, claim: Spot) -> str:
    return f"{claim.at('metadata', 'name').text()}-{one.name}-{{{{.Task.Slot}}}}"


def _claim(one: Manifest, spot: Spot, template: Spot) -> None:
    """Each task has a volume of its own: its name has the number of the task."""
    pod = template.at("spec").value
    if not isinstance(pod, Map):
        return
    volumes = Items((one.value for one in template.at("spec", "volumes").each()), template.place)
    for claim in spot.at("volumeClaimTemplates").each():
        for key in ("accessModes", "resources"):
            claim.at("spec", key)
        claim.at("apiVersion"), claim.at("kind")
        name = claim.at("metadata", "name").text()
        source = Map({"claimName": _claim_name(one, claim)}, claim.place)
        volumes.add(Map({"name": name, "persistentVolumeClaim": source}, claim.place), claim.place)
    pod.put("volumes", volumes, template.place)


def _mode(one: Manifest, spot: Spot, task: Document, own: Document) -> Document:
    if one.kind == "DaemonSet":
        most = spot.at("updateStrategy", "rollingUpdate", "maxUnavailable")
        count = most.number(1) if is_number(most.text()) else 1
        update = {"Parallelism": max(count, 1), "Order": "stop-first"}
        return {"Mode": {"Global": {}}, "UpdateConfig": update}
    if one.kind == "Pod":
        return {"Mode": {"Replicated": {"Replicas": 1}}}
    replicas = spot.at("replicas").number(1)
    mode = {"Mode": {"Replicated": {"Replicas": replicas}}}
    if one.kind == "StatefulSet":
        return {**mode, "UpdateConfig": {"Parallelism": 1, "Order": "stop-first"}}
    strategy = spot.at("strategy")
    if strategy.at("type").text() == "Recreate":
        return {**mode, "UpdateConfig": {"Parallelism": 0, "Order": "stop-first"}}
    rolling = strategy.at("rollingUpdate")
    surge = _part(rolling.at("maxSurge"), replicas, up=True)
    away = _part(rolling.at("maxUnavailable"), replicas, up=False)
    devices = (name for c in (own, *own.get("Containers", ())) for name in c.get("Devices", ()))
    if away and ("MaxReplicas" in task.get("Placement", ()) or any(map(is_own, devices))):
        surge = 0  # there may be no node or device for one more, and the file allows for that
    order = "start-first" if surge else "stop-first"
    return {**mode, "UpdateConfig": {"Parallelism": max(surge or away, 1), "Order": order}}


def _part(spot: Spot, count: int, *, up: bool) -> int:
    """A number, or a percentage of *count*; a quarter by default."""
    text = spot.text("25%")
    if not text.endswith("%"):
        return spot.number()
    hundredths = spot.read(lambda text: int(text.rstrip("%")), 25) * count
    return -(-hundredths // 100) if up else hundredths // 100


def _autoscale(one: Manifest, services: Mapping[str, Document]) -> None:
    """Let the swarm choose the number of tasks of the workload that is named."""
    spot = one.spot.at("spec")
    target = spot.at("scaleTargetRef")
    spec = services.get(scoped(one.namespace, target.at("name").text()))
    if spec is None or "Replicated" not in spec["Mode"]:
        target.at("name").refuse("there is no such Deployment or StatefulSet in these files")
        return
    scale = {"Min": spot.at("minReplicas").number(1), "Max": spot.at("maxReplicas").number()}
    percent = spot.at("targetCPUUtilizationPercentage")
    if percent or not spot.at("metrics"):  # without any metric Kubernetes aims at 80% of the CPUs
        scale["NanoCPUs"] = _part_of(percent, spec, "NanoCPUs")
    for metric in spot.at("metrics").each():
        if not (resource := metric.at("resource")):
            continue
        name, wanted = resource.at("name"), resource.at("target")
        if name.text() not in METRICS:
            name.refuse("is not measured here; there are cpu and memory")
            continue
        field, read = METRICS[name.text()]
        if (value := wanted.at("averageValue")).is_given:
            scale[field] = read(value)
        else:
            scale[field] = _part_of(wanted.at("averageUtilization"), spec, field)
    spec.setdefault("Swarmlet", {})["Autoscale"] = scale
    note_origin(spec, one.spot, AUTOSCALER)
    replicas = spec["Mode"]["Replicated"].get("Replicas", 1)
    spec["Mode"] = {"Replicated": {"Replicas": min(max(replicas, scale["Min"]), scale["Max"])}}


def _part_of(spot: Spot, spec: Document, field: str) -> int:
    """Percent of what the containers request, without those that end before the pod runs."""
    others = (spec.get("Swarmlet") or {}).get("Containers") or ()
    lasting = (one for one in others if not one.get("Init") or one.get("Restart", "any") == "any")
    parts = (spec["TaskTemplate"].get("Resources") or {}, *lasting)
    total = sum(part.get("Reservations", {}).get(field, 0) for part in parts)
    if not total:
        spot.refuse("is a part of what the containers request, and they request nothing")
    return total * spot.number(80) // 100


def _tell_left_out(one: Manifest, known: Known, *, prunes: bool) -> None:
    if one.kind in WORKLOADS and one.why_idle:
        full = scoped(one.namespace, one.name)
        earlier = f"; {full} of an earlier apply stays unless it is pruned or removed"
        one.spot.remark(one.why_idle + (earlier if full in known.earlier.services else ""))
    elif one.kind == "StorageClass" and is_replicating(one.spot):
        pass
    elif one.kind in IGNORED_KINDS:
        one.spot.remark(IGNORED_KINDS[one.kind])
    elif one.kind not in KINDS:
        _tell_unknown_kind(one, known, prunes=prunes)


def _tell_unknown_kind(one: Manifest, known: Known, *, prunes: bool) -> None:
    """Refuse a misspelt kind, and any other that would have its running service pruned."""
    version, spec = one.spot.at("apiVersion").text(), one.spot.at("spec").value
    kinds = {kind.lower(): kind for kind in (*KINDS, *IGNORED_KINDS, *UNREAD_KINDS)}
    close = difflib.get_close_matches(one.kind.lower(), kinds, 1, MISSPELT)
    is_built_in = version.rpartition("/")[0] in OWN_GROUPS and bool(version or close)
    has_pods = isinstance(spec, Map) and spec.keys() & {"template", "jobTemplate", "containers"}
    full = scoped(one.namespace, one.name)
    if is_built_in and one.kind not in UNREAD_KINDS:
        advice = f"do you mean {kinds[close[0]]}?" if close else "check its spelling"
        one.spot.refuse(f"Kubernetes has no kind {one.kind!r}; {advice}")
    elif prunes and has_pods and full in known.earlier.services:
        one.spot.refuse(
            f"this kind is not known here, so --prune would remove the service {full}; correct "
            "the kind, or take the object out of the files"
        )
    else:
        one.spot.remark("this kind is not known here")
