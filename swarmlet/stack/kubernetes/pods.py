"""Translates a Pod, with the environment of its containers, to the API's TaskTemplate. Pure."""

from __future__ import annotations

import math
import re
import zlib
from collections.abc import Mapping
from decimal import Decimal
from typing import Any
from urllib.parse import quote

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.model import ACCESS, ALL, CONTAINER_NAME, ORDINAL, TEMPLATED
from swarmlet.model.secretenv import NO_FILE, placeholder
from swarmlet.model.specs import IMAGE_USER, INITIAL_DELAY
from swarmlet.stack.document import LENGTH_MAX, TOO_LONG, Budget, Spot, Unreadable, path_text
from swarmlet.stack.kubernetes.configmaps import Known
from swarmlet.stack.kubernetes.placement import read_placement
from swarmlet.stack.kubernetes.probes import LIVENESS, PROBES, read_hooks, read_probe
from swarmlet.stack.kubernetes.quantities import quantity, read_bytes, read_nano_cpus
from swarmlet.stack.kubernetes.volumes import check_places, mount_path, volumes_of
from swarmlet.stack.labels import PASSING, labelled, scoped, share_name
from swarmlet.stack.sidecars import as_sidecar

# The variables of a container of Kubernetes, and what its pod is told of itself.


#: fieldRef: what a task can know of itself, as templates.
FIELDS = {
    "metadata.name": "{{.Task.Name}}",
    "metadata.uid": "{{.Task.ID}}",
    "spec.nodeName": "{{.Node.Hostname}}",
    "status.podIP": "{{.Task.Address}}",
    "status.hostIP": "{{.Node.Address}}",
    "status.podIPs": "{{.Task.Address}}",
    "status.hostIPs": "{{.Node.Address}}",
}
#: Labels that each pod of a StatefulSet gets.
NAME_LABEL, INDEX_LABEL = "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"
#: The number of a pod of a StatefulSet and of an indexed Job, and the variable with the latter.
POD_INDEX = f"metadata.labels['{INDEX_LABEL}']"
JOB_INDEX = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
JOB_VARIABLE = "JOB_COMPLETION_INDEX"


def stateful_fields(name: str) -> dict[str, str]:
    """What the pods of the StatefulSet *name* know of themselves. Their peers go by that name."""
    named = "metadata.name", f"metadata.labels['{NAME_LABEL}']"
    return {**dict.fromkeys(named, f"{name}-{ORDINAL}"), POD_INDEX: ORDINAL}


def read_field(path: Spot, marks: Mapping[str, str]) -> str:
    """The value at a fieldRef's *path*. A label or annotation that the pod lacks is empty."""
    is_mark = path.text().startswith(("metadata.labels['", "metadata.annotations['"))
    if path.text() not in marks and not is_mark:
        path.refuse(f"{path.text()!r} is not known to a task; there are {', '.join(marks)}")
    return marks.get(path.text(), "")


