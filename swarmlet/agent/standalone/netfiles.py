"""The files of a container that shares the network of another one.

As in Docker both have the same /etc/hosts and /etc/resolv.conf: what a VPN's client writes there
holds for all.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from swarmlet.runtime.spec import ContainerSpec, Mount

#: In /etc, and in the supervisor's folder of a container.
NET_FILES = ("hosts", "resolv.conf")


def with_files_of(spec: ContainerSpec, theirs: ContainerSpec, folder: Path) -> ContainerSpec:
    """Return *spec* with the files of the container of *theirs*, which has *folder*."""
    # The copies lie below the mounts. A virtual machine needs them: it has another resolver.
    spec = replace(spec, hosts=theirs.hosts, resolv_conf=theirs.resolv_conf)
    if spec.is_machine or theirs.is_machine:
        return spec
    bound = {mount.target: mount for mount in theirs.mounts if mount.type == "bind"}
    shared = []
    for name in NET_FILES:
        target = f"/etc/{name}"
        mount = bound.get(target) or Mount(target=target, source=str(folder / name))
        if os.path.exists(mount.source):
            shared.append(replace(mount, readonly=mount.readonly or spec.root.readonly))
    # First, so that the user's own mounts are on top.
    return replace(spec, mounts=(*shared, *spec.mounts))


def network_beside(pid: str, netns: str) -> str:
    """Name *netns* by the process whose PID namespace is at *pid*, if that process is in it.

    By that the supervisor knows that the users who own the network own the processes as well.
    """
    folder = pid.rpartition("/")[0]
    with suppress(OSError):  # it has ended, and the start will say so
        if folder and netns.startswith("/") and os.path.samefile(netns, f"{folder}/net"):
            return f"{folder}/net"
    return netns
