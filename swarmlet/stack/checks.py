"""Has the leader check every object of a deployment before the first one is changed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.client.sync import Client, ClientError, Refused
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import CREATE, UPDATE, Change
from swarmlet.util.errorcodes import UNKNOWN_ROUTE


class DeployError(ClientError):
    """A stack cannot be deployed. The message has one line for each reason."""


def is_unknown_call(error: Refused) -> bool:
    """Whether the leader runs 1.0.0, which lacks the route."""
    return error.code == UNKNOWN_ROUTE


def ask_leader(client: Client, kind: str, body: Any, **options: Any) -> Any:
    """Return the answer of the check for *kind*; None if the leader has none. Raises Refused."""
    try:
        return client.call("POST", f"/swarmlet/check/{kind}", body, **options)
    except Refused as exc:
        if is_unknown_call(exc):
            return None
        raise


def faults_beside_services(client: Client, stack: Stack, change: Change) -> Iterator[str]:
    """Why a network, secret or config cannot be what the file says."""
    if (change.kind, change.verb) == ("network", UPDATE):
        yield changed_network(stack, change)
    if change.verb != CREATE:
        return
    document = getattr(stack, f"{change.kind}s")[change.name]
    try:
        ask_leader(client, change.kind, document)
    except Refused as exc:
        yield f"{change.kind} {change.name}: {exc}"


def changed_network(stack: Stack, change: Change) -> str:
    return (
        f"network {change.name} is there with other settings ({change.lines[0]}), and a network "
        f"cannot be changed; remove the stack first: `swarmlet stack rm {stack.name}`"
    )


def shared_ports(wanted: Mapping[str, Any], others: Any) -> list[str]:
    """The ports of the spec *wanted* that another service's ports *others* keep it from having."""
    return [
        f"{one['PublishedPort']}/{one['Protocol']}"
        for one in (wanted.get("EndpointSpec") or {}).get("Ports") or ()
        for other in (others or {}).get("Ports") or ()
        if one.get("PublishedPort")
        and all(one[key] == other.get(key) for key in ("PublishedPort", "Protocol"))
        and not one.get("PublishMode") == other.get("PublishMode") == "host"
    ]