def environment(
    namespace: str, one: Spot, pod: Spot, known: Known, marks: Mapping[str, str]
) -> tuple[dict[str, str], list[dict[str, Any]]]:
    """Return the container's variables, and references to the secrets whose values they take."""
    found = {JOB_VARIABLE: marks[JOB_INDEX]} if JOB_INDEX in marks else {}
    secrets: dict[str, str] = {}  # the name in the swarm, by target

    def values(kind: str, reference: Spot, only: str | None = None) -> dict[str, str]:
        """Of the ConfigMap or Secret at *reference*: all its keys, or *only* one."""
        name = reference.at("name").text()
        if kind == "ConfigMap":
            data = known.find(kind, namespace, reference, name)
            keys = list(data)
        else:
            data = known.data[kind].get((namespace, name), {})
            files = known.files(kind, namespace, reference, name)
            keys = sorted(files)  # the same order whether it is in the files or in the swarm
        is_optional = reference.at("optional").flag()
        if only not in (None, *keys) and known.has(kind, namespace, name) and not is_optional:
            reference.at("key").refuse(f"{only!r} is not in it; there are {keys}")
        texts = {}
        for key in (key for key in keys if only in (None, key)):
            if not _is_text(data.get(key, b"")):
                # With envFrom, Kubernetes passes over the binaryData of a ConfigMap.
                if only is not None or kind == "Secret":
                    reference.refuse(f"{key!r} is not text, as variables are; mount it as a file")
            elif kind == "ConfigMap":
                texts[key] = literal(data[key].decode())
            elif not data.get(key, files[key] not in known.earlier.empty):
                texts[key] = ""  # the swarm keeps no empty secret
            else:
                target = f"{NO_FILE}{quote(name)}/{quote(key)}"
                secrets[target], texts[key] = files[key], placeholder(target)
        known.budget.spend(reference.place, len(texts), sum(map(len, texts.values())))
        return texts

    for source in one.at("envFrom").each():
        prefix = source.at("prefix").text()
        for key, kind in (("configMapRef", "ConfigMap"), ("secretRef", "Secret")):
            if reference := source.at(key):
                found |= {f"{prefix}{k}": text for k, text in values(kind, reference).items()}
    for variable in one.at("env").each():
        name, source = variable.at("name").text(), variable.at("valueFrom")
        if not source:
            found[name] = expand(
                literal(variable.at("value").text()), found, variable, known.budget
            )
            continue
        for key, kind in (("configMapKeyRef", "ConfigMap"), ("secretKeyRef", "Secret")):
            if reference := source.at(key):
                for text in values(kind, reference, reference.at("key").text()).values():
                    found[name] = text
        if path := source.at("fieldRef", "fieldPath"):
            found[name] = read_field(path, marks)
        if amount := source.at("resourceFieldRef"):
            found[name] = read_amount(amount, one, pod)
            if not found[name]:
                del found[name]
    references = [
        {"File": {"Name": target, "UID": "0", "GID": "0", "Mode": 0o444}, "SecretName": full}
        for target, full in sorted(secrets.items())
        if any(placeholder(target) in value for value in found.values())
    ]
    return found, references


def read_amount(spot: Spot, one: Spot, pod: Spot) -> str:
    """A limit or request of the container, rounded up to units of the divisor; "" for no limit."""
    if name := spot.at("containerName").text():
        containers = (*pod.at("containers").each(), *pod.at("initContainers").each())
        one = next((other for other in containers if other.at("name").text() == name), one)
    kind, _, resource = spot.at("resource").text().partition(".")
    given = one.at("resources", kind, resource) or one.at("resources", "limits", resource)
    divisor = spot.at("divisor").read(quantity, Decimal(1)) or Decimal(1)
    if not given and kind == "limits":
        # Kubernetes says what the node has. Programs find that out themselves: GOMAXPROCS is one.
        spot.remark(f"the container has no {kind}.{resource}, so this is left out")
        return ""
    return str(math.ceil(given.read(quantity, Decimal(0)) / divisor))


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return b"\0" not in data


def literal(text: str) -> str:
    """What is a template to the swarm, and text to Kubernetes."""
    return text.replace("{{", '{{"{{"}}')


def expand(text: str, env: Mapping[str, str], spot: Spot, budget: Budget) -> str:
    """$(NAME) of what is known; $$ is a dollar. Raises Unreadable if the result is too long."""
    length = len(text)

    def value(match: re.Match[str]) -> str:
        nonlocal length
        found = "$" if match[0] == "$$" else env.get(match[1], match[0])
        length += len(found) - len(match[0])
        if length > LENGTH_MAX:
            raise Unreadable(spot.place, TOO_LONG, path_text(spot.path))
        return found

    made = re.sub(r"\$\$|\$\(([-._a-zA-Z0-9]+)\)", value, text)
    budget.spend(spot.place, 0, max(length - len(text), 0))
    return made


Document = dict[str, Any]
RESTARTS = {"Always": "any", "OnFailure": "on-failure", "Never": "none"}
PULLS = {"Always": "always", "IfNotPresent": "missing", "Never": "never"}
FILE_MODE = 0o644
#: Types of a hostPath that are devices, and where a pod finds the account that it has not got here.
NODES = ("CharDevice", "BlockDevice")
TOKENS = "/var/run/secrets/kubernetes.io/serviceaccount"
PROPAGATION = {"HostToContainer": "rslave", "Bidirectional": "rshared"}


