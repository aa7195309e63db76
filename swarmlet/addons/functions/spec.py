"""Converts between OpenFaaS's functions and Docker's services, and reads their retry policy.

Pure. A function is a service with the label `com.openfaas.function`, so `service ls`, `ps`, `logs`
and `update` work with it. What a service has no field for is in further labels of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from swarmlet.addons.functions.scaling import Scaling
from swarmlet.docker.parsing import NANOSECONDS, parse_cpus
from swarmlet.docker.units import parse_size
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.routes import FUNCTION
from swarmlet.util.numerals import parse_duration
from swarmlet.util.records import dataclass

# When an asynchronous call is made again.
#
# The annotations of a function are OpenFaaS's:
#
#     com.openfaas.retry.attempts     tries in all (10)
#     com.openfaas.retry.codes        the statuses that are tried again (408,429,500,502,503,504)
#     com.openfaas.retry.min_wait     the first pause, which doubles each time (10s)
#     com.openfaas.retry.max_wait     the longest (120s)


PREFIX = "com.openfaas.retry."


@dataclass(frozen=True, slots=True)
class Retrying:
    attempts: int = 10
    codes: frozenset[int] = frozenset({408, 429, 500, 502, 503, 504})
    least: float = 10.0
    most: float = 120.0

    @classmethod
    def read(cls, annotations: Mapping[str, str]) -> Retrying:
        """Raises SpecError, which names the annotation."""
        default = cls()
        words = {
            key.removeprefix(PREFIX): value.strip()
            for key, value in annotations.items()
            if key.startswith(PREFIX)
        }
        name = ""
        try:
            name = "attempts"
            attempts = int(words.get(name, default.attempts))
            name = "codes"
            codes = default.codes
            if name in words:
                codes = frozenset(int(code) for code in words[name].split(","))
            name = "min_wait"
            least = _seconds(words, name, default.least)
            name = "max_wait"
            most = _seconds(words, name, default.most)
        except ValueError as exc:
            raise SpecError(f"annotations.{PREFIX}{name}", str(exc)) from None
        return cls(attempts, codes, least, most)

    def pause_after(self, status: int, tries: int) -> float | None:
        """Return the seconds until the next try; None if *status* stands."""
        if status not in self.codes or tries >= self.attempts:
            return None
        return min(self.most, self.least * 2.0 ** min(tries - 1, 30))


def _seconds(words: Mapping[str, str], name: str, default: float) -> float:
    return parse_duration(words[name]) / NANOSECONDS if name in words else default


#: The label of a secret that is meant for functions, and its value.
OWNER, OPENFAAS = "com.openfaas.owner", "openfaas"
#: Before the name of an annotation, which is a label here.
ANNOTATION = "com.openfaas.annotation."
#: The one namespace that there is, by the name that faas-cli shows.
NAMESPACE = "openfaas-fn"
#: The variable by which the watchdog in the image knows what to run for a call.
PROCESS = "fprocess"
#: Where functions read their secrets.
SECRETS = "/var/openfaas/secrets"
#: As OpenFaaS demands it: the name is a part of addresses.
NAME = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
#: For calls that a task has when it is to stop, at least.
DRAIN_SECONDS = 60
#: `128Mi` and `128M`, as Kubernetes and Docker write it.
_MEBI = re.compile(r"([0-9.])([KMGT])i?")


def read_function(
    document: Any, secrets: Mapping[str, str], networks: Mapping[str, str], seconds: float = 0.0
) -> dict[str, Any]:
    """Return the service spec of a deployment. *secrets* and *networks* have the ids by name.

    A call may take *seconds*. Raises SpecError, which names the field.
    """
    fields = Fields(document)
    name = fields.text("service")
    if not NAME.fullmatch(name):
        text = "is not a name: small letters, digits and dashes, at most 63"
        raise SpecError("service", f"{name[:70]!r} {text}")
    check_namespace(fields.text("namespace"))
    image = fields.text("image")
    if not image:
        raise SpecError("image", "is missing: the image to run")
    labels = dict(fields.text_map("labels"))
    annotations = fields.text_map("annotations")
    scaling = Scaling.read(labels)
    Retrying.read(annotations)
    env = dict(fields.text_map("envVars"))
    if process := fields.text("envProcess"):
        env[PROCESS] = process
    container: dict[str, Any] = {
        "Image": image,
        "Env": [f"{key}={value}" for key, value in env.items()],
        "Secrets": [_secret(secret, secrets) for secret in fields.texts("secrets")],
    }
    if fields.flag("readOnlyRootFilesystem"):
        container |= {"ReadOnly": True, "Mounts": [{"Type": "tmpfs", "Target": "/tmp"}]}
    template: dict[str, Any] = {
        "ContainerSpec": container,
        "Resources": {
            "Limits": _resources(fields.child("limits"), "limits"),
            "Reservations": _resources(fields.child("requests"), "requests"),
        },
        "Placement": {"Constraints": list(fields.texts("constraints"))},
    }
    if network := fields.text("network"):
        if network not in networks:
            raise SpecError("network", f"there is no network {network[:60]!r} in the swarm")
        template["Networks"] = [{"Target": networks[network]}]
    return {
        "Name": name,
        "Labels": {
            **labels,
            **{ANNOTATION + key: value for key, value in annotations.items()},
            FUNCTION: name,
        },
        "TaskTemplate": template,
        "Mode": {"Replicated": {"Replicas": scaling.least}},
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first"},
        "RollbackConfig": {"Parallelism": 1, "Order": "start-first"},
        "Swarmlet": {"DrainConnections": round(max(DRAIN_SECONDS, seconds) * NANOSECONDS)},
    }


def check_namespace(name: str) -> None:
    """Raises SpecError."""
    if name not in ("", NAMESPACE):
        raise SpecError("namespace", f"{name[:60]!r}: there is one, {NAMESPACE}; leave it out")


def _secret(name: str, known: Mapping[str, str]) -> dict[str, Any]:
    if name not in known:
        raise SpecError(
            "secrets",
            f"there is no secret {name[:60]!r} for functions; create it with `faas-cli secret"
            f" create`, or with `swarmlet secret create --label {OWNER}={OPENFAAS}`",
        )
    file = {"Name": f"{SECRETS}/{name}", "UID": "0", "GID": "0", "Mode": 0o444}
    return {"SecretID": known[name], "SecretName": name, "File": file}


def _resources(fields: Fields | None, path: str) -> dict[str, int]:
    if fields is None:
        return {}
    found = {}
    if memory := fields.text("memory"):
        try:
            found["MemoryBytes"] = parse_size(_MEBI.sub(r"\1\2", memory))
        except ValueError as exc:
            raise SpecError(f"{path}.memory", str(exc)) from None
    if cpu := fields.text("cpu"):
        try:  # Kubernetes' `500m` is a half
            nanos = parse_cpus(cpu.removesuffix("m"))
        except ValueError as exc:
            raise SpecError(f"{path}.cpu", str(exc)) from None
        found["NanoCPUs"] = nanos // 1000 if cpu.endswith("m") else nanos
    return found


def write_function(
    service: Mapping[str, Any], invocations: int, available: int | None = None
) -> dict[str, Any]:
    """Return a function as OpenFaaS shows it; *service* is Docker's record of it."""
    spec = service["Spec"]
    template = spec["TaskTemplate"]
    container = template["ContainerSpec"]
    env = dict(entry.partition("=")[::2] for entry in container.get("Env") or ())
    labels = spec.get("Labels") or {}
    if available is None:
        available = (service.get("ServiceStatus") or {}).get("RunningTasks", 0)
    resources = template.get("Resources") or {}
    return {
        "name": spec["Name"],
        "image": container["Image"].partition("@")[0],  # without the digest that it stood for
        "namespace": NAMESPACE,
        "envProcess": env.pop(PROCESS, ""),
        "envVars": env,
        "constraints": (template.get("Placement") or {}).get("Constraints") or [],
        "secrets": [secret["SecretName"] for secret in container.get("Secrets") or ()],
        "labels": {k: v for k, v in labels.items() if not k.startswith(ANNOTATION)},
        "annotations": annotations_of(labels),
        "limits": _write_resources(resources.get("Limits")),
        "requests": _write_resources(resources.get("Reservations")),
        "readOnlyRootFilesystem": bool(container.get("ReadOnly")),
        "invocationCount": invocations,
        "replicas": replicas_of(service),
        "availableReplicas": available,
        "createdAt": service["CreatedAt"],
    }


