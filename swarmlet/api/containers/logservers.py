"""A warning that the server of a new container's log is away.

Docker fails the start then. Here the container runs and its lines wait, which suits a box on a bad
line; but a wrong address must not pass without a word, and only a creation has warnings.
"""

from __future__ import annotations

import os
import socket
import struct
from contextlib import suppress
from functools import partial

import trio

from swarmlet.engine.logoptions import log_config
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.volumes.fileservers import touch
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logs.options import found_address, read_address

#: For which a creation waits for the server.
ANSWER_SECONDS = 1.0


async def server_notices(config: ContainerConfig) -> list[str]:
    """Return a warning if the server of *config* takes no connection now, and is expected to."""
    driver = config.log_driver
    own = {name: text for name, text in config.log_options.items() if name.startswith(driver)}
    server = log_config(driver, own).server
    if server is None or server.is_optional or server.address.startswith("udp://"):
        return []
    why = f"no answer in {ANSWER_SECONDS:g} s"
    with trio.move_on_after(ANSWER_SECONDS):
        why = await _why_away(server.address)
    if not why:
        return []
    return [
        f"The log's server {server.address.removeprefix('tcp://')} cannot be reached now ({why}). "
        "The container runs without it; lines wait for it, and are lost when too many do."
    ]


async def _why_away(address: str) -> str:
    with suppress(RuntimeFailure):  # its name is not known: the start fails, and says so
        place = read_address(await found_address("", address))
        try:
            if isinstance(place, str):
                await touch([place], partial(os.stat, place))
            else:
                await _knock(*place)
        except OSError as failure:
            return os.strerror(failure.errno or 0).lower()
    return ""


async def _knock(host: str, port: int) -> None:
    """Connect, but answer the server's SYN with a reset. Raises OSError.

    So its program sees nothing: `nc -l` would end, and a server with TLS would log an error.
    """
    with trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await probe.connect((host, port))
