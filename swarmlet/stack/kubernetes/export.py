"""Exports running services as workloads, Services, Ingresses, ConfigMaps and Secrets. Pure.

It takes what compose/export.py takes. The manifests are read again, and what they do not say of a
service goes into an annotation (exportnote.py).
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from swarmlet.api.convert.network import ASKED
from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.docker.units import parse_size
from swarmlet.fields.errors import SpecError
from swarmlet.fields.values import split_user
from swarmlet.model import CONTAINER_NAME, NAMESPACE, TEMPLATED
from swarmlet.model.networkoptions import LAN_MODES
from swarmlet.model.podnames import DOMAIN, tasks_name
from swarmlet.model.replicatedvolumes import asks_for_copies, whole_mib, write_size
from swarmlet.model.routes import LABEL, Route, read_routes
from swarmlet.model.secretenv import NO_FILE, placeholder
from swarmlet.model.specs import (
    ACCESS,
    ALL,
    BACKOFF_LIMIT,
    HOST_GATEWAY,
    IMAGE_USER,
    INITIAL_DELAY,
    ORDINAL,
    OUTSIDE,
    RECREATE,
)
from swarmlet.stack.compose.container import encode
from swarmlet.stack.compose.export import GRACE, given, own_options
from swarmlet.stack.document import Findings
from swarmlet.stack.exportnote import ANNOTATION, find_fields, write_remainder
from swarmlet.stack.kubernetes.configmaps import FILE, Earlier
from swarmlet.stack.kubernetes.ingresses import REDIRECT
from swarmlet.stack.kubernetes.manifests import read_manifests
from swarmlet.stack.kubernetes.nodeaffinity import kubernetes_label, write_constraints
from swarmlet.stack.kubernetes.pods import (
    FIELDS,
    JOB_INDEX,
    JOB_VARIABLE,
    PROPAGATION,
    PULLS,
    RESTARTS,
    stateful_fields,
)
from swarmlet.stack.kubernetes.probes import LIVENESS, PROBES, write_hooks, write_probe
from swarmlet.stack.labels import (
    DEFAULT,
    FIRST_NAME,
    IMAGE,
    LABEL_MAX,
    NAME_ONLY,
    NO_IMAGE,
    PASSING,
    SELECTED,
    asked_image,
    distinct_labels,
    dns_label,
    first_name,
    free_name,
    latest,
    scoped,
    share_name,
)
from swarmlet.stack.sidecars import all_containers
from swarmlet.stack.yamlfile import read_documents
from swarmlet.util.numerals import is_number

# Configs and secrets of services as volumes of a pod: the opposite of configmaps.py.


Document = dict[str, Any]
#: Its volume has a kind before it, and a number and a mode behind: 63 characters in all.
NAME_MAX = 45


class Files:
    """What came from manifests is written as it came. Any other file is an object with one key."""

    def __init__(
        self, stack: str, present: Mapping[str, Mapping[str, Document]], earlier: Earlier
    ) -> None:
        self._stack = stack
        self._present = present
        self._earlier = earlier
        #: the fields of each ConfigMap, by its name
        self.maps = {
            name: _content(data) for (at, name), data in earlier.config_maps.items() if at == stack
        }
        #: what a file calls the configs whose content it has, by their names in the swarm
        self.first_names: dict[str, str] = {}
        self._names: dict[tuple[str, str], str] = {}  # kind and name in the swarm -> in the file
        self._placed: dict[str, Document] = {}
        self._taken = {"ConfigMap": set(self.maps), "Secret": {name for _, name in earlier.secrets}}
        self._versions: dict[str, dict[str, Document]] = {}  # of each config, by its first name
        for full, row in present["config"].items():
            self._versions.setdefault(first_name(row), {})[full] = row

    def take_placed(self) -> dict[str, Document]:
        """The files of a remainder, for what has been mounted since the last call."""
        placed, self._placed = self._placed, {}
        return placed

    def mount(self, reference: Document, kind: str, volumes: dict[str, Document]) -> Document:
        """The volumeMount of a "Config" or "Secret"; its volume is put into *volumes*."""
        full, target = reference[f"{kind}Name"], reference["File"]["Name"]
        if not target.startswith("/"):
            target = f"/run/secrets/{target}" if kind == "Secret" else f"/{target}"
        row = self._present[kind.lower()].get(full, {"Spec": {"Name": full}})
        mode = reference["File"]["Mode"]
        source: Document
        if path := _field_in(row["Spec"]):
            name = key = path.lower().replace(".", "-")
            items = [{"path": key, "fieldRef": {"fieldPath": path}}]
            word, source = "downwardAPI", {"items": items}
        elif kind == "Config":
            name, key = self._config(row)
            word, source = "configMap", {"name": name}
        else:
            name, key = self._secret(row)
            word, source = "secret", {"secretName": name}
        volume = f"{kind.lower()}-{name.replace('.', '--')}-{mode:o}"
        volumes[volume] = {"name": volume, word: {**source, "defaultMode": mode}}
        return {"name": volume, "mountPath": target, "subPath": key}

    def secret_key(self, reference: Document) -> Document:
        """The secretKeyRef of a variable that has the value of a secret."""
        full = reference["SecretName"]
        name, key = self._secret(self._present["secret"].get(full, {"Spec": {"Name": full}}))
        return {"name": name, "key": key}

    def _config(self, row: Document) -> tuple[str, str]:
        """The name of its ConfigMap, and its key there."""
        spec, first = row["Spec"], first_name(row)
        labels, data = spec.get("Labels") or {}, base64.b64decode(spec.get("Data", ""))
        file: Document = {"Name": spec["Name"]}
        is_latest = latest(self._versions.get(first, {}), first) is row
        if labels.get(NAMESPACE) == self._stack and is_latest:
            self.first_names[spec["Name"]] = first
            name, _, key = labels.get(FILE, "").partition("/")
            whole = self._earlier.config_maps.get((self._stack, name), {})
            if key in whole and (whole[key] or b"\n") == data:
                return name, key
            file = {"Name": first, "Labels": {k: v for k, v in labels.items() if k != FIRST_NAME}}
            file |= {"Templating": spec["Templating"]} if spec.get("Templating") else {}
        name = self._place("ConfigMap", row, file)
        self.maps[name] = _content({name: data})
        return name, name

    def _secret(self, row: Document) -> tuple[str, str]:
        """The name of its Secret, and its key there."""
        full = row["Spec"]["Name"]
        name, _, key = (row["Spec"].get("Labels") or {}).get(FILE, "").partition("/")
        if self._earlier.secrets.get((self._stack, name), {}).get(key) == full:
            return name, key
        name = self._place("Secret", row, {"Name": full})
        return name, name

    def _place(self, kind: str, row: Document, file: Document) -> str:
        """Note in the remainder that an object stands for *file*, and return the object's name."""
        key = kind, row["Spec"]["Name"]
        if key not in self._names:
            short = first_name(row).removeprefix(f"{self._stack}_")
            wanted = dns_label(short[:NAME_MAX])
            self._names[key] = _made_up(wanted, self._taken[kind])
        self._placed[f"{kind}/{self._names[key]}"] = file
        return self._names[key]


