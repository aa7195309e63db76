"""Well-known values: the daemon's sockets, the size of secrets, the labels of CRI pods. Pure."""

from __future__ import annotations

import posixpath

#: The name of this daemon's socket in its run directory.
API_SOCKET = "swarmlet.sock"
#: The largest content, as with Docker; a change of the state holds little more (STEP_BYTES_MAX).
CONTENT_BYTES_MAX = {"secret": 500 * 1024, "config": 1000 * 1024}


def is_docker_socket(path: str) -> bool:
    return posixpath.normpath(f"/{path.lstrip('/')}") in (
        "/var/run/docker.sock",
        "/run/docker.sock",
    )


def is_api_socket(path: str) -> bool:
    """Whether it is Docker's socket or ours. Whoever can connect to either is root on the host."""
    return is_docker_socket(path) or posixpath.basename(path) == API_SOCKET


# The labels by which `swarmlet cri` and the daemon know the containers of pods.


#: What a container is: `sandbox` or `container`.
KIND = "com.swarmlet.cri"
#: The pod of a container.
POD = "com.swarmlet.cri.pod"
#: The configuration, and for a container that of its pod's directory of logs.
CONFIG, LOGS = "com.swarmlet.cri.config", "com.swarmlet.cri.logs"
POD_LABELS = (KIND, POD, CONFIG, LOGS)
