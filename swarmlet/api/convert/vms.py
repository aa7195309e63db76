"""Which of a container's options do not apply if it runs as a virtual machine. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarmlet.agent.taskconfig import point_of
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint
from swarmlet.fields.values import plain_path
from swarmlet.model import ContainerTemplate, TaskTemplate
from swarmlet.runtime.defaults import MACHINES, UNCONFINED


def discarded_in_machine(config: ContainerConfig) -> list[str]:
    """Warn of what a container that is run by hand asks for in vain."""
    return _discarded(config, config.limits.pids, config.mounts)


def discarded_in_machines(task: TaskTemplate) -> list[str]:
    """The same for the containers of a service's tasks."""
    found = (_discarded(c, task.limits.pids, map(point_of, c.mounts)) for c in task.containers)
    return list(dict.fromkeys(text for texts in found for text in texts))


def _discarded(
    container: ContainerConfig | ContainerTemplate, pids: int, mounts: Iterable[MountPoint]
) -> list[str]:
    if container.runtime not in MACHINES:
        return []
    asked = {
        "Landlock": bool(container.landlock),
        "The seccomp profile": container.seccomp not in ("", UNCONFINED),
        "The AppArmor profile": container.apparmor not in ("", UNCONFINED),
    }
    if isinstance(container, ContainerConfig):
        asked |= {
            "--device-cgroup-rule": bool(container.device_rules),
            "--cgroupns host": container.cgroup == "host",
            "writable-cgroups": bool(container.writable_cgroups),
        }
    warnings = [
        f"{what} discarded: it does not apply inside a virtual machine"
        for what, is_asked in asked.items()
        if is_asked
    ]
    if pids > 0:
        warnings.append("The limit of processes discarded: it counts only QEMU's own threads")
    for point in sorted(mounts, key=lambda point: point.target):
        if point.kind is MountKind.TMPFS:
            continue
        if plain_path(point.target).startswith("/dev/"):
            why = "a virtual machine has its own /dev"
            warnings.append(f"The mount at {point.target} discarded: {why}")
        elif words := " and ".join(w for w in ("nosuid", "noexec") if w in point.options):
            why = "a virtual machine has the mount as a part of its root"
            warnings.append(f"{words} of {point.target} discarded: {why}")
    return warnings