def _field_in(spec: Document) -> str:
    """What the config of a downwardAPI tells each task of itself; "" if it is another."""
    if not (spec.get("Templating") and FILE in (spec.get("Labels") or {}) and "Data" in spec):
        return ""
    text = base64.b64decode(spec["Data"]).decode(errors="replace")
    return next((path for path, template in FIELDS.items() if template == text), "")


def _content(data: Mapping[str, bytes]) -> Document:
    """The fields of a ConfigMap."""
    fields: Document = {}
    for key, content in data.items():
        try:
            text = content.decode()
        except UnicodeDecodeError:
            fields.setdefault("binaryData", {})[key] = encode(content)
        else:
            fields.setdefault("data", {})[key] = text
    return fields


# How an exported workload is reached in Kubernetes: its Services and Ingresses.
#
# The opposite of services.py and ingresses.py.


#: What Kubernetes takes as a `nodePort`, unless it is set up otherwise; 0 leaves it the choice.
NODE_PORTS = frozenset((0, *range(30000, 32768)))
SERVICE_NAME = re.compile(r"[a-z]([a-z0-9-]{0,61}[a-z0-9])?\Z")


def manifest(stack: str, version: str, kind: str, name: str, **more: Any) -> Document:
    meta: Document = {"name": name}
    if stack != "default":
        meta["namespace"] = dns_label(stack)
    return {"apiVersion": version, "kind": kind, "metadata": meta, **more}


def pod_of(document: Document) -> Document:
    """The template of a workload's pods; empty for another object."""
    pod: Document = document["spec"].get("jobTemplate", document)["spec"].get("template", {})
    return pod


def write_names_outside(stack: str, spec: Document) -> Iterator[Document]:
    for network in spec["TaskTemplate"].get("Networks") or ():
        for name, _, outside in (a.partition(OUTSIDE) for a in network.get("Aliases") or ()):
            if outside and "." not in name:
                body = {"type": "ExternalName", "externalName": outside}
                yield manifest(stack, "v1", "Service", name, spec=body)


def aliases_in_use(services: Sequence[Document]) -> set[str]:
    networks = (one for spec in services for one in spec["TaskTemplate"].get("Networks") or ())
    return {alias.partition(OUTSIDE)[0] for one in networks for alias in one.get("Aliases") or ()}


def _made_up(wanted: str, taken: set[str]) -> str:
    """A name that nothing has here. Services of one name are joined, so it must be a new one."""
    name = free_name(wanted, taken)
    taken.add(name)
    return name


def write_services(stack: str, name: str, spec: Document, taken: set[str]) -> Iterator[Document]:
    """Those of the workload *name*, and its Ingresses. Names that it makes up go into *taken*."""
    routes = _ingress_routes(name, spec)
    kind, listed, apart = _ports(spec, routes)
    aliases = _aliases(spec)
    # Only a Service gives a name together with its namespace.
    of_services = [one for one in aliases if f"{one}.{stack}" in aliases]
    # Unlike that of a workload, the name of a Service must begin with a letter.
    own = name if SERVICE_NAME.match(name) else _made_up(dns_label(f"svc-{name}"), taken)
    names = of_services or ([own] if listed else [])
    selector = {SELECTED: name}
    for alias in names:
        body: Document = {"type": kind, "selector": selector, "ports": listed}
        # A virtual address must have its ports listed. Those that lead to the same number of the
        # pod are not known here: every port does.
        if spec["EndpointSpec"].get("Mode") == "dnsrr" or aliases.get(alias) or not listed:
            body |= {"type": "", "clusterIP": "None"}
            every = tasks_name(spec["Name"], with_unready=True)
            body["publishNotReadyAddresses"] = aliases.get(alias) == every
        else:
            kind = ""  # the others are names alone
        if not body["type"]:
            body["ports"] = [given({**one, "nodePort": 0}) for one in listed]
        yield manifest(stack, "v1", "Service", alias, spec=given(body))
    if apart:
        body = {"type": "LoadBalancer", "selector": selector, "ports": apart}
        known_as = _made_up(f"{own[:53]}-published", taken)
        yield manifest(stack, "v1", "Service", known_as, spec=body)
    if not of_services and not any(mode.endswith("Job") for mode in spec["Mode"]):
        for alias in dict.fromkeys((name, *aliases) if aliases else ()):
            if alias not in names and SERVICE_NAME.match(alias):
                body = {"selector": selector, "clusterIP": "None"}
                made = manifest(stack, "v1", "Service", alias, spec=body)
                made["metadata"]["annotations"] = {NAME_ONLY: ""}
                yield made
    if routes:
        yield from _ingresses(stack, name, names[0], routes, listed, taken)


