"""The paths of the sockets at which a container can control its host's daemon. Pure."""

from __future__ import annotations

import posixpath

#: The name of this daemon's socket in its run directory.
API_SOCKET = "swarmlet.sock"


def is_docker_socket(path: str) -> bool:
    return posixpath.normpath(f"/{path.lstrip('/')}") in (
        "/var/run/docker.sock",
        "/run/docker.sock",
    )


def is_api_socket(path: str) -> bool:
    """Whether it is Docker's socket or ours. Whoever can connect to either is root on the host."""
    return is_docker_socket(path) or posixpath.basename(path) == API_SOCKET
