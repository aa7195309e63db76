"""Where the passwords of this host's registry and function gateway are.

The daemon writes them beside its socket, readable by exactly those who may use that socket. A TCP
port on the loopback interface cannot tell who connects: root in a container has uid 0, too.
"""

from __future__ import annotations

from pathlib import Path

#: The logins of the registry and the mirror, in the format of Docker's config.json.
REGISTRY_AUTH = "registry-auth.json"
GATEWAY_PASSWORD = "gateway-password"


def beside_socket(host: str, name: str) -> Path:
    """Return the path of the file *name* of the daemon at *host*, `unix:///path` or a path."""
    # The socket may be named by a symbolic link, such as /var/run/docker.sock.
    return Path(host.removeprefix("unix://")).resolve().with_name(name)
