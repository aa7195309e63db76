"""/etc/hosts and /etc/resolv.conf of a container that shares the network of another one.

As in Docker both have the same two files: what a VPN's client writes there holds for all.
"""

from __future__ import annotations

import os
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
