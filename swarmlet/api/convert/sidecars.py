"""A task's sidecars and init containers, in Spec.Swarmlet, because Docker has no field for them.
Pure.

"Containers": [{"Name": "proxy", "ContainerSpec": {...}, "Limits": {...}, "Reservations": {...},
                "Init": true, "Restart": "any" | "on-failure" | "none", "PullPolicy": "...",
                what read_more() reads, and the options that options.py has in Spec.Swarmlet}],
"Shares": ["ipc", "pid"]
"""

from __future__ import annotations

import dataclasses
from typing import Any

from swarmlet.api.convert.containerspec import (
    read_container,
    read_healthcheck,
    read_pull_policy,
    write_container,
    write_healthcheck,
    write_profile,
)
from swarmlet.api.convert.limits import read_task_limit, write_task_limit
from swarmlet.api.convert.options import read_options, write_options
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields, without_empty
from swarmlet.model import (
    ContainerTemplate,
    Healthcheck,
    Hook,
    RestartCondition,
    Sidecar,
    TaskTemplate,
)

#: Checks beside that of the health, which are written as that is.
CHECKS = {"start_check": "StartCheck", "ready_check": "ReadyCheck"}
#: Fields that read_more() reads.
MORE = ("landlock", "devices", "privileged", "pid", "ipc", "post_start", "pre_stop", *CHECKS)


def read_sidecars(fields: Fields) -> dict[str, Any]:
    """Return the fields of a TaskTemplate."""
    return {
        "sidecars": tuple(_read_sidecar(one) for one in fields.children("Containers")),
        "shares": fields.texts("Shares"),
    }


def write_sidecars(task: TaskTemplate) -> dict[str, Any]:
    return {
        "Containers": [_write_sidecar(one) for one in task.sidecars],
        "Shares": list(task.shares),
    }


def read_more(fields: Fields) -> dict[str, Any]:
    """Return further fields of a ContainerTemplate that Docker has no word for."""
    return {
        "landlock": fields.texts("Landlock"),
        "devices": fields.texts("Devices"),
        "privileged": fields.flag("Privileged"),
        "pid": fields.text("Pid"),
        "ipc": fields.text("Ipc"),
        "post_start": tuple(_read_hook(hook) for hook in fields.children("PostStart")),
        "pre_stop": tuple(_read_hook(hook) for hook in fields.children("PreStop")),
        **{name: _read_check(fields.child(key)) for name, key in CHECKS.items()},
    }


def write_more(container: ContainerTemplate) -> dict[str, Any]:
    checks = {key: getattr(container, name) for name, key in CHECKS.items()}
    return {
        "Landlock": list(container.landlock),
        "Devices": list(container.devices),
        "Privileged": container.privileged,
        "Pid": container.pid,
        "Ipc": container.ipc,
        "PostStart": [_write_hook(hook) for hook in container.post_start],
        "PreStop": [_write_hook(hook) for hook in container.pre_stop],
        **{key: write_healthcheck(check) for key, check in checks.items() if check is not None},
    }


def keep_more(container: ContainerTemplate) -> dict[str, Any]:
    return {name: getattr(container, name) for name in MORE}


def _read_check(fields: Fields | None) -> Healthcheck | None:
    """No image has one that could complete it, so it needs a test."""
    check = read_healthcheck(fields)
    if fields is not None and check is not None:
        fields.done()
        if not check.test:
            raise SpecError(fields.at("Test"), "is missing: it says what to run, or which URL")
    return check


def _read_hook(fields: Fields) -> Hook:
    hook = Hook(
        command=fields.texts("Command"),
        user=fields.text("User"),
        directory=fields.text("Dir"),
        env=fields.texts("Env"),
    )
    fields.done()
    return hook


def _write_hook(hook: Hook) -> dict[str, Any]:
    more = {"User": hook.user, "Dir": hook.directory, "Env": list(hook.env)}
    return {"Command": list(hook.command), **without_empty(more)}


def _read_sidecar(fields: Fields) -> Sidecar:
    container = fields.child("ContainerSpec")
    if container is None:
        raise SpecError(fields.at("ContainerSpec"), "is missing: it says what to run")
    made = read_container(container)
    sidecar = Sidecar(
        name=fields.text("Name"),
        container=dataclasses.replace(
            made,
            apparmor=fields.text("AppArmor") or made.apparmor,
            **read_more(fields),
            pull_policy=read_pull_policy(fields),
            **read_options(fields, "service", "Swarmlet"),
        ),
        limits=read_task_limit(fields.child("Limits")),
        reservations=read_task_limit(fields.child("Reservations")),
        init=fields.flag("Init"),
        restart=fields.choice("Restart", RestartCondition, RestartCondition.ANY),
    )
    fields.done()
    return sidecar


def _write_sidecar(sidecar: Sidecar) -> dict[str, Any]:
    container, restart = sidecar.container, sidecar.restart
    shown = {
        "Init": sidecar.init,
        "Restart": "" if restart is RestartCondition.ANY else str(restart),
        "Limits": write_task_limit(sidecar.limits),
        "Reservations": write_task_limit(sidecar.reservations),
        "PullPolicy": container.pull_policy,
        "AppArmor": write_profile(container),
        **write_more(container),
        **write_options(container, "service", "Swarmlet"),
    }
    return {
        "Name": sidecar.name,
        "ContainerSpec": write_container(container),
        **without_empty(shown),
    }