def write_task(
    namespace: str, spot: Spot, known: Known, fields: Mapping[str, str]
) -> tuple[Document, Document]:
    """The TaskTemplate of the pod template at *spot*, and what goes into Spec.Swarmlet.

    The first container is the task's own, and the others are its sidecars. *fields* are what
    its kind of workload tells a pod of itself.
    """
    pod = spot.at("spec")
    containers = list(pod.at("containers").each())
    if not containers:
        pod.at("containers").refuse("is missing; write what to run")
        return {"ContainerSpec": {"Image": ""}}, {}
    check_places(namespace, pod, known)
    meta = spot.at("metadata")
    labels = meta.at("labels").pairs()
    marks = {
        f"metadata.{kind}['{key}']": literal(value)
        for kind in ("labels", "annotations")
        for key, value in meta.at(kind).pairs().items()
    }
    marks |= {"metadata.namespace": namespace, **FIELDS, **fields}
    marks["spec.serviceAccountName"] = pod.at("serviceAccountName").text("default")
    policy = pod.at("restartPolicy").text("Always")
    condition = RESTARTS.get(policy, "any")
    parts: list[tuple[Document, Document]] = []
    first = list(pod.at("initContainers").each())
    for one in (*containers, *first):
        container = _container(namespace, one, pod, known, marks)
        container["Labels"] |= {**meta.at("annotations").pairs(), **labels}
        resources = _resources(one.at("resources"))
        written = {key: v for key, v in container.items() if v not in ("", [], {}, None)}
        pull = one.at("imagePullPolicy").text()
        usual = "Always" if container["Image"].endswith(":latest") else "IfNotPresent"
        is_said = pull in PULLS and pull != usual  # the usual one means what no policy does
        own: Document = {"PullPolicy": PULLS[pull]} if is_said else {}
        own |= read_hooks(one)
        own |= {
            key: check for key, word in PROBES.items() if (check := _probe(one, word, known.budget))
        }
        own |= _devices(one, pod) | _apparmor(one, pod)
        own |= {"Privileged": True} if one.at("securityContext", "privileged").flag() else {}
        own |= {key: "host" for key in ("Pid", "Ipc") if pod.at(f"host{key.upper()}").flag()}
        own |= {} if pod.at("hostUsers").flag(True) else {"Userns": "private"}
        own_policy = one.at("restartPolicy")
        if own_policy.text() not in (("", "Always", "OnFailure") if one in first else ("", policy)):
            own_policy.refuse("is not supported: the pod's restartPolicy would apply; remove it")
        if one in first:
            lives_on = own_policy.text() == "Always"
            own |= {"Init": True, **({} if lives_on else {"Restart": "on-failure"})}
        elif one is not containers[0] and condition != "any":
            own["Restart"] = condition
        parts.append(({"ContainerSpec": written, "Resources": resources}, own))
    (task, own), *others = parts
    placement = read_placement(namespace, pod, labels, volumes_of(namespace, pod, known))
    task |= {"RestartPolicy": {"Condition": condition}, "Placement": placement}
    if pod.at("hostNetwork").flag():
        task["Networks"] = [{"Target": "host"}]
    if others:
        names = [one.at("name").text() for one in (*containers[1:], *first)]
        found = [as_sidecar(name, *part) for name, part in zip(names, others, strict=True)]
        # In the order in which they are started.
        own["Containers"] = [*found[len(containers) - 1 :], *found[: len(containers) - 1]]
    if others:
        labels = task["ContainerSpec"].setdefault("Labels", {})
        labels[CONTAINER_NAME] = containers[0].at("name").text()
    if len(containers) > 1:
        shares = pod.at("shareProcessNamespace").flag()
        kinds = ["ipc", *(["pid"] if shares else [])]
        own["Shares"] = [kind for kind in kinds if kind.capitalize() not in own]  # not the host's
    return task, own


def _probe(one: Spot, key: str, budget: Budget) -> Document | None:
    """Its command may name the variables whose values stand in the container's `env`."""
    check = read_probe(one, key)
    if check and check["Test"][0] == "CMD":
        written = (v for v in one.at("env").each() if not v.at("valueFrom"))
        env = {v.at("name").text(): v.at("value").text() for v in written}
        check["Test"] = [expand(word, env, one, budget) for word in check["Test"]]
    return check