def join_shared(documents: Sequence[Document]) -> list[Document]:
    """Return *documents* with one Service for each name, which selects all pods that have it."""
    labels = (pod["metadata"]["labels"] for pod in map(pod_of, documents) if pod)
    pods = {one[SELECTED]: one for one in labels}
    by_name: dict[str, list[Document]] = {}
    for one in documents:
        if one["kind"] == "Service" and "selector" in one["spec"]:
            by_name.setdefault(one["metadata"]["name"], []).append(one)
    spare: set[int] = set()
    for name, services in by_name.items():
        if len(services) > 1:
            selector = {f"{SELECTED}/{name}": ""}
            for one in services:
                pods[one["spec"]["selector"][SELECTED]] |= selector
            kept, *others = sorted(services, key=_says_less)
            kept["spec"]["selector"] = selector
            spare.update(map(id, others))
    return [one for one in documents if id(one) not in spare]


def _says_less(service: Document) -> tuple[bool, ...]:
    spec = service["spec"]
    return "type" not in spec, "ports" not in spec, "annotations" in service["metadata"]


def _aliases(spec: Document) -> dict[str, str]:
    """The names of a service, each with the name of its tasks if it gives their addresses."""
    of_tasks = [tasks_name(spec["Name"], with_unready=flag) for flag in (False, True)]
    networks = spec["TaskTemplate"].get("Networks") or ()
    aliases = (alias for network in networks for alias in network.get("Aliases") or ())
    pairs = (alias.partition(OUTSIDE)[::2] for alias in aliases if ORDINAL not in alias)
    return {alias: meant for alias, meant in pairs if not meant or meant in of_tasks}


def _ports(spec: Document, routes: Sequence[Route]) -> tuple[str, list[Document], list[Document]]:
    """Return the type and the ports of its Service, and the ports of a load balancer beside it."""
    translated = (spec.get("Swarmlet") or {}).get("InnerPorts") or ()
    inner = {one["Target"]: one["Port"] for one in translated}
    published = [
        port
        for port in spec["EndpointSpec"].get("Ports") or ()
        if port.get("PublishMode") != "host"
    ]
    ports: dict[tuple[int, str], Document] = {}
    for one in translated:
        said = {"port": one["Port"], "targetPort": one["Target"]}
        ports[one["Target"], one["Protocol"]] = {**said, "protocol": one["Protocol"].upper()}
    balances = any(inner.get(p["TargetPort"]) == p.get("PublishedPort", 0) for p in published)
    # What no cluster gives out as a port of its nodes is that of a load balancer beside it.
    apart = not balances and any(p.get("PublishedPort", 0) not in NODE_PORTS for p in published)
    for one in published:
        target, protocol = one["TargetPort"], one["Protocol"]
        number, outer = inner.get(target, target), one.get("PublishedPort", 0)
        said = {"port": outer if balances and outer else number, "targetPort": target}
        said |= {} if balances or apart or not outer else {"nodePort": outer}
        if balances and outer in NODE_PORTS and outer != number and (target, protocol) in ports:
            said = {**ports[target, protocol], "nodePort": outer}
        ports[target, protocol] = given({**said, "protocol": protocol.upper()})
    for route in routes:
        ports.setdefault((route.port, "tcp"), {"port": route.port, "targetPort": route.port})
    kind = "LoadBalancer" if balances else "NodePort" if published and not apart else ""
    return kind, _named_ports(list(ports.values())), _outer_ports(published) if apart else []


def _ingress_routes(name: str, spec: Document) -> list[Route]:
    """All routes, or none if one has an option that an Ingress cannot express.

    An Ingress with only the others could open a guarded path to all, as part of a shorter one.
    """
    routes = read_routes(name, spec["Labels"].get(LABEL, ""))
    return routes if all(route.options in ([], ["http"]) for route in routes) else []


def _ingresses(
    stack: str,
    name: str,
    service: str,
    routes: Sequence[Route],
    ports: Sequence[Document],
    taken: set[str],
) -> Iterator[Document]:
    numbers = {one["targetPort"]: one["port"] for one in ports}
    for is_plain in sorted({one.is_plain for one in routes}):
        rules = [
            _rule(one, service, numbers[one.port]) for one in routes if one.is_plain == is_plain
        ]
        known_as = _made_up(f"{name}-http", taken) if is_plain else name
        made = manifest(stack, "networking.k8s.io/v1", "Ingress", known_as, spec={"rules": rules})
        made["metadata"] |= {"annotations": {REDIRECT: "false"}} if is_plain else {}
        yield made


