"""Where the passwords of this host's registry and function gateway are.

The daemon writes them beside its socket, readable by exactly those who may use that socket. A TCP
port on the loopback interface cannot tell who connects: root in a container has uid 0, too.
"""

from __future__ import annotations

from pathlib import Path
lazy import hmac

#: The logins of the registry and the mirror, in the format of Docker's config.json.
REGISTRY_AUTH = "registry-auth.json"
GATEWAY_PASSWORD = "gateway-password"
#: The headers in which a client asks for gateway_proof(), and gets it.
NONCE, PROOF = "X-Swarmlet-Nonce", "X-Swarmlet-Proof"


def beside_socket(host: str, name: str) -> Path:
    """Return the path of the file *name* of the daemon at *host*, `unix:///path` or a path."""
    # The socket may be named by a symbolic link, such as /var/run/docker.sock.
    return Path(host.removeprefix("unix://")).resolve().with_name(name)


def gateway_proof(password: str, nonce: str, client: str, port: int) -> str:
    """Return how a gateway shows that it has *password*, before a client sends it that.

    Any local user can listen on a gateway's usual port. The *client*'s address and the gateway's
    *port* are part of the proof, so such a program cannot fetch one from the real gateway.
    """
    message = f"{nonce} {client} {port}".encode(errors="replace")
    return hmac.new(password.encode(), message, "sha256").hexdigest()
