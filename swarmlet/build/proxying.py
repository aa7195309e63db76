"""How the downloads of a build go through the proxy of pulls. Sync, and loads TLS.

urllib knows plain proxies of HTTP. For the others it is given a connection that is ready.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

from swarmlet.files.fetching import Dial
from swarmlet.files.tlskeys import default_context
from swarmlet.images import socks
from swarmlet.images.proxies import Proxy, find_proxy


def proxy_of(url: str) -> tuple[str, Mapping[str, str]]:
    """Return the proxy of HTTP that is asked for *url*, and headers for it."""
    proxy = _find(url)
    if proxy is None or proxy.is_socks:
        return "", {}
    return proxy.authority, proxy.headers


def dial_of(url: str) -> Dial | None:
    """Return what connects for *url*, unless that is plain TCP."""
    proxy = _find(url)
    return partial(_dial, proxy) if proxy and (proxy.is_socks or proxy.has_tls) else None


def _find(url: str) -> Proxy | None:
    parts = urlsplit(url)
    try:
        port = parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError:  # which quotes what may be half a password; fetch() says it without
        return None
    return find_proxy(parts.scheme, parts.hostname or "", port, os.environ)


def _dial(proxy: Proxy, address: tuple[str, int], seconds: float) -> socket.socket:
    """Raises OSError, RegistryError."""
    try:
        with socket.create_connection((proxy.host, proxy.port), seconds) as plain:
            if proxy.has_tls:
                return default_context().wrap_socket(plain, server_hostname=proxy.host)
            _talk(plain, socks.connect(proxy, *address))
            return plain.dup()
    except OSError as failure:
        raise OSError(f"the {proxy} cannot be used: {failure.strerror or failure}") from None


def _talk(plain: socket.socket, dialogue: socks.Dialogue) -> None:
    said, count = next(dialogue)
    with suppress(StopIteration):
        while True:
            plain.sendall(said)
            heard = b""
            while len(heard) < count:
                if not (more := plain.recv(count - len(heard))):
                    raise OSError("it closed the connection")
                heard += more
            said, count = dialogue.send(heard)