def _outer_ports(published: Sequence[Document]) -> list[Document]:
    numbers = {
        (one.get("PublishedPort") or one["TargetPort"], one["Protocol"].upper()): one["TargetPort"]
        for one in published
    }
    return _named_ports(
        [{"port": n, "targetPort": to, "protocol": kind} for (n, kind), to in numbers.items()]
    )


def _named_ports(ports: list[Document]) -> list[Document]:
    """Where a Service has several, each needs a name of its own."""
    if len(ports) < 2:
        return ports
    words = (one.get("protocol", "TCP").replace("TCP", "port").lower() for one in ports)
    return [{"name": f"{w}-{one['port']}", **one} for w, one in zip(words, ports, strict=True)]


def _rule(route: Route, service: str, port: int) -> Document:
    backend = {"service": {"name": service, "port": {"number": port}}}
    kind = "Exact" if route.is_exact else "Prefix"
    paths = [{"path": route.path, "pathType": kind, "backend": backend}]
    return given({"host": route.host, "http": {"paths": paths}})


# A service as a workload of Kubernetes with its Services: the opposite of manifests.py.
#
# What Kubernetes would refuse is left out, and kept in an annotation.


#: What a label's value may be; a longer text is an annotation.
VALUE = re.compile(r"([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?\Z")
#: And its key.
KEY = re.compile(r"([a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?/)?(?=.)" + VALUE.pattern)
#: The end of the name of a volume that each task has for itself.
SLOT = "-{{.Task.Slot}}"
#: Kubernetes adds 11 characters to name each run.
CRON_NAME_MAX = 52
NAME_SERVERS_MAX = 3
HOSTNAME = "kubernetes.io/hostname"
#: For how long an update watches a new task, if nothing else is said.
MONITOR = 5 * NANOSECONDS
#: Kubernetes wants a size, which a plain volume does not have.
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


