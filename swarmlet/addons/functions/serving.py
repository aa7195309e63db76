"""The gateway as a program."""

from __future__ import annotations

import ipaddress
import logging
import os
import signal
import time
from collections.abc import Collection

import trio

from swarmlet.addons.functions.gateway import Gateway
from swarmlet.api.asyncclient import Daemon
from swarmlet.api.client import ClientError
from swarmlet.docker.localauth import GATEWAY_PASSWORD, beside_socket
from swarmlet.util.waiting import leaf_of, run_program

#: At a boot the gateway may start before the daemon, which writes the password.
DAEMON_SECONDS = 30.0


def run(
    host: str,
    listen: str,
    seconds: float,
    password: str,
    *,
    proxies: Collection[str],
    callbacks: Collection[str],
) -> None:
    """Serve at *listen* with the daemon at *host*, until SIGTERM. Raises ClientError.

    Without a *password* it has the one that was generated for this host.
    """
    address, _, port = listen.rpartition(":")
    address = address.strip("[]")
    try:
        if address != "localhost":
            ipaddress.ip_address(address)
        number = int(port)
        if not 0 <= number <= 65_535:
            raise ValueError
    except ValueError:
        text = f"--listen {listen}: is not ADDRESS:PORT, such as 127.0.0.1:8080"
        raise ClientError(text) from None
    try:
        networks = [ipaddress.ip_network(proxy, strict=False) for proxy in proxies]
    except ValueError as exc:
        raise ClientError(f"--trusted-proxy: {exc}") from None
    for callback in callbacks:
        if "/" in callback:
            raise ClientError(f"--allow-callback {callback}: is not HOST or HOST:PORT")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    gateway = Gateway(
        Daemon(host),
        seconds=seconds,
        password=password or _generated_password(host),
        proves=not password,
        proxies=networks,
        callbacks=[callback.lower() for callback in callbacks],
    )
    run_program(_serve, gateway, address, number)


def _generated_password(host: str) -> str:
    """Raises ClientError."""
    path = beside_socket(host, GATEWAY_PASSWORD)
    deadline = time.monotonic() + DAEMON_SECONDS
    while not os.path.exists(path) and time.monotonic() < deadline:
        time.sleep(0.2)  # noqa: TID251 (before the event loop runs)
    try:
        password = path.read_text().strip()
    except OSError as exc:
        advice = "start the daemon, which writes it, or give --password-file"
        raise ClientError(f"{path} cannot be read ({exc.strerror}); {advice}") from None
    if not password:
        raise ClientError(f"{path} is empty; restart the daemon, or give --password-file")
    logging.getLogger(__name__).info("the password of the user admin is in %s", path)
    return password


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
