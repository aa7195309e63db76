"""`swarmlet ingress`: enable, disable, ls, renew, ca, serve."""

from __future__ import annotations

import time
from contextlib import suppress

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.cli.proxies import (
    CA_PATH,
    access_log_option,
    enable_proxy,
    explain_root,
    finish_option,
    names_left_out,
    overlap_option,
    print_root,
    rotate_option,
    settings_of,
    troubles_of,
    trusted_option,
)
from swarmlet.cli.settings import setting_options
from swarmlet.client.waiting import looks
from swarmlet.sitefile.table import INGRESS, write_document
lazy from swarmlet.addons.ingress import proxy
lazy from swarmlet.addons.ingress.guards import read_logins
lazy from swarmlet.addons.ingress.sni import Certificates, is_certificate
lazy from swarmlet.addons.ingress.table import route_to, routes_of
lazy from swarmlet.addons.proxy.feed import read_table
lazy from swarmlet.cli.output import parse_time
lazy from swarmlet.client.sync import Refused
lazy from swarmlet.files.bounded import read_file
lazy from swarmlet.files.textfiles import certificates
lazy from swarmlet.model.issuers import TOO_WIDE, is_too_wide
lazy from swarmlet.model.servercertificates import check_new

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

NAME, TITLE = "ingress", "the ingress"
#: Seconds that `renew` waits. An order by DNS-01 can take some minutes.
RENEW_SECONDS = 900.0
COLUMNS = (
    ("HOST", "Host"),
    ("PATH", "Path"),
    ("SERVICE", "Service"),
    ("PORT", "Port"),
    ("READY", "Ready"),
    ("CERTIFICATE", "Certificate"),
    ("EXPIRES", "Expires"),
    ("OPTIONS", "Options"),
)


@command()
@setting_options(*INGRESS)
@pass_app
def enable(app: App, **values: Any) -> None:
    """Run the ingress on every node, or on those with a label.

    It hands requests to services by their routes. A host's certificate is a secret with the label
    swarmlet.tls, or else comes from --acme or --swarm-ca. Run it again, with all flags, to change
    the settings or to retry failed orders at once.

    swarmlet service create --name shop --route shop.example.com:8080 shop:1
    swarmlet ingress enable --acme ops@example.com
    """
    roots = _read_roots(values["acme_ca"]) if values["acme_ca"] else ""
    # A leader of 1.0.0 refuses these, even if they are empty.
    values |= {key: values[key] or None for key in ("acme_dns", "acme_dns_hub", "acme_eab")}
    document = write_document(INGRESS, values | {"acme_ca": roots})
    settings_of(NAME, document)
    before = app.client.get(f"/swarmlet/proxies/{NAME}").get("Settings") or {}
    enable_proxy(app, NAME, TITLE, document)
    for key, flag in ("ACMEEmail", "--acme"), ("SwarmCA", "--swarm-ca"):
        if before.get(key) and not document[key]:
            complain(f"{flag} is off now, so its certificates are not served; give it to keep them")
    if values["acme"]:
        emit("certificates are ordered for the routes' hosts; `swarmlet ingress ls` shows them")
    if values["swarm_ca"]:
        emit("clients must trust the root that `swarmlet ingress ca` prints")
        explain_root(app, NAME)


def _read_roots(path: str) -> str:
    try:
        text = certificates(read_file(path))
    except OSError as exc:
        raise Misuse(f"--acme-ca {path}: {exc.strerror}") from None
    if isinstance(text, bytes) or "BEGIN CERTIFICATE" not in text or "PRIVATE KEY" in text:
        raise Misuse(f"--acme-ca {path}: must have a certificate in PEM, and no key")
    return text


@command()
@option("-d", "--detach", is_flag=True, help="Do not wait for the certificates.")
@argument("hosts", nargs=-1, metavar="[HOST]...")
@pass_app
def renew(app: App, hosts: tuple[str, ...], detach: bool) -> int:
    """Get new certificates and keys from ACME or the swarm's CA now, for these hosts or for all.

    The old ones are served until then. It exits with 1 if one cannot be got.

    swarmlet ingress renew shop.example.com
    """
    app.client.post("/swarmlet/ingress/renew", {"Hosts": list(hosts)})
    if detach:
        return 0
    for _ in looks(app.client, "certificate", seconds=RENEW_SECONDS, every=2.0):
        state = app.client.get(f"/swarmlet/proxies/{NAME}")
        renewing = state.get("Renewing") or {}
        asked = [host.lower() for host in hosts] or list(renewing)
        if not any(map(renewing.get, asked)):
            break
    else:
        raise Failure("the orders are still under way; `swarmlet ingress ls` shows them")
    failed = {one["Host"]: one for one in state.get("Certificates") or () if one["Error"]}
    for host in asked:
        if host in failed:
            complain(_explain(failed[host], time.time()))
        elif host not in renewing:
            complain(f"{host}: it no longer gets a certificate")
        else:
            emit(f"{host}: renewed, valid until {state['ValidUntil'][host][:10]}")
    return int(any(host in failed or host not in renewing for host in asked))


@command()
@rotate_option
@overlap_option
@finish_option
@pass_app
def ca(app: App, rotate: bool, overlap: int | None, finish: bool) -> None:
    """Print the root of the swarm's CA for web sites, for clients to trust, or replace it.

    swarmlet ingress ca > site-root.crt
    swarmlet ingress ca --rotate > site-root.crt
    """
    print_root(app, NAME, rotate=rotate, overlap=overlap, finish=finish)