class Writer:
    def __init__(self, stack: str, files: Files, services: Sequence[Document]) -> None:
        self._stack = stack
        self._files = files
        self.claims: dict[str, Document] = {}  # their specs, by name
        #: of the workloads, by the names of their services
        self.names = distinct_labels(stack, {spec["Name"]: _name_max(spec) for spec in services})
        self._taken = {*self.names.values(), *aliases_in_use(services)}
        self._claimed = distinct_labels(stack, dict.fromkeys(_volumes_of(services), LABEL_MAX))

    def workload(self, spec: Document) -> Iterator[Document]:
        """The workload, and what makes it known to others."""
        name = self.names[spec["Name"]]
        first = spec["TaskTemplate"]["ContainerSpec"]
        if first["Image"] == NO_IMAGE:
            yield from write_names_outside(self._stack, spec)
            return
        template = self._template(name, spec)
        services = list(write_services(self._stack, name, spec, self._taken))
        ((mode, counts),) = spec["Mode"].items()
        ours = NAMESPACE, IMAGE, LABEL, RECREATE, BACKOFF_LIMIT
        labels = {k: v for k, v in spec["Labels"].items() if k not in ours}
        if spec["Labels"].get(LABEL) and not _ingress_routes(name, spec):
            labels[LABEL] = spec["Labels"][LABEL]
        if mode.endswith("Job"):
            again = spec["TaskTemplate"]["RestartPolicy"]
            limit = 0 if again.get("Condition") == "none" else again.get("MaxAttempts", 6)
            total = counts.get("TotalCompletions", 1)
            body = {
                "completions": total,
                # Here 0 means all at once, and there it holds the Job.
                "parallelism": counts.get("MaxConcurrent", 1) or total or 1,
                "backoffLimit": _backoff_limit(spec, limit),
                "template": template,
            }
            if JOB_INDEX in _fields_of(first):
                body["completionMode"] = "Indexed"
            schedule = (spec.get("Swarmlet") or {}).get("Schedule")
            if schedule:
                body = {**_schedule(schedule), "jobTemplate": {"spec": body}}
            made = manifest(
                self._stack, "batch/v1", "CronJob" if schedule else "Job", name, spec=body
            )
        else:
            body = {"selector": {"matchLabels": {SELECTED: name}}}
            update = spec.get("UpdateConfig") or {}
            kind = "Deployment" if mode == "Replicated" else "DaemonSet"
            body |= {"replicas": counts.get("Replicas", 1)} if mode == "Replicated" else {}
            if mode == "Replicated" and template["spec"].get("hostname") == f"{name}-{ORDINAL}":
                kind = "StatefulSet"
                body |= _stateful(name, template["spec"], services, self.claims)
                if domain := (first.get("Labels") or {}).get(DOMAIN):
                    body["serviceName"] = domain.partition(".")[0]
            elif mode == "Replicated":
                body["strategy"] = _strategy(update)
            elif update.get("Parallelism", 1) > 1:
                most = {"maxUnavailable": update["Parallelism"]}
                body["updateStrategy"] = {"type": "RollingUpdate", "rollingUpdate": most}
            seconds = update.get("Monitor", MONITOR) // NANOSECONDS
            body |= {} if seconds == MONITOR // NANOSECONDS else {"minReadySeconds": seconds}
            made = manifest(self._stack, "apps/v1", kind, name, spec={**body, "template": template})
        made["metadata"] |= _marked(labels)
        yield made
        if scale := (spec.get("Swarmlet") or {}).get("Autoscale"):
            body = _autoscale(made["kind"], name, scale)
            yield manifest(
                self._stack, "autoscaling/v2", "HorizontalPodAutoscaler", name, spec=body
            )
        yield from services

    def _template(self, name: str, spec: Document) -> Document:
        task, own = spec["TaskTemplate"], spec.get("Swarmlet") or {}
        first, *others = all_containers(spec)
        volumes: dict[str, Document] = {}
        known_as = dns_label((first.get("Labels") or {}).get(CONTAINER_NAME, name))
        taken = {known_as}
        containers = [self._container(known_as, first, task.get("Resources") or {}, own, volumes)]
        containers[0]["image"] = asked_image(spec)
        before = []
        for sidecar, container in zip(own.get("Containers") or (), others, strict=True):
            taken.add(label := free_name(dns_label(sidecar["Name"]), taken))
            made = self._container(label, container, sidecar, sidecar, volumes)
            if not sidecar.get("Init"):
                containers.append(made)
                continue
            lives_on = sidecar.get("Restart", "any") == "any"
            if lives_on:
                before.append({**made, "restartPolicy": "Always"})
            else:
                never = ("lifecycle", LIVENESS, *PROBES.values())
                before.append({key: value for key, value in made.items() if key not in never})
        labels = {
            key: value
            for key, value in (first.get("Labels") or {}).items()
            if key not in (NAMESPACE, CONTAINER_NAME, TEMPLATED, IMAGE_USER, INITIAL_DELAY, DOMAIN)
        }
        # Its own labels may be those of other services, too.
        marked = _marked({**labels, SELECTED: name})
        ports = {p["TargetPort"]: p["Protocol"] for p in spec["EndpointSpec"].get("Ports") or ()}
        ports |= {one["Target"]: one["Protocol"] for one in own.get("InnerPorts") or ()}
        outside = {
            port["TargetPort"]: port.get("PublishedPort")
            for port in spec["EndpointSpec"].get("Ports") or ()
            if port.get("PublishMode") == "host"
        }
        addresses = {one["Target"]: one.get("IP", "") for one in own.get("Ports") or ()}
        addresses = {port: ip for port, ip in addresses.items() if "/" not in ip}
        containers[0]["ports"] = [
            given(
                {
                    "containerPort": port,
                    "hostPort": outside.get(port),
                    "hostIP": outside.get(port) and addresses.get(port),
                    "protocol": protocol.upper().replace("TCP", ""),
                }
            )
            for port, protocol in ports.items()
        ]
        condition = (task.get("RestartPolicy") or {}).get("Condition", "any")
        if not any(mode.endswith("Job") for mode in spec["Mode"]):
            condition = "any"
        hostname = first.get("Hostname", "")
        is_numbered = hostname == f"{name}-{ORDINAL}" and "Replicated" in spec["Mode"]
        dns = first.get("DNSConfig") or {}
        labels_of = [
            (mount.get("VolumeOptions") or {}).get("Labels") or {}
            for container in (first, *others)
            for mount in container.get("Mounts") or ()
        ]
        group = min({one.get(ACCESS, ALL) for one in labels_of} - {ALL, "0"}, default="")
        grace = first.get("StopGracePeriod", GRACE) // NANOSECONDS
        pod = {
            "initContainers": before,
            "containers": [given(one) for one in containers],
            "restartPolicy": {v: k for k, v in RESTARTS.items()}[condition],
            "hostname": hostname if is_numbered or hostname == dns_label(hostname) else "",
            "hostNetwork": any(n["Target"] == "host" for n in task.get("Networks") or ()),
            "hostPID": own.get("Pid") == "host",
            "hostIPC": own.get("Ipc") == "host",
            "shareProcessNamespace": "pid" in (own.get("Shares") or ()),
            "hostAliases": list(_host_aliases(first.get("Hosts") or ())),
            "dnsConfig": given(
                {
                    "nameservers": (dns.get("Nameservers") or [])[:NAME_SERVERS_MAX],
                    "searches": dns.get("Search"),
                    "options": [
                        dict(zip(("name", "value"), option.split(":", 1), strict=False))
                        for option in dns.get("Options") or ()
                    ],
                }
            ),
            "securityContext": given(
                {
                    "fsGroup": int(group) if group else None,
                    "supplementalGroups": [
                        int(one)
                        for one in first.get("Groups") or ()
                        if is_number(one) and one != group
                    ],
                    "sysctls": [
                        {"name": key, "value": value}
                        for key, value in (first.get("Sysctls") or {}).items()
                    ],
                }
            ),
            **_placement(task.get("Placement") or {}, {SELECTED: name}),
            "volumes": list(volumes.values()),
        }
        pod = given(pod) | ({"hostUsers": False} if own.get("Userns") == "private" else {})
        return {"metadata": marked, "spec": {**pod, "terminationGracePeriodSeconds": grace}}

    def _container(
        self,
        name: str,
        container: Document,
        resources: Document,
        own: Document,
        volumes: dict[str, Document],
    ) -> Document:
        user, group = split_user(container.get("User", ""))
        privileges = container.get("Privileges") or {}
        seccomp = (privileges.get("Seccomp") or {}).get("Mode") == "unconfined"
        capabilities = {
            word: [one.removeprefix("CAP_") for one in container.get(field) or ()]
            for word, field in (("add", "CapabilityAdd"), ("drop", "CapabilityDrop"))
        }
        context = {
            "runAsUser": int(user) if is_number(user) else None,
            "runAsGroup": int(group) if is_number(group) else None,
            "readOnlyRootFilesystem": container.get("ReadOnly"),
            "capabilities": given(capabilities),
            "seccompProfile": {"type": "Unconfined"} if seccomp else None,
        }
        is_mighty = own.get("Privileged") or "SYS_ADMIN" in capabilities["add"]
        if privileges.get("NoNewPrivileges", True) and not is_mighty:
            context["allowPrivilegeEscalation"] = False
        env, variables = _variables(container, self._files)
        known = variables if TEMPLATED in (container.get("Labels") or {}) else None
        limits = _amounts(resources.get("Limits") or {})
        # Kubernetes would take a missing request to be the limit.
        requests = dict.fromkeys(limits, "0") | _amounts(resources.get("Reservations") or {})
        written = {
            "name": name,
            "image": container["Image"].partition("@")[0],
            "imagePullPolicy": {v: k for k, v in PULLS.items()}.get(own.get("PullPolicy", "")),
            "command": [_argument(text, known) for text in container.get("Command") or ()],
            "args": [_argument(text, known) for text in container.get("Args") or ()],
            "workingDir": container.get("Dir"),
            "env": env,
            "tty": container.get("TTY"),
            "stdin": container.get("OpenStdin"),
            "resources": given({"limits": limits | _devices(own), "requests": requests}),
            "lifecycle": write_hooks(own),
            LIVENESS: write_probe(container.get("Healthcheck") or {}),
            **{word: write_probe(own.get(key) or {}) for key, word in PROBES.items()},
            "volumeMounts": [
                *(self._mount(one, volumes) for one in container.get("Mounts") or ()),
                *(_node(one, volumes) for one in own.get("Devices") or () if one[0] == "/"),
                *(
                    self._files.mount(one, "Config", volumes)
                    for one in container.get("Configs") or ()
                ),
                *(
                    self._files.mount(one, "Secret", volumes)
                    for one in container.get("Secrets") or ()
                    if not one["File"]["Name"].startswith(NO_FILE)
                ),
            ],
        }
        if own.get("Privileged"):
            context["privileged"] = True
        # False says something here, of given() nothing.
        context = {k: v for k, v in context.items() if v not in (None, {}) and (v or v == 0)} | (
            {"allowPrivilegeEscalation": False} if "allowPrivilegeEscalation" in context else {}
        )
        return {**given(written), **({"securityContext": context} if context else {})}

    def _mount(self, mount: Document, volumes: dict[str, Document]) -> Document:
        source, options = mount.get("Source", ""), mount.get("VolumeOptions") or {}
        size = (mount.get("TmpfsOptions") or {}).get("SizeBytes")
        driver = (options.get("DriverConfig") or {}).get("Options") or {}
        words = dict(word.partition("=")[::2] for word in driver.get("o", "").split(","))
        kind: Document
        if mount["Type"] == "bind":
            kind = {"hostPath": {"path": source}}
            if (mount.get("BindOptions") or {}).get("CreateMountpoint"):
                kind["hostPath"]["type"] = "DirectoryOrCreate"
        elif mount["Type"] == "tmpfs":
            empty = {"medium": "Memory", **({"sizeLimit": str(size)} if size else {})}
            kind = {"emptyDir": empty}
        elif not source or source.startswith(PASSING):
            memory = given({"medium": "Memory", "sizeLimit": words.get("size")})
            kind = {"emptyDir": memory if driver.get("type") == "tmpfs" else {}}
        elif driver.get("type") == "nfs" and words.get("addr"):
            kind = {"nfs": {"server": words["addr"], "path": driver.get("device", "").lstrip(":")}}
        else:
            claim, slot, _ = source.partition(SLOT)
            claim = self._claimed[claim] + slot
            self.claims[claim] = _claim_spec(driver) or self.claims.get(claim, CLAIM)
            kind = {"persistentVolumeClaim": {"claimName": claim}}
        short = source.removeprefix(PASSING).removeprefix(f"{self._stack}_")
        name = dns_label(short or mount["Target"])
        if not source:  # it is neither the volume of that name, nor another container's directory
            name = dns_label(f"own-{len(volumes)}-{name}")
        name = _add_volume(volumes, name, kind)
        written = {"name": name, "mountPath": mount["Target"], "readOnly": mount.get("ReadOnly")}
        ways = {theirs: ours for ours, theirs in PROPAGATION.items()}
        way = (mount.get("BindOptions") or {}).get("Propagation", "")
        written["mountPropagation"] = ways.get(way)
        return given({**written, "subPath": options.get("Subpath")})


