"""The configuration of a health check, from the user and from the image.

Pure. checker.py runs them.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

from swarmlet.images.config import ImageConfig
from swarmlet.model import Healthcheck
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate

NANO = 1_000_000_000
#: Docker's times of a health check that gives none.
INTERVAL, TIMEOUT, RETRIES = 30.0, 30.0, 3


def merge_healthcheck(asked: Healthcheck | None, image: ImageConfig) -> Healthcheck | None:
    """What the user asked for, and where that says nothing what the image says."""
    made = image.healthcheck
    if made is None:
        return asked
    asked = asked or Healthcheck()
    return Healthcheck(
        test=asked.test or made.test,
        interval=asked.interval or made.interval / NANO,
        timeout=asked.timeout or made.timeout / NANO,
        retries=asked.retries or made.retries,
        start_period=asked.start_period or made.start_period / NANO,
        start_interval=asked.start_interval or made.start_interval / NANO,
    )


def with_default_times(check: Healthcheck) -> Healthcheck:
    """*check* with Docker's times where it gives none."""
    return Healthcheck(
        test=check.test,
        interval=check.interval or INTERVAL,
        timeout=check.timeout or TIMEOUT,
        retries=check.retries or RETRIES,
        start_period=check.start_period,
        start_interval=check.start_interval or 5.0,
    )


def as_asked(check: Healthcheck | None) -> Healthcheck | None:
    """The check with every time filled in; None if nothing is to be asked."""
    if check is None or not check.test or check.test[0] == "NONE":
        return None
    return with_default_times(check)


#: A line for a shell that is asked as an address instead.
_URL = re.compile(
    r"(?P<scheme>https?|tcp|grpc)://(?P<host>localhost|\d+(?:\.\d+){3}|)"
    r"(?::(?P<port>\d{1,5}))?(?P<path>/\S*)?"
)
#: A word after it that is sent with the request.
_HEADER = re.compile(r"[!-9;-~]+:[^\0\r\n]*")
LOOPBACK, _PORT_MAX = "127.0.0.1", 65535
_PORTS = {"http": 80, "https": 443}
#: Of the service whose health gRPC is asked for.
_SERVICE_BYTES_MAX = 125


@dataclass(frozen=True, slots=True)
class CheckedAddress:
    """What a health check connects to, in the container's network."""

    url: str
    scheme: str
    host: str
    port: int
    path: str
    headers: tuple[str, ...] = ()  # each as `Name: value`

    @property
    def names_host(self) -> bool:
        return self.url.partition("://")[2][:1] not in ("", ":", "/")


def address_of(test: tuple[str, ...]) -> CheckedAddress | None:
    """Return the address that a health check asks; None if it runs a command.

    Raises UnusableTemplate for a URL that cannot be asked, which no shell could run either.
    """
    if len(test) < 2 or test[0] != "CMD-SHELL":
        return None
    line = test[1].strip()
    match = _URL.fullmatch(line)
    if match is None:
        if re.match(r"(https?|tcp|grpc)://\S*\Z", line):
            raise UnusableTemplate(
                "the URL cannot be asked; write for example http://:8080/ready or tcp://:5432"
            )
        return None
    host = match["host"] if match["host"] != "localhost" else ""
    port = int(match["port"] or _PORTS.get(match["scheme"], 0))
    if not 0 < port <= _PORT_MAX:
        raise UnusableTemplate(f"the URL needs a port from 1 to {_PORT_MAX}")
    if host:
        try:
            ipaddress.IPv4Address(host)
        except ValueError:
            raise UnusableTemplate("the host of the URL is not an address") from None
    path = match["path"] or "/"
    if match["scheme"] == "grpc" and len(path[1:].encode()) > _SERVICE_BYTES_MAX:
        raise UnusableTemplate(f"the service in the URL has {_SERVICE_BYTES_MAX} bytes at most")
    headers = tuple(filter(_HEADER.fullmatch, test[2:]))
    return CheckedAddress(line, match["scheme"], host or LOOPBACK, port, path, headers)


def command_of(test: tuple[str, ...]) -> tuple[str, ...]:
    """Return what a health check runs in the container."""
    kind, *words = test
    return ("/bin/sh", "-c", *words) if kind == "CMD-SHELL" else tuple(words)


def ends_with_its_program(command: Sequence[str]) -> bool:
    """Whether *command* is a shell that does nothing more once a program of it has failed.

    `pg_isready || exit 1` is one, `curl localhost || kill 1` is not.
    """
    if len(command) != 3 or tuple(command[:2]) != ("/bin/sh", "-c"):
        return False
    line = re.sub(r"\|\|\s*exit \d+$", "", command[2].strip())
    return not re.search(r"[;\n|!`(]|(?<![&>])&(?!&)", line)