def _container(
    namespace: str, one: Spot, pod: Spot, known: Known, marks: Mapping[str, str]
) -> Document:
    """*marks* are what the pod knows of itself, by the paths of fieldRef."""
    one.at("name").text()
    image = one.at("image").text()
    if not image:
        one.refuse("has no image")
    env, secrets = environment(namespace, one, pod, known, marks)

    command, args = one.at("command").texts(), one.at("args").texts()
    plain = {name: value for name, value in env.items() if "{{" not in value}
    # What a task alone knows of itself, as its address, is a template.
    is_templated = any(
        expand(t, plain, one, known.budget) != expand(t, env, one, known.budget)
        for t in (*command, *args)
    )

    def expanded(texts: list[str]) -> list[str]:
        return [
            expand(literal(text) if is_templated else text, env, one, known.budget)
            for text in texts
        ]

    own, shared = one.at("securityContext"), pod.at("securityContext")
    user = _user(own, shared, known.as_it_runs(one).get("User", ""))
    liveness = _probe(one, LIVENESS, known.budget) or {"Test": ["NONE"]}  # never that of the image
    notes = {
        TEMPLATED: is_templated,
        IMAGE_USER: user.startswith(":"),
        INITIAL_DELAY: liveness.get("StartPeriod"),
    }
    for context in (own, shared):
        if context.at("runAsNonRoot").flag() and user.partition(":")[0] in ("", "0"):
            context.at("runAsNonRoot").remark("is not checked; write runAsUser")
    hosts = [
        f"{alias.at('ip').text()} {name}"
        for alias in pod.at("hostAliases").each()
        for name in alias.at("hostnames").texts()
    ]
    escalates = own.at("allowPrivilegeEscalation").flag(True)
    written: Document = {
        "Image": image if re.search(r"[:@][^/]*\Z", image) else f"{image}:latest",
        "Command": expanded(command),
        "Args": expanded(args),
        "Labels": {label: "" for label, holds in notes.items() if holds},
        "Dir": one.at("workingDir").text(),
        "Env": [f"{name}={value}" for name, value in env.items()],
        "Hostname": pod.at("hostnameOverride").text(pod.at("hostname").text()),
        "TTY": one.at("tty").flag() or None,
        "OpenStdin": one.at("stdin").flag() or None,
        "ReadOnly": own.at("readOnlyRootFilesystem").flag() or None,
        "User": user,
        "Groups": shared.at("supplementalGroups").texts() + shared.at("fsGroup").texts(),
        "Hosts": hosts,
        "Sysctls": {s.at("name").text(): s.at("value").text() for s in shared.at("sysctls").each()},
        **_added_and_dropped(own.at("capabilities")),
        "Privileges": {"NoNewPrivileges": not escalates, **_seccomp(own, shared)},
        "Healthcheck": liveness,
        "StopSignal": one.at("lifecycle", "stopSignal").text(),
        "StopGracePeriod": pod.at("terminationGracePeriodSeconds").number(30) * NANOSECONDS,
        **_files(namespace, one, pod, known, marks),
    }
    written["Secrets"] += secrets
    dns = pod.at("dnsConfig")
    if dns:
        options = [
            ":".join(filter(None, (o.at("name").text(), o.at("value").text())))
            for o in dns.at("options").each()
        ]
        servers, search = dns.at("nameservers").texts(), dns.at("searches").texts()
        written["DNSConfig"] = {"Nameservers": servers, "Search": search, "Options": options}
    return written


def _user(own: Spot, shared: Spot, before: str) -> str:
    """*before* is the user of the container that runs."""
    user, group = (own.at(key) or shared.at(key) for key in ("runAsUser", "runAsGroup"))
    if group and not user and before.startswith("0:"):  # as 0.1.0 and 0.2.0 read a group alone
        group.remark(
            "the service keeps running as root, who may own its files; for the user of the image "
            "write runAsUser, or remove the service first"
        )
        return f"0:{group.text()}"
    return f"{user.text()}:{group.text()}" if group else user.text()


def _seccomp(own: Spot, shared: Spot) -> Document:
    """RuntimeDefault is what every task has."""
    first, second = own.at("seccompProfile"), shared.at("seccompProfile")
    profile = first if first.at("type") else second
    match profile.at("type").text():
        case "Unconfined":
            return {"Seccomp": {"Mode": "unconfined"}}
        case "Localhost":
            profile.refuse("profiles of a node are not read; write RuntimeDefault")
    return {}


