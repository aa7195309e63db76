"""The gateway as a program."""

from __future__ import annotations

import ipaddress
import logging
import signal

import trio

from swarmlet.api.asking import Daemon
from swarmlet.api.client import ClientError
from swarmlet.functions.gateway import Gateway
from swarmlet.waiting import leaf_of, run_program


def run(host: str, listen: str, seconds: float, password: str) -> None:
    """Serve at *listen* with the daemon at *host*, until SIGTERM. Raises ClientError."""
    address, _, port = listen.rpartition(":")
    address = address.strip("[]")
    try:
        is_local = address == "localhost" or ipaddress.ip_address(address).is_loopback
        number = int(port)
        if not 0 <= number <= 65_535:
            raise ValueError
    except ValueError:
        text = f"--listen {listen}: is not ADDRESS:PORT, such as 127.0.0.1:8080"
        raise ClientError(text) from None
    if not (is_local or password):
        raise ClientError(
            f"--listen {listen}: at {address} anybody could run programs in the swarm: give "
            "--password-file, or listen at 127.0.0.1"
        )
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    gateway = Gateway(Daemon(host), seconds=seconds, password=password)
    run_program(_serve, gateway, address, number)


async def _serve(gateway: Gateway, address: str, port: int) -> None:
    async with trio.open_nursery() as nursery:
        try:
            actual = await nursery.start(gateway.run, address, port)
        except (OSError, ExceptionGroup) as exc:
            failure = leaf_of(exc)
            if not isinstance(failure, OSError):
                raise
            text = f"{address}:{port} cannot be listened on: {failure.strerror}"
            raise ClientError(text) from None
        print(f"functions are served at http://{address}:{actual}", flush=True)
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                nursery.cancel_scope.cancel()
                return