def secrets_for_functions(
    secrets: Iterable[Mapping[str, Any]], functions: Iterable[Mapping[str, Any]]
) -> dict[str, str]:
    """Return the ids by name of those *secrets* that have the label, or that a function has."""
    containers = (one["Spec"]["TaskTemplate"]["ContainerSpec"] for one in functions)
    used = {secret["SecretID"] for one in containers for secret in one.get("Secrets") or ()}
    return {
        secret["Spec"]["Name"]: secret["ID"]
        for secret in secrets
        if secret["ID"] in used or (secret["Spec"].get("Labels") or {}).get(OWNER) == OPENFAAS
    }


def annotations_of(labels: Mapping[str, str]) -> dict[str, str]:
    return {
        key.removeprefix(ANNOTATION): value
        for key, value in labels.items()
        if key.startswith(ANNOTATION)
    }


def replicas_of(service: Mapping[str, Any]) -> int:
    replicated = (service["Spec"].get("Mode") or {}).get("Replicated") or {}
    return int(replicated.get("Replicas", 1))


def _write_resources(found: Mapping[str, int] | None) -> dict[str, str] | None:
    if not found:
        return None
    written = {}
    if memory := found.get("MemoryBytes"):
        written["memory"] = str(memory)
    if cpus := found.get("NanoCPUs"):
        written["cpu"] = f"{cpus / NANOSECONDS:g}"
    return written or None