def _apparmor(one: Spot, pod: Spot) -> Document:
    first, second = (spot.at("securityContext", "appArmorProfile") for spot in (one, pod))
    profile = first or second
    names = {"Unconfined": "unconfined", "Localhost": profile.at("localhostProfile").text()}
    name = names.get(profile.at("type").text())
    return {"AppArmor": name} if name else {}


def _added_and_dropped(spot: Spot) -> Document:
    """What is in both lists, a service would have and a pod has not."""
    added, dropped = _capabilities(spot.at("add")), _capabilities(spot.at("drop"))
    return {"CapabilityAdd": [n for n in added if n not in dropped], "CapabilityDrop": dropped}


def _capabilities(spot: Spot) -> list[str]:
    return sorted(
        name if name == "ALL" or name[:4] == "CAP_" else f"CAP_{name}"
        for name in (text.upper() for text in spot.texts())
    )


def _devices(one: Spot, pod: Spot) -> Document:
    """`nvidia.com/gpu: 1`, a device that no other task has; and nodes of /dev that are mounted."""
    spot = one.at("resources")
    nodes = {v.at("name").text(): v for v in pod.at("volumes").each() if _is_node(v)}
    mounted = [
        _device(nodes[name].at("hostPath"), mount)
        for mount in one.at("volumeMounts").each()
        if (name := mount.at("name").text()) in nodes
    ]
    kinds = [key for key in spot.at("limits").pairs() if "/" in key]
    counts = {kind: spot.at("limits", kind).number() for kind in kinds}
    found = [*mounted, *(f"{kind}:{count}" for kind, count in counts.items() if count)]
    for kind in kinds:
        spot.at("requests", kind)  # the same, or Kubernetes would refuse it
    return {"Devices": found} if found else {}


def _device(node: Spot, mount: Spot) -> str:
    # With Kubernetes readOnly does not keep a pod from writing to a modem, and pods rely on that.
    is_read = mount.at("readOnly").flag() and node.at("type").text() == "BlockDevice"
    return f"{node.at('path').text()}:{mount.at('mountPath').text()}:{'r' if is_read else 'rwm'}"


def _resources(spot: Spot) -> Document:
    """As in Kubernetes, a resource that has a limit and no request requests its limit."""
    found: dict[str, Document] = {}
    for name, field, read in (
        ("cpu", "NanoCPUs", read_nano_cpus),
        ("memory", "MemoryBytes", read_bytes),
    ):
        limit, request = spot.at("limits", name), spot.at("requests", name)
        for key, given in (("Limits", limit), ("Reservations", request or limit)):
            if amount := read(given):
                found.setdefault(key, {})[field] = amount
    return found


def _files(
    namespace: str, one: Spot, pod: Spot, known: Known, marks: Mapping[str, str]
) -> Document:
    """Mounts, and files that are secrets and configs."""
    written: dict[str, list[Any]] = {"Mounts": [], "Secrets": [], "Configs": []}
    volumes = {volume.at("name").text(): volume for volume in pod.at("volumes").each()}
    for mount in one.at("volumeMounts").each():
        name = mount.at("name").text()
        if mount.at("mountPath").text().startswith(TOKENS) or _is_node(volumes.get(name)):
            mount.at("readOnly")
            continue
        if name not in volumes:
            there = ", ".join(volumes) or "none"
            mount.refuse(f"there is no volume {name!r} in the pod; there are {there}")
            continue
        volume = volumes[name]
        sources = [volume, *volume.at("projected", "sources").each()]
        mode = volume.at("projected", "defaultMode").number(FILE_MODE)
        found = [_payload_files(namespace, pod, mount, one, known, marks, mode) for one in sources]
        if None not in found:
            mount.at("readOnly")  # as these are anyway
        files = [file for some in found if some is not None for file in some]
        is_file = any(reference["File"]["Name"] == mount_path(mount) for _, reference in files)
        if any(some is not None for some in found) and not is_file:
            # It hides what the image has in that directory, such as a server's default site.
            written["Mounts"].append(_in_memory(mount))
        for kind, reference in files:
            if group := pod.at("securityContext", "fsGroup").text():  # which may read them all
                reference["File"] |= {"GID": group, "Mode": reference["File"]["Mode"] | 0o440}
            written[f"{kind}s"].append(reference)
        if all(some is None for some in found):
            claim = volume.at("persistentVolumeClaim", "claimName").text()
            known_as = known.volumes.get((namespace, claim)) or volume
            made = _mount(
                namespace, mount, known_as, pod, claim or (name if known.is_exported else "")
            )
            if options := known.replicated.get((namespace, claim)):
                labels = made["VolumeOptions"]["Labels"]
                made["VolumeOptions"] |= _driven(namespace, dict(options), labels)
            spots = (mount, volume.at("persistentVolumeClaim"), known_as.at("nfs"))
            flags = [spot.at("readOnly").flag() for spot in spots]
            written["Mounts"].append(made | ({"ReadOnly": True} if any(flags) else {}))
    return written


