"""Handles containers that a tool such as Watchtower recreates from what `inspect` shows."""

from __future__ import annotations

from typing import Any

from swarmlet.api.backend import LocalNode


def forget_given_macs(node: LocalNode, body: Any) -> None:
    """Take those MACs out of a request's *body* that its original was given without asking.

    That may still run, and have them. Its id stands in each endpoint.
    """
    match body:
        case {"NetworkingConfig": {"EndpointsConfig": dict(by_network)}}:
            endpoints = list(by_network.values())
        case {"EndpointConfig": one}:
            endpoints = [one]
        case _:
            return
    for endpoint in endpoints:
        match endpoint:
            case {"EndpointID": str(id_), "MacAddress": str(mac)}:
                original = node.engine.containers.get(id_)
                has = original.record.config.attachments if original else ()
                if any(one.mac == mac and not one.asked_mac for one in has):
                    del endpoint["MacAddress"]