def _backoff_limit(spec: Document, of_task: int) -> int:
    of_job = spec["Labels"].get(BACKOFF_LIMIT, "")
    return int(of_job) if is_number(of_job) else of_task


def _name_max(spec: Document) -> int:
    return CRON_NAME_MAX if (spec.get("Swarmlet") or {}).get("Schedule") else LABEL_MAX


def _claim_spec(options: Mapping[str, str]) -> Document | None:
    """That of a replicated volume with these *options*; None for a plain one."""
    if not asks_for_copies(options):
        return None
    size = write_size(whole_mib(parse_size(options["size"]))).upper() + "i"
    resources = {"requests": {"storage": size}}
    return {**CLAIM, "resources": resources, "storageClassName": f"replicated-{options['copies']}"}


def _volumes_of(services: Sequence[Document]) -> Iterator[str]:
    """The names of the volumes that outlast a task, without the number of its slot."""
    for container in (one for spec in services for one in all_containers(spec)):
        for mount in container.get("Mounts") or ():
            source = mount.get("Source", "")
            if mount["Type"] not in ("bind", "tmpfs") and source and not source.startswith(PASSING):
                yield source.partition(SLOT)[0]


def _add_volume(volumes: dict[str, Document], wanted: str, kind: Document) -> str:
    """Put one of *kind* into a pod's *volumes*, and return its name. Long paths begin alike."""
    others = {name for name, one in volumes.items() if one != {"name": name, **kind}}
    name = free_name(wanted, others)
    volumes[name] = {"name": name, **kind}
    return name


