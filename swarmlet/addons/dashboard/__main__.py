"""The dashboard as a node's daemon starts it. daemon/dashboard.py describes the argument."""

from __future__ import annotations

import gc
import json
import logging
import ssl
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import trio

from swarmlet.addons import privileges
from swarmlet.files.durable import write_atomically
from swarmlet.files.tlskeys import load_site
from swarmlet.model.proxies import DASHBOARD_UID, parse_listen
from swarmlet.util.waiting import leaf_of, run_program
lazy from swarmlet.addons.dashboard import forwarder, server

logger = logging.getLogger(__name__)

#: Seconds between two tries to listen.
LISTEN_EVERY = 1.0


async def main(argument: str) -> None:
    settings = json.loads(argument)
    host, port = parse_listen(settings["Listen"], "--listen")

    def report(error: str) -> None:
        if "Folder" in settings:
            state = json.dumps([argument, error]).encode()
            write_atomically(Path(settings["Folder"], "state"), state, sync=False)

    serve: Callable[..., Awaitable[None]]
    if "Managers" in settings:
        serve = partial(forwarder.serve, port, settings["FloatingIPs"], settings["Managers"])
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        try:
            load_site(context, await trio.Path(settings["Folder"], "certificate").read_bytes())
        except ValueError as exc:
            report(f"its certificate {exc}")
            await trio.sleep_forever()
        serve = partial(server.serve, host, port, context, settings["Socket"])
    async with trio.open_nursery() as nursery:
        await _listen(nursery, serve, settings["Listen"], report)
        # Before the next checkpoint, so that no byte of a client is read as root.
        report("")
        privileges.drop(DASHBOARD_UID)
        gc.freeze()


async def _listen(
    nursery: trio.Nursery,
    serve: Callable[..., Awaitable[None]],
    address: str,
    report: Callable[[str], None],
) -> None:
    error = ""
    while True:
        try:
            await nursery.start(serve)
            return
        except (OSError, ExceptionGroup) as exc:
            if not isinstance(cause := leaf_of(exc), OSError):
                raise
            if error != (error := f"{address} cannot be listened on: {cause.strerror}"):
                logger.error("%s", error)
                report(error)
        await trio.sleep(LISTEN_EVERY)


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s dashboard: %(message)s")
    socket_path = json.loads(sys.argv[1]).get("Socket", "/")
    privileges.keep_reachable(Path(socket_path).parent)
    run_program(main, sys.argv[1])
