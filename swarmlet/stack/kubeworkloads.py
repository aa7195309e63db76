"""A service as a workload of Kubernetes with its Services: the opposite of manifests.py. Pure.

What Kubernetes would refuse is left out; kubeexporting.py keeps it in an annotation.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarmlet.addons.ingress.routes import LABEL
from swarmlet.cli.parsing import NANOSECONDS
from swarmlet.fields.users import split_user
from swarmlet.model import CONTAINER_NAME, NAMESPACE, TEMPLATED
from swarmlet.model.podnames import DOMAIN
from swarmlet.model.secretenv import NO_FILE, placeholder
from swarmlet.model.specs import ACCESS, ALL, HOST_GATEWAY, IMAGE_USER, ORDINAL, RECREATE
from swarmlet.stack.companions import all_containers
from swarmlet.stack.exporting import GRACE, given
from swarmlet.stack.kubefiles import Files
from swarmlet.stack.kubenames import aliases_in_use, manifest, write_names_outside, write_services
from swarmlet.stack.naming import (
    IMAGE,
    LABEL_MAX,
    NO_IMAGE,
    PASSING,
    SELECTED,
    asked_image,
    distinct_labels,
    dns_label,
    free_name,
)
from swarmlet.stack.nodeaffinity import kubernetes_label, write_constraints
from swarmlet.stack.pods import PROPAGATION, PULLS, RESTARTS
from swarmlet.stack.podvariables import FIELDS, JOB_INDEX, JOB_VARIABLE, stateful_fields
from swarmlet.stack.probes import LIVENESS, PROBES, write_hooks, write_probe
from swarmlet.util.numerals import is_number

Document = dict[str, Any]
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
#: Kubernetes wants a size, which no volume has here.
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


class Writer:
    def __init__(self, stack: str, files: Files, services: Sequence[Document]) -> None:
        self._stack = stack
        self._files = files
        self.claims: set[str] = set()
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
        ours = NAMESPACE, IMAGE, LABEL, RECREATE
        labels = {k: v for k, v in spec["Labels"].items() if k not in ours}
        if mode.endswith("Job"):
            again = spec["TaskTemplate"]["RestartPolicy"]
            limit = 0 if again.get("Condition") == "none" else again.get("MaxAttempts", 6)
            body = {
                "completions": counts.get("TotalCompletions", 1),
                "parallelism": counts.get("MaxConcurrent", 1),
                "backoffLimit": limit,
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
                body |= _stateful(name, template["spec"], services)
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
        for companion, container in zip(own.get("Containers") or (), others, strict=True):
            taken.add(label := free_name(dns_label(companion["Name"]), taken))
            made = self._container(label, container, companion, companion, volumes)
            if not companion.get("Init"):
                containers.append(made)
                continue
            lives_on = companion.get("Restart", "any") == "any"
            if lives_on:
                before.append({**made, "restartPolicy": "Always"})
            else:
                never = ("lifecycle", LIVENESS, *PROBES.values())
                before.append({key: value for key, value in made.items() if key not in never})
        labels = {
            key: value
            for key, value in (first.get("Labels") or {}).items()
            if key not in (NAMESPACE, CONTAINER_NAME, TEMPLATED, IMAGE_USER, DOMAIN)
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
            "resources": given(
                {
                    "limits": _amounts(resources.get("Limits") or {}) | _devices(own),
                    "requests": _amounts(resources.get("Reservations") or {}),
                }
            ),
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
            self.claims.add(claim)
            kind = {"persistentVolumeClaim": {"claimName": claim}}
        short = source.removeprefix(PASSING).removeprefix(f"{self._stack}_")
        name = dns_label(short or mount["Target"])
        if not source:  # it is neither the volume of that name, nor another container's folder
            name = dns_label(f"own-{len(volumes)}-{name}")
        name = _add_volume(volumes, name, kind)
        written = {"name": name, "mountPath": mount["Target"], "readOnly": mount.get("ReadOnly")}
        ways = {theirs: ours for ours, theirs in PROPAGATION.items()}
        way = (mount.get("BindOptions") or {}).get("Propagation", "")
        written["mountPropagation"] = ways.get(way)
        return given({**written, "subPath": options.get("Subpath")})


def _name_max(spec: Document) -> int:
    return CRON_NAME_MAX if (spec.get("Swarmlet") or {}).get("Schedule") else LABEL_MAX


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


def _stateful(name: str, pod: Document, services: Sequence[Document]) -> Document:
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
    templates = [{"metadata": {"name": claim}, "spec": CLAIM} for claim in claims.values()]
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