def _stateful(
    name: str, pod: Document, services: Sequence[Document], specs: Mapping[str, Document]
) -> Document:
    """Take out of *pod* what a StatefulSet says for it: the host name, and each task's claims."""
    del pod["hostname"]
    suffix, claims = f"-{name}{SLOT}", {}
    for volume in list(pod.get("volumes", ())):
        claim = volume.get("persistentVolumeClaim", {}).get("claimName", "")
        if claim.endswith(suffix):
            claims[volume["name"]] = claim.removesuffix(suffix)
            pod["volumes"].remove(volume)
    for container in (*pod["containers"], *pod.get("initContainers", ())):
        for mount in container.get("volumeMounts", ()):
            mount["name"] = claims.get(mount["name"], mount["name"])
    headless = (one["metadata"]["name"] for one in services if "clusterIP" in one["spec"])
    templates = [
        {"metadata": {"name": claim}, "spec": specs[claim + suffix]} for claim in claims.values()
    ]
    return given({"serviceName": next(headless, name), "volumeClaimTemplates": templates})


def _host_aliases(lines: Sequence[str]) -> Iterator[Document]:
    for address, *names in map(str.split, lines):
        names = [name for name in names if all(one == dns_label(one) for one in name.split("."))]
        if names and address != HOST_GATEWAY:
            yield {"ip": address, "hostnames": names}


def _marked(labels: Mapping[str, str]) -> Document:
    """Labels, and as annotations those whose values are too much for one."""
    labels = {key: value for key, value in labels.items() if KEY.match(key)}
    short = {key: value for key, value in labels.items() if VALUE.match(value)}
    return given(
        {"labels": short, "annotations": {k: v for k, v in labels.items() if k not in short}}
    )


