"""On a host without Docker, a container that binds Docker's socket gets this daemon's.

Proxies, dashboards and updaters all look for /var/run/docker.sock. Nothing is made at that path of
the host, so Docker can still be installed there later.
"""

from __future__ import annotations

import os
from pathlib import Path

from swarmlet.docker.sockets import API_SOCKET, is_docker_socket
from swarmlet.runtime.spec import ContainerSpec, Mount
from swarmlet.runtime.values import changed


def with_own_socket(spec: ContainerSpec, run_dir: Path) -> ContainerSpec:
    """Return *spec* with our socket as the source of each bind of a missing Docker socket."""

    def replaced(mount: Mount) -> Mount:
        if mount.type != "bind" or not is_docker_socket(mount.source):
            return mount
        # Earlier releases made a directory there, as for any source that was missing.
        if os.path.exists(mount.source) and not os.path.isdir(mount.source):
            return mount
        return changed(mount, source=str(run_dir.absolute() / API_SOCKET))

    mounts = tuple(map(replaced, spec.mounts))
    return spec if mounts == spec.mounts else changed(spec, mounts=mounts)
