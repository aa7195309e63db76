"""Asks the managers to attach this host's standalone containers to swarm networks."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any
from urllib.parse import quote

from swarmlet.daemon.localcalls import ask
from swarmlet.engine.errors import NoSuch, Refused
from swarmlet.engine.records import Attachment, SwarmNetwork
from swarmlet.http.exchange import ApiError
from swarmlet.http.serving import Respond
from swarmlet.util.numerals import SHORT_ID


class SwarmNetworks:
    """swarmlet.engine.networks.overlays.Swarm of this host.

    Args:
        respond: This node's API, which has the leader answer.
        is_in_swarm: Whether there is one.
    """

    def __init__(self, respond: Callable[[], Respond], is_in_swarm: Callable[[], bool]) -> None:
        self._respond = respond
        self._is_in_swarm = is_in_swarm

    async def find_network(self, reference: str) -> Attachment:
        if not self._is_in_swarm():
            raise NoSuch("network", reference)
        path = f"/networks/{quote(reference, safe='')}"
        found = await self._ask(reference, "GET", path, query={"scope": "swarm", "brief": "1"})
        if not found["Attachable"]:
            raise Refused(
                f"network {found['Name']} not manually attachable: only tasks of services can join "
                "it. Make one for containers, too, with `network create -d overlay --attachable`",
                403,
            )
        subnet, *others = (c["Subnet"] for c in found["IPAM"]["Config"])
        beside = next((other for other in others if ":" in other and ":" not in subnet), "")
        return Attachment(
            network=found["Id"],
            name=found["Name"],
            swarm=SwarmNetwork(
                subnet=subnet,
                internal=found["Internal"],
                subnet_ipv6=beside,
                more_subnets=tuple(other for other in others if other != beside),
            ),
        )

    async def join_network(
        self, container: str, asked: Attachment, names: Collection[str]
    ) -> tuple[str, str]:
        if not self._is_in_swarm():
            raise Refused(
                f"network {asked.name} is of a swarm that this host has left: `network disconnect "
                f"{asked.name} {container[:SHORT_ID]}` takes the container off it",
                409,
            )
        body = {
            "Network": asked.network,
            "Names": list(names),
            "Address": asked.asked_address,
            "Mac": asked.asked_mac.lower().replace("-", ":"),
        }
        if asked.asked_ipv6 not in ("", asked.asked_address):
            body["AddressIPv6"] = asked.asked_ipv6
        elif asked.address_ipv6 and asked.asked_address == asked.address:
            body["HeldIPv6"] = asked.address_ipv6  # it runs, and the managers have lost its record
        path = f"/swarmlet/endpoints/{container}"
        given = await self._ask(asked.name, "PUT", path, body=body)
        return given["Address"], given["Mac"]

    async def leave_networks(self, endpoints: Collection[str]) -> None:
        await self._ask("", "DELETE", "/swarmlet/endpoints", query={"id": list(endpoints)})

    async def _ask(self, network: str, method: str, path: str, **more: Any) -> Any:
        """Raises NoSuch for no such *network*, Refused."""
        try:
            return await ask(self._respond(), method, path, **more)
        except ApiError as exc:
            if exc.status == 404:
                raise NoSuch("network", network) from exc
            raise Refused(str(exc), exc.status) from exc
