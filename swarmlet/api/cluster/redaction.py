"""Redacts the values that tend to be secrets.

Pure. A worker is shown records from which they were taken (mask_service() and the like). For
viewers, operators and the history, redact() takes them out of any JSON document of the API. That
also covers commands, because Compose files put the values of variables there.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Mapping
from typing import Any, Final

from swarmlet.model import (
    Cluster,
    ContainerTemplate,
    Hook,
    LogDriver,
    Service,
    ServiceSpec,
    TaskTemplate,
)
from swarmlet.runtime.linux import program_name

MASK = "********"
#: Fields that hold the words of a command.
_COMMANDS: Final = ("Args", "Cmd", "Command", "Entrypoint", "OnBuild")
#: An object without any of these fields has nothing to redact.
_SUSPECTS: Final = frozenset({*_COMMANDS, "Config", "Data", "Env", "Options", "Output", "Test"})
#: Options of volume and log drivers whose values are no secret.
_PLAIN_OPTIONS: Final = frozenset({"type", "size", "copies", "failover", "max-size", "max-file"})
#: In the text of a JSON string: the user and password of a URL, and what follows `password=`.
_URL_USER: Final = re.compile(r'://(?:[^/"\\\s]|\\.){1,2048}@')
_AFTER_NAME: Final = "|".join(f"(?<={name}=)" for name in ("password", "passwd", "secret", "token"))
_PARAMETER: Final = re.compile(rf'=(?i:{_AFTER_NAME})(?:[^&,"\\\s]|\\.)+')  # `=` is found fast


def mask_service(service: Service) -> Service:
    previous = service.previous_spec
    return dataclasses.replace(
        service,
        spec=mask_spec(service.spec),
        previous_spec=mask_spec(previous) if previous is not None else None,
    )


def mask_spec(spec: ServiceSpec) -> ServiceSpec:
    return dataclasses.replace(spec, task=mask_template(spec.task))


def mask_template(task: TaskTemplate) -> TaskTemplate:
    driver = _mask_driver(task.log_driver)
    return dataclasses.replace(task.changed_containers(_mask_container), log_driver=driver)


def mask_cluster(cluster: Cluster) -> Cluster:
    spec = dataclasses.replace(cluster.spec, log_driver=_mask_driver(cluster.spec.log_driver))
    return dataclasses.replace(cluster, spec=spec)


def _mask_driver(driver: LogDriver | None) -> LogDriver | None:
    # splunk-token, awslogs-credentials: options of log drivers hold keys.
    return driver and dataclasses.replace(driver, options=_mask_values(driver.options))


def _mask_container(container: ContainerTemplate) -> ContainerTemplate:
    mounts = tuple(
        # o=username=…,password=… of a CIFS volume.
        dataclasses.replace(mount, driver_options=_mask_values(mount.driver_options))
        for mount in container.mounts
    )
    env = tuple(_mask_variable(entry) for entry in container.env)
    return dataclasses.replace(
        container,
        env=env,
        mounts=mounts,
        post_start=tuple(map(_mask_hook, container.post_start)),
        pre_stop=tuple(map(_mask_hook, container.pre_stop)),
    )


def _mask_hook(hook: Hook) -> Hook:
    return dataclasses.replace(hook, env=tuple(map(_mask_variable, hook.env)))


def _mask_variable(entry: str) -> str:
    name, separator, _ = entry.partition("=")
    return f"{name}={MASK}" if separator else entry


def _mask_values(values: Mapping[str, str]) -> dict[str, str]:
    return dict.fromkeys(values, MASK)


def redact(document: Any) -> Any:
    """A copy of *document* without secrets. Values that JSON does not have become null."""
    return json.loads(redact_json(json.dumps(document, default=lambda _: None).encode()))


def redact_json(text: bytes) -> bytes:
    if not text.strip():
        return text
    document = json.loads(text, object_hook=_redact_object)
    redacted = _URL_USER.sub(f"://{MASK}@", json.dumps(document, separators=(",", ":")))
    return _PARAMETER.sub(f"={MASK}", redacted).encode() + b"\n"


def redact_event(line: bytes) -> bytes:
    """*line* is one event, which may have a record separator before it (RFC 7464)."""
    text = line.lstrip(b"\x1e")
    event = json.loads(text)
    for name in event.keys() & {"Action", "status"}:
        if event[name].startswith("exec_"):  # the command follows
            event[name] = event[name].partition(":")[0]
    return line.removesuffix(text) + redact_json(json.dumps(event).encode())


def _redact_object(members: dict[str, Any]) -> dict[str, Any]:
    """Labels are objects with any names, so the type of a value is checked along with its name."""
    if _SUSPECTS.isdisjoint(members):
        return members
    if isinstance(env := members.get("Env"), list):
        members["Env"] = [_mask_variable(entry) for entry in env]
    for name in _COMMANDS:
        if isinstance(words := members.get(name), list):
            members[name] = [MASK] * len(words)
    if isinstance(test := members.get("Test"), list):  # of a health check; its kind comes first
        members["Test"] = test[:1] + [MASK] * len(test[1:])
    if "Output" in members and isinstance(members.get("ExitCode"), int):  # of a health check
        members["Output"] = MASK
    if isinstance(members.get("Args"), list) and isinstance(members.get("Path"), str):
        members["Path"] = program_name(members["Path"])
    if "ImageID" in members and "Command" in members:  # a row of the list of containers
        members["Command"] = MASK
    if "Data" in members and isinstance(members.get("Labels"), dict):  # the spec of a config
        del members["Data"]
    # A container's log options are LogConfig.Config. Those of a network hold no credentials.
    name = "Config" if "Type" in members else "Options"
    if isinstance(options := members.get(name), dict) and "IPAM" not in members:
        members[name] = {key: v if key in _PLAIN_OPTIONS else MASK for key, v in options.items()}
    return members