def _is_node(volume: Spot | None) -> bool:
    """Whether *volume* is a device of the node, which a mount alone would not let it use."""
    return volume is not None and volume.at("hostPath", "type").text() in NODES


def _about(
    namespace: str,
    pod: Spot,
    mount: Spot,
    source: Spot,
    known: Known,
    marks: Mapping[str, str],
    usual: int,
) -> list[tuple[str, Document]]:
    """The files of a downwardAPI: what a pod is told of itself."""
    files = []
    mode = source.at("defaultMode").number(usual)
    for item in source.at("items").each():
        path = item.at("fieldRef", "fieldPath")
        beginning = f"{path.text()}['"
        lines = [
            f'{key.removeprefix(beginning)[:-2]}="{value}"'
            for key, value in marks.items()
            if key.startswith(beginning)
        ]
        if amount := item.at("resourceFieldRef"):
            text = read_amount(amount, pod, pod)
        elif path.text() in ("metadata.labels", "metadata.annotations"):
            text = "\n".join(lines)
        else:
            text = read_field(path, marks)
        if file := _file(mount, item.at("path").text(), item.at("mode").number(mode)):
            name = known.keep_template(namespace, text)
            files.append(("Config", {"File": file, "ConfigName": name}))
    return files


def _file(mount: Spot, path: str, mode: int) -> Document | None:
    """Where the file at *path* in a volume is in the container; None if it is not mounted."""
    folder, part = mount_path(mount).rstrip("/"), mount.at("subPath").text().strip("/")
    if part and not f"{path}/".startswith(f"{part}/"):
        return None
    target = f"{folder}{path.removeprefix(part)}" if part else f"{folder}/{path}"
    return {"Name": target, "UID": "0", "GID": "0", "Mode": mode}


def _payload_files(
    namespace: str,
    pod: Spot,
    mount: Spot,
    source: Spot,
    known: Known,
    marks: Mapping[str, str],
    usual: int,
) -> list[tuple[str, Document]] | None:
    """The files of a ConfigMap, a Secret or a downwardAPI; None if *source* is something else.

    *usual* is their mode where it names none.
    """
    if (about := source.at("downwardAPI")).is_given:
        return _about(namespace, pod, mount, about, known, marks, usual)
    for key, kind, name_key in (
        ("configMap", "Config", "name"),
        ("secret", "Secret", "secretName"),
    ):
        volume = source.at(key)
        if not volume.is_given:
            continue
        name = volume.at(name_key).text() or volume.at("name").text()
        names = known.files(key[0].upper() + key[1:], namespace, volume, name)
        items = {i.at("key").text(): i.at("path").text() for i in volume.at("items").each()}
        mode = volume.at("defaultMode").number(usual)
        modes = {i.at("key").text(): i.at("mode").number(mode) for i in volume.at("items").each()}
        is_optional = volume.at("optional").flag()
        for wanted in (item.at("key") for item in volume.at("items").each()):
            if wanted.text() not in names and not is_optional:
                text = f"is not in it, so there is no such file; there are {list(names)}"
                wanted.remark(f"{wanted.text()!r} {text}")
        files = []
        for file, path in (items or {one: one for one in names}).items():
            if (reference := _file(mount, path, modes.get(file, mode))) and file in names:
                files.append((kind, {"File": reference, f"{kind}Name": names[file]}))
        return files
    return None


def _is_shared(pod: Spot, volume: str) -> bool:
    """Whether it is mounted at several places of the pod."""
    containers = [*pod.at("containers").each(), *pod.at("initContainers").each()]
    users = [[m.at("name").text() for m in one.at("volumeMounts").each()] for one in containers]
    return sum(volume in names for names in users) > 1


