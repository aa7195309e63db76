"""Translates an Ingress to the route labels of the services that it names. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmlet.model.routes import LABEL, write_route
from swarmlet.model.servercertificates import check_new, fits
from swarmlet.stack.document import Spot
from swarmlet.stack.origins import note_origin
from swarmlet.util.records import dataclass

#: Annotations of the controllers that others have, and of what orders certificates.
CONTROLLERS = ("nginx.ingress.kubernetes.io/", "traefik.ingress.kubernetes.io/")
ORDERS = "cert-manager.io/"
#: Those with which any controller keeps clients out.
GUARDS = re.compile(
    r"(ingress|haproxy|nginx).*/(auth-(type|url|tls-secret)|basic-auth-secret"
    r"|(white|allow|black|deny)-?list(-source-range)?)\Z"
)
MIDDLEWARES = "traefik.ingress.kubernetes.io/router.middlewares"
#: "false": requests without TLS are answered, and not sent on to HTTPS.
REDIRECT = "nginx.ingress.kubernetes.io/ssl-redirect"
#: Files of a Secret that is a certificate.
CHAIN, KEY = "tls.crt", "tls.key"


@dataclass(frozen=True)
class Backend:
    """A Service as an Ingress sees it."""

    specs: tuple[dict[str, Any], ...]  # of the swarm's services behind it
    ports: Mapping[str, int]  # by number and by name: the container's


def tls_secrets(spot: Spot) -> list[str]:
    """The names of the Secrets that the Ingress at *spot* takes its certificates from."""
    return [tls.at("secretName").text() for tls in spot.at("spec", "tls").each()]


def certificate_in(
    spot: Spot, data: Mapping[str, bytes], *, is_needed: bool
) -> tuple[bytes, tuple[str, ...]] | None:
    """The certificate with its key, and its hosts, if the Secret at *spot* has one.

    One that HTTPS cannot use is refused if it *is_needed* there. Others may be a program's own.
    """
    if not (data.get(CHAIN) and data.get(KEY)):
        return None
    pem = data[CHAIN].rstrip() + b"\n" + data[KEY]
    try:
        return pem, check_new(pem).hosts
    except ValueError as exc:
        if is_needed:
            spot.refuse(f"{exc}, so HTTPS cannot use it")
        else:
            spot.remark(f"{exc}; HTTPS does not use it")
        return None


def add_routes(
    spot: Spot,
    annotations: Mapping[str, str],
    backends: Mapping[str, Backend],
    certificates: Mapping[str, tuple[str, ...]],
) -> None:
    """Give the services that the Ingress at *spot* names their labels.

    *certificates* are the hosts of the Secrets of these files that are some.
    """
    own = spot.at("spec")
    for tls in own.at("tls").each():
        secret, hosts = tls.at("secretName"), tls.at("hosts").texts()
        known = certificates.get(secret.text())
        for host in hosts if known is not None else ():
            if not fits(known or (), host.lower()):
                there = ", ".join(known or ())
                secret.remark(f"is a certificate for {there}, and not for {host}")
    is_plain = annotations.get(REDIRECT) == "false"
    for name in annotations:
        if GUARDS.search(name) and annotations[name]:
            spot.at("metadata", "annotations", name).refuse(
                "is not supported, and without it the pages would be open to all; guard them "
                "another way, and take it out"
            )
        elif name == MIDDLEWARES:
            spot.at("metadata", "annotations", name).remark(
                "is not kept: if one of them asks for a login, the pages are open to all here"
            )
        elif name.startswith(ORDERS):
            spot.at("metadata", "annotations", name).remark(
                "is for cert-manager; here `swarmlet ingress enable --acme EMAIL` gets certificates"
            )
        elif name.startswith(CONTROLLERS) and name != REDIRECT:
            spot.at("metadata", "annotations", name).remark("is for another controller")
    if (usual := own.at("defaultBackend")).is_given:
        _add(usual, "", "", False, is_plain, backends)
    for rule in own.at("rules").each():
        host = rule.at("host").text()
        for path in rule.at("http", "paths").each():
            is_exact = path.at("pathType").text() == "Exact"
            _add(path.at("backend"), host, _read_path(path), is_exact, is_plain, backends)


def _read_path(rule: Spot) -> str:
    """Return the path of an HTTPIngressPath. Controllers write "and all below" as `/*` or `/.*`."""
    path = rule.at("path")
    if rule.at("pathType").text() in ("Exact", "Prefix"):
        return path.text("/")
    prefix = re.sub(r"/(\*|\.\*|\(\.\*\))\Z", "", path.text("/")) or "/"
    if re.search(r"[*?+^$|\\()\[\]{}]", prefix):
        path.refuse("is a pattern, which is not supported; write a path with pathType: Prefix")
    return prefix


def _add(
    backend: Spot,
    host: str,
    path: str,
    is_exact: bool,
    is_plain: bool,
    backends: Mapping[str, Backend],
) -> None:
    service = backend.at("service")
    name, port = service.at("name").text(), service.at("port")
    wanted = port.at("number").text() or port.at("name").text()
    if not service:  # as files of before 2020 have it
        service, port = backend.at("serviceName"), backend.at("servicePort")
        name, wanted = service.text(), port.text()
    if name not in backends:
        there = ", ".join(backends) or "none"
        service.refuse(f"there is no Service {name!r} in these files; there are {there}")
        return
    known = backends[name]
    if wanted not in known.ports:
        port.refuse(f"Service {name} has no port {wanted!r}; there are {', '.join(known.ports)}")
        return
    route = write_route(host, path, known.ports[wanted], is_exact=is_exact, is_plain=is_plain)
    for spec in known.specs:
        before = spec["Labels"].get(LABEL, "")
        spec["Labels"][LABEL] = ", ".join(filter(None, (before, route)))
        note_origin(spec, backend, route)
