"""Collects the routes of a Compose service into the label that the ingress reads. Pure.

They may stand under `x-swarmlet: routes:`, or as that label under `deploy: labels:` or `labels:`.
"""

from __future__ import annotations

import re
from typing import Any

from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import (
    LABEL,
    PARTS,
    REPEATABLE,
    check_routes,
    from_url_form,
    join_routes,
    route_of_parts,
    split_routes,
    with_auth_services,
    with_logins,
)
from swarmlet.stack.document import Map, Spot, names_text
from swarmlet.stack.labels import real_name, scoped

KEY = "routes"
#: The labels by which other proxies route a host name to a container, and those proxies.
OTHER_PROXIES = {
    r"traefik\.(http\.routers\..+|frontend)\.rule": "traefik",
    r"caddy(_[0-9]+)?": "caddy",
}


def add_routes(spec: dict[str, Any], stack: str, spot: Spot, root: Spot) -> None:
    """Give *spec* the routes of the service at *spot*, in the file *root*."""
    secrets, services = root.at("secrets"), dict(root.at("services").entries())
    names = {short: real_name(stack, short, one) for short, one in secrets.entries()}
    labels = spot.at("deploy", "labels", LABEL), spot.at("labels", LABEL)
    texts = [_checked(one, one.text()) for one in labels if one.is_given]
    listed = spot.at("x-swarmlet", KEY)
    for one in listed.each() if isinstance(listed.value, list) else [listed] if listed else ():
        is_long = isinstance(one.value, Map)
        text = _long_form(one) if is_long else _checked(one, from_url_form(one.text()))
        for route in check_routes(text):
            if route.logins and route.logins not in names:
                there = names_text(secrets.value)
                one.refuse(f"there is no secret {route.logins!r} in the file; there are {there}")
        texts.append(text)
    # On the containers it would mean nothing, and a change of it would replace them.
    spec["TaskTemplate"]["ContainerSpec"].get("Labels", {}).pop(LABEL, None)
    if texts := list(filter(split_routes, texts)):
        spec["Labels"][LABEL] = with_auth_services(
            with_logins(join_routes(dict.fromkeys(texts)), names),
            lambda name: scoped(stack, name) if name in services else name,
        )


def tell_other_proxies(services: Spot) -> None:
    """Remark on labels that are for a proxy which the stack does not run."""
    images = " ".join(spot.at("image").text() for _, spot in services.entries())
    for _, spot in services.entries():
        labels = dict([*spot.at("labels").entries(), *spot.at("deploy", "labels").entries()])
        if LABEL in labels or spot.at("x-swarmlet", KEY):
            continue
        for pattern, proxy in OTHER_PROXIES.items():
            key = next((key for key in labels if re.fullmatch(pattern, key)), "")
            if key and proxy not in images:
                labels[key].remark(
                    f"makes no route, unless you run {proxy.title()} yourself; for the swarm's "
                    "ingress, write `x-swarmlet: {routes: [HOST:PORT]}`"
                )


def _checked(spot: Spot, text: str) -> str:
    try:
        check_routes(text)
    except SpecError as exc:
        spot.refuse(exc.reason)
        return ""
    return text


def _long_form(spot: Spot) -> str:
    parts: list[tuple[str, str]] = []
    for key, one in spot.entries():
        if key not in PARTS:
            one.refuse(f"is not known; there are {', '.join(PARTS)}")
        elif key == "header" and isinstance(one.value, Map):
            parts += [(key, f"{name}:{value.text()}") for name, value in one.entries()]
        elif key in REPEATABLE:
            # An empty list must not come to mean all clients.
            values = one.texts() if isinstance(one.value, list) else [one.text()]
            parts += [(key, value) for value in values or [""]]
        else:
            parts.append((key, one.text()))
    try:
        return route_of_parts(parts)
    except SpecError as exc:
        spot.refuse(exc.reason)
        return ""
