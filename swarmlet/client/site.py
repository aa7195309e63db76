"""The ways to a site of a fleet through its hub, and to a node through a manager."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmlet.client.sync import Client, ClientError, Refused, Unreachable

if TYPE_CHECKING:
    from _socket import socket
    from collections.abc import Callable, Mapping


class SiteTransport:
    """Each connection is an upgraded one to the hub. *hub* makes a new client for it."""

    headers: Mapping[str, str] = frozendict()
    _PATH = "/swarmlet/fleet/sites"

    def __init__(self, hub: Callable[[], Client], name: str) -> None:
        self._hub, self._name = hub, name

    def connect(self) -> socket:
        try:
            return self._hub().upgrade(f"{self._PATH}/{self._name}/connect")[0]
        except ClientError as exc:  # a refusal of the hub must not pass for one of the site
            is_mistake = isinstance(exc, Refused) and exc.status < 500  # such as an unknown name
            raise (ClientError if is_mistake else Unreachable)(str(exc)) from None

    def failure(self) -> str:
        return f"the connection to site {self._name} has ended; see `swarmlet fleet ls`"


class NodeTransport(SiteTransport):
    """The same, with a manager in place of the hub."""

    _PATH = "/swarmlet/nodes"

    def failure(self) -> str:
        return f"the connection to node {self._name} has ended; see `swarmlet node ls`"