def _driven(namespace: str, options: Document, labels: Mapping[str, str]) -> Document:
    """VolumeOptions of one that is made with *options*, and so belongs to the stack."""
    driver = {"Name": "local", "Options": options}
    return {"Labels": labelled(namespace, labels), "DriverConfig": driver}


def _in_memory(mount: Spot, size: int = 0) -> Document:
    """Programs unpack libraries into such a /tmp, and load them."""
    options = {"Options": [["exec"]], **({"SizeBytes": size} if size else {})}
    return {"Type": "tmpfs", "Target": mount_path(mount), "TmpfsOptions": options}


def _may_be_made(path: Spot, mount: Spot) -> bool:
    """Whether a node makes the directory of a hostPath, or its subPath, if that is missing.

    Without a type Kubernetes makes any. Here only that of a PersistentVolume is made, whose tasks
    are pinned: others would move to another node at an update, and go on without their data.
    """
    if kind := path.at("type").text():
        return kind == "DirectoryOrCreate"
    is_persistent = path.path[1:] == ("spec", "hostPath")
    return is_persistent and not mount.at("readOnly").flag()


def _is_empty(volume: Spot) -> bool:
    """Whether it begins empty for each pod, as one that names no source does."""
    fields = volume.value if isinstance(volume.value, Mapping) else {}
    sources = {key for key, value in fields.items() if value is not None} - {"name"}
    return sources <= {"emptyDir", "ephemeral"}


def _mount(namespace: str, mount: Spot, volume: Spot, pod: Spot, name: str) -> Document:
    """*volume* is one of the pod, or a PersistentVolume. *name* is for a share that has one."""
    written: Document = {"Type": "volume", "Target": mount_path(mount)}
    part = mount.at("subPath").text()
    if (claim := volume.at("persistentVolumeClaim")).is_given:
        written["Source"] = scoped(namespace, claim.at("claimName").text())
        group = pod.at("securityContext", "fsGroup").text()
        wanted = {"Subpath": part, "Labels": {ACCESS: group or ALL}}
        written["VolumeOptions"] = {key: value for key, value in wanted.items() if value}
    elif (path := volume.at("hostPath")).is_given or (path := volume.at("local")).is_given:
        source = path.at("path").text().rstrip("/") or "/"
        written |= {"Type": "bind", "Source": f"{source}/{part}" if part else source}
        options: Document = {}
        if _may_be_made(path, mount):
            options["CreateMountpoint"] = True
        if (way := mount.at("mountPropagation").text()) in PROPAGATION:
            options["Propagation"] = PROPAGATION[way]
        written |= {"BindOptions": options} if options else {}
    elif _is_empty(volume):
        volume.at("ephemeral")
        empty = volume.at("emptyDir")
        in_memory = empty.at("medium").text() == "Memory"
        size = read_bytes(empty.at("sizeLimit")) if in_memory else 0
        if _is_shared(pod, volume.at("name").text()) or not in_memory:
            # With the id of the task in front it is the task's alone, and goes with it.
            written["Source"] = PASSING + volume.at("name").text()
            written["VolumeOptions"] = {"NoCopy": True, "Labels": {ACCESS: ALL}}
            written["VolumeOptions"] |= {"Subpath": part} if part else {}
            if in_memory:
                options = {"type": "tmpfs", "device": "tmpfs", "o": f"size={size}" if size else ""}
                options = {key: value for key, value in options.items() if value}
                written["VolumeOptions"] |= _driven(namespace, options, {ACCESS: ALL})
        elif in_memory:
            written = _in_memory(mount, size)
    elif (share := volume.at("nfs")).is_given:
        flags = volume.at("mountOptions").texts()
        options = {
            "type": "nfs",
            "o": ",".join([f"addr={share.at('server').text()}", *flags]),
            "device": f":{share.at('path').text()}",
        }
        usual = share_name(share.at("server").text(), share.at("path").text())
        # The options of a volume cannot change, so other options need another volume.
        suffix = f"-{zlib.crc32(options['o'].encode()):08x}" if flags else ""
        written["Source"] = scoped(namespace, (name or usual) + suffix)
        written["VolumeOptions"] = _driven(namespace, options, {})
        written["VolumeOptions"] |= {"Subpath": part, "NoCopy": True} if part else {}
    else:
        volume.refuse(
            "this kind is not supported; there are configMap, secret, persistentVolumeClaim, "
            "emptyDir, hostPath, nfs and projected"
        )
    return written