@command(help="Stop the ingress on all nodes. The routes stay.\n\nswarmlet ingress disable")
@pass_app
def disable(app: App) -> None:
    app.client.delete(f"/swarmlet/proxies/{NAME}")


@command(help="List the routes, with their ready tasks and certificates.\n\nswarmlet ingress ls")
@format_option
@pass_app
def ls(app: App, format_: str) -> None:
    table = read_table(app.client.get("/swarmlet/routes", secrets=True))
    known, now = Certificates(table.secrets), time.time()
    troubles, state = list(known.faults), {}
    for secret in (one for one in table.secrets if one.name and is_certificate(one)):
        try:
            check_new(secret.data)
        except ValueError as exc:  # an earlier release has stored it
            if not any(str(exc) in fault for fault in known.faults):
                troubles.append(f"the certificate {secret.name} is served, but it {exc}")
    with suppress(Refused):  # on a worker, or without a leader
        state = app.client.get(f"/swarmlet/proxies/{NAME}")
    orders = {order["Host"]: order for order in state.get("Certificates") or ()}
    if (state.get("Settings") or {}).get("SwarmCA"):
        with suppress(Refused):  # the root is not made yet
            troubles += names_left_out(app.client.get(CA_PATH), NAME)
    secrets, rows = {secret.name: secret.data for secret in table.secrets}, []
    for service in table.services:
        routes, fault = routes_of(service.name, service.routes)
        troubles += [fault] if fault else []
        ready = sum(task.is_ready and task.node not in table.lost for task in service.tasks)
        for route in routes:
            found = known.find(route.host, now) if route.host else None
            order = orders.get(route.host, {})
            waiting = "failed" if order.get("Error") else "ordering" if order else ""
            end = time.strftime("%Y-%m-%d", time.gmtime(found.validity.end)) if found else ""
            if found and not found.validity.is_valid(now):
                what = "has expired" if found.validity.end <= now else "is not valid yet"
                troubles.append(f"{route.host}: its certificate {found.name} {what}")
            if order.get("Error"):
                troubles.append(_explain(order, now))
            elif is_too_wide(route.host) and "Certificates" in state and not found:
                troubles.append(f"{route.host} gets no certificate: {TOO_WIDE}")
            rows.append(
                {
                    "Host": route.host or "*",
                    "Path": f"={route.path}" if route.is_exact else route.path,
                    "Service": service.name,
                    "Port": "" if route.redirect else str(route.port),
                    "Ready": f"{ready}/{len(service.tasks)}",
                    "Certificate": found.name if found else waiting,
                    "Expires": end,
                    "Error": order.get("Error", ""),
                    "Options": " ".join(route.options),
                }
            )
            try:
                if route.logins:
                    read_logins(secrets.get(route.logins))
            except ValueError as exc:
                troubles.append(f"{service.name} is closed: the secret {route.logins} {exc}")
            try:
                if route.auth_service:
                    route_to(route.auth_service, {one.name: one for one in table.services})
            except ValueError as exc:
                troubles.append(f"{service.name} is closed: {exc}")
    show(sorted(rows, key=lambda row: (row["Host"], row["Path"])), COLUMNS, format_)
    if state:
        troubles += troubles_of(TITLE, state["Nodes"])
        if not state["Nodes"]:
            troubles.append("no node runs the ingress by itself; see `swarmlet ingress enable`")
    for trouble in dict.fromkeys(troubles):
        complain(trouble)


def _explain(order: dict[str, Any], now: float) -> str:
    text = f"{order['Host']}: no certificate by ACME: {order['Error']}"
    if not order["NextTry"]:
        return text
    minutes = round((parse_time(order["NextTry"]) - now) / 60)
    wait = f"in {minutes // 60} hours" if minutes >= 120 else f"in {minutes} min"
    return f"{text} (next try {wait if minutes > 0 else 'now'})"


@command()
@option("--listen", default="0.0.0.0:80", help="Address and port for HTTP; '' for none.")
@option("--listen-tls", default="", help="Address and port for HTTPS, such as 0.0.0.0:443.")
@option(
    "--tls-cert",
    default="",
    metavar="PATH",
    help="Certificate for hosts that have none in the swarm, PEM.",
)
@option("--tls-key", default="", metavar="PATH", help="Their key, if it is not in the same file.")
@trusted_option
@access_log_option
@pass_app
def serve(
    app: App,
    listen: str,
    listen_tls: str,
    tls_cert: str,
    tls_key: str,
    proxies: tuple[str, ...],
    access_log: bool,
) -> None:
    """Run an ingress in the foreground on this manager, until SIGTERM.

    `swarmlet ingress enable` has the nodes run it instead.

    swarmlet ingress serve --listen 127.0.0.1:8000 --access-log
    """
    if tls_cert and not listen_tls:
        raise Misuse("--tls-cert needs --listen-tls, such as 0.0.0.0:443")
    document = {"Listen": listen, "ListenTLS": listen_tls, "TrustedProxies": list(proxies)}
    proxy.run(app.host, settings_of(NAME, {**document, "AccessLog": access_log}), tls_cert, tls_key)
