"""Which Service, Ingress or autoscaler has given a service a port, a route or its scaling. Pure.

The swarm does not keep those objects. A label of the service remembers them, so that a later apply
of only some files can tell what the absent ones gave it (partial.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from swarmlet.fields.jsontext import parse_json
from swarmlet.stack.document import Spot

#: The label. Its value is JSON: {"Service/front": ["30080:8080/tcp"], "Ingress/shop": ["/ 8080"]}
ORIGINS = "swarmlet.stack.origins"
AUTOSCALER = "autoscaler"


def port_text(port: Mapping[str, Any]) -> str:
    """How the label writes a published port or an inner one."""
    if "TargetPort" in port:
        return f"{port.get('PublishedPort', 0)}:{port['TargetPort']}/{port['Protocol']}"
    return f"inner {port['Port']}:{port['Target']}/{port['Protocol']}"


def note_origin(spec: dict[str, Any], spot: Spot, part: str) -> None:
    """Note that the object which contains *spot* gives *part* to the service."""
    origins = read_origins(spec) or {}
    origins.setdefault(str(spot.path[0]), []).append(part)
    write_origins(spec, origins)


def read_origins(spec: Mapping[str, Any]) -> dict[str, list[str]] | None:
    """None if the service has no such label, as after a release before 1.0.0."""
    try:
        origins = parse_json(spec["Labels"][ORIGINS])
        return {origin: list(map(str, parts)) for origin, parts in origins.items()}
    except KeyError, ValueError, TypeError, AttributeError:
        return None


def write_origins(spec: dict[str, Any], origins: Mapping[str, Any]) -> None:
    spec["Labels"][ORIGINS] = json.dumps(origins, separators=(",", ":"), sort_keys=True)


def take_origins(spec: dict[str, Any]) -> dict[str, list[str]]:
    """Take the label out of *spec*, and return what it said."""
    origins = read_origins(spec)
    spec["Labels"].pop(ORIGINS, None)
    return origins or {}