def _strategy(update: Document) -> Document:
    count, order = update.get("Parallelism", 1), update.get("Order", "stop-first")
    if not count:
        return {"type": "Recreate"}
    surge, away = (count, 0) if order == "start-first" else (0, count)
    return {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": away}}


def _schedule(schedule: Document) -> Document:
    kept = schedule.get("History", 0)
    limits = {"successfulJobsHistoryLimit": kept, "failedJobsHistoryLimit": 0} if kept else {}
    return limits | given(
        {
            "schedule": schedule["Cron"],
            "timeZone": schedule.get("TimeZone"),
            "concurrencyPolicy": schedule.get("Overlap", "").capitalize(),
            "suspend": schedule.get("Suspended"),
            "startingDeadlineSeconds": schedule.get("Deadline", 0) // NANOSECONDS,
        }
    )


def _autoscale(kind: str, name: str, scale: Document) -> Document:
    amounts = _amounts(scale)
    return {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": kind, "name": name},
        "minReplicas": scale["Min"],
        "maxReplicas": scale["Max"],
        "metrics": [
            {
                "type": "Resource",
                "resource": {
                    "name": key,
                    "target": {"type": "AverageValue", "averageValue": value},
                },
            }
            for key, value in amounts.items()
        ],
    }


def _dollars(text: str) -> str:
    return text.replace("$", "$$")


def _argument(text: str, known: Mapping[str, str] | None) -> str:
    """*known* are variables by the templates that they stand for; None for plain text."""
    text = _dollars(text)
    if known is None:
        return text
    for template, variable in sorted(known.items(), key=lambda pair: -len(pair[0])):
        text = text.replace(template, variable)
    return text.replace('{{"{{"}}', "{{")


def _fields_of(container: Document) -> Mapping[str, str]:
    """The templates that a fieldRef can stand for, by its path."""
    if (hostname := container.get("Hostname", "")).endswith(f"-{ORDINAL}"):
        return FIELDS | stateful_fields(hostname.removesuffix(f"-{ORDINAL}"))
    is_indexed = f"{JOB_VARIABLE}={ORDINAL}" in (container.get("Env") or ())
    return FIELDS | {JOB_INDEX: ORDINAL} if is_indexed else FIELDS


def _variables(container: Document, files: Files) -> tuple[list[Document], dict[str, str]]:
    """Its `env`, and `$(NAME)` for each template that one of those stands for."""
    paths = {template: path for path, template in reversed([*_fields_of(container).items()])}
    secrets = {placeholder(one["File"]["Name"]): one for one in container.get("Secrets") or ()}
    env: list[Document] = []
    known: dict[str, str] = {}
    for name, _, value in (entry.partition("=") for entry in container.get("Env") or ()):
        if value in paths:
            env.append({"name": name, "valueFrom": {"fieldRef": {"fieldPath": paths[value]}}})
            known[value] = f"$({name})"
        elif value in secrets:
            source = {"secretKeyRef": files.secret_key(secrets[value])}
            env.append({"name": name, "valueFrom": source})
            known[value] = f"$({name})"
        else:
            env.append({"name": name, "value": _argument(value, known)})
    return env, known


def _amounts(amounts: Document) -> Document:
    cpus, memory = amounts.get("NanoCPUs", 0), amounts.get("MemoryBytes", 0)
    found = {"cpu": f"{cpus / 1e6:g}m" if cpus else "", "memory": str(memory) if memory else ""}
    if memory and memory % (1 << 20) == 0:
        found["memory"] = f"{memory >> 20}Mi"
    return given(found)


def _node(device: str, volumes: dict[str, Document]) -> Document:
    """The volumeMount of `/dev/ttyUSB0:/dev/modem:rwm`; its volume is put into *volumes*."""
    path, *more = device.split(":")
    name = _add_volume(volumes, dns_label(path), {"hostPath": {"path": path, "type": "CharDevice"}})
    return {"name": name, "mountPath": more[0] if more and more[0][:1] == "/" else path}


def _devices(own: Document) -> Document:
    parts = (one.rpartition(":") for one in own.get("Devices") or () if one[0] != "/")
    return {kind: int(count) for kind, _, count in parts if "/" in kind and is_number(count)}


def _placement(placement: Document, labels: Document) -> Document:
    selector, terms = write_constraints(placement.get("Constraints") or ())
    affinity: Document = {}
    when = "requiredDuringSchedulingIgnoredDuringExecution"
    if terms:
        affinity["nodeAffinity"] = {when: {"nodeSelectorTerms": terms}}
    if placement.get("MaxReplicas") == 1:
        term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": labels}}
        affinity["podAntiAffinity"] = {when: [term]}
    preferences = placement.get("Preferences") or ()
    spread = [
        {
            "maxSkew": 1,
            "topologyKey": kubernetes_label(label),
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": labels},
        }
        for label in (one["Spread"]["SpreadDescriptor"] for one in preferences)
    ]
    return {"nodeSelector": selector, "affinity": affinity, "topologySpreadConstraints": spread}


def write_manifests(
    stack: str,
    services: Iterable[Document],
    present: Mapping[str, Mapping[str, Document]],
    earlier: Earlier,
) -> list[Document]:
    """*services* are specs; *present* has networks, secrets and configs by kind and name."""
    files = Files(stack, present, earlier)
    services = list(services)
    writer = Writer(stack, files, services)
    workloads: list[Document] = []
    noted: list[tuple[Document, Document, Document]] = []
    for spec in services:
        documents = list(writer.workload(spec))
        remainder: Document = {
            "stack": stack,
            "service": scoped(stack, writer.names[spec["Name"]]),
            "files": files.take_placed(),
            "networks": _networks(stack, spec, present.get("network", {})),
        }
        noted += [(document, spec, remainder) for document in documents[:1]]
        workloads += documents
    workloads = join_shared(workloads)
    maps = [manifest(stack, "v1", "ConfigMap", name, **data) for name, data in files.maps.items()]
    volumes = [
        manifest(stack, "v1", "PersistentVolumeClaim", name, spec=writer.claims[name])
        for name in sorted(writer.claims)
        if "{{" not in name
    ]
    for document, _, remainder in noted:
        _annotate(document, remainder)
    text = json.dumps({"kind": "List", "items": [*maps, *volumes, *workloads]})
    stacks = read_manifests(read_documents(text.encode(), stack), Findings(), stack, earlier)
    again = {name: spec for one in stacks for name, spec in one.services.items()}
    for document, spec, remainder in noted:
        with suppress(KeyError, SpecError):  # the caller reads it once more, and says what is lost
            fields = find_fields(again[remainder["service"]], spec, files.first_names)
            _annotate(document, {**remainder, "fields": fields})
    # As JSON, in which nothing is there twice: YAML would write references.
    made: list[Document] = json.loads(json.dumps([*maps, *volumes, *workloads]))
    space = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": dns_label(stack)}}
    return made if stack == DEFAULT else [space, *made]


def _annotate(document: Document, remainder: Document) -> None:
    stack = remainder["stack"]
    says_more = given(remainder).keys() - {"stack", "service"}
    if says_more or stack != dns_label(stack) or _names_a_share(document):
        text = write_remainder(given(remainder))
        document["metadata"].setdefault("annotations", {})[ANNOTATION] = text


def _names_a_share(document: Document) -> bool:
    """Whether a workload has one with a name of its own, which counts only beside a remainder."""
    volumes = pod_of(document).get("spec", {}).get("volumes", ())
    shares = (one for one in volumes if "nfs" in one)
    return any(one["name"] != share_name(**one["nfs"]) for one in shares)


def _networks(stack: str, spec: Document, rows: Mapping[str, Document]) -> list[Document]:
    """The stack's networks that *spec* is on, but for the one that manifests have anyway."""
    found = []
    for target in (one["Target"] for one in spec["TaskTemplate"].get("Networks") or ()):
        row = rows.get(target, {})
        flags = {key: row.get(key) for key in ("Internal", "Attachable", "EnableIPv6")}
        said = given({**flags, "Options": own_options(row), "IPAM": row.get(ASKED)})
        said |= {} if row.get("EnableIPv4", True) else {"EnableIPv4": False}
        if row.get("Driver") in LAN_MODES:
            said |= {"Driver": row["Driver"], "Scope": "swarm"}
        labels = row.get("Labels") or {}
        is_usual = target == scoped(stack, DEFAULT) and not said and len(labels) == 1
        if labels.get(NAMESPACE) == stack and not is_usual:
            found.append({"Name": target, "Driver": "overlay", "Labels": labels, **said})
    return found
