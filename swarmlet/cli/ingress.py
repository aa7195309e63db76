"""`swarmlet ingress`: enable, disable, ls, serve."""

from __future__ import annotations

import time
from contextlib import suppress

from swarmlet.cli.app import App, Misuse, complain
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.cli.proxies import (
    access_log_option,
    enable_proxy,
    node_label_option,
    settings_of,
    troubles_of,
    trusted_option,
)
lazy from swarmlet.addons.ingress import proxy
lazy from swarmlet.addons.ingress.certificates import read_hosts_and_end
lazy from swarmlet.addons.ingress.guards import read_logins
lazy from swarmlet.addons.ingress.table import routes_of
lazy from swarmlet.addons.proxy.feed import read_table
lazy from swarmlet.client.sync import Refused
lazy from swarmlet.model import CERTIFICATE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from swarmlet.addons.proxy.feed import Table

NAME, TITLE = "ingress", "the ingress"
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
@node_label_option
@option("--listen", default=":80", help="Address and port for HTTP; '' for none.")
@option("--listen-tls", default=":443", help="Address and port for HTTPS; '' for none.")
@trusted_option
@access_log_option
@pass_app
def enable(
    app: App,
    node_label: str,
    listen: str,
    listen_tls: str,
    proxies: tuple[str, ...],
    access_log: bool,
) -> None:
    """Run the ingress on every node, or on those with a label.

    It hands requests to services by the routes in their label swarmlet.routes. Certificates are
    secrets with the label swarmlet.tls. Run it again, with all flags, to change the settings.

    swarmlet service create --name shop --label 'swarmlet.routes=shop.example.com 8080' shop:1
    swarmlet ingress enable
    """
    document = {"NodeLabel": node_label, "Listen": listen, "ListenTLS": listen_tls}
    enable_proxy(
        app, NAME, TITLE, {**document, "TrustedProxies": list(proxies), "AccessLog": access_log}
    )


@command(help="Stop the ingress on all nodes. The routes stay.\n\nswarmlet ingress disable")
@pass_app
def disable(app: App) -> None:
    app.client.delete(f"/swarmlet/proxies/{NAME}")


@command(help="List the routes, with their ready tasks and certificates.\n\nswarmlet ingress ls")
@format_option
@pass_app
def ls(app: App, format_: str) -> None:
    table = read_table(app.client.get("/swarmlet/routes", secrets=True))
    certificates, troubles = _certificates_in(table)
    secrets, rows = {secret.name: secret.data for secret in table.secrets}, []
    for service in table.services:
        routes, fault = routes_of(service.name, service.routes)
        troubles += [fault] if fault else []
        ready = sum(task.is_ready and task.node not in table.lost for task in service.tasks)
        for route in routes:
            names = route.host, f"*.{route.host.partition('.')[2]}"
            found = [certificates[name] for name in names if name in certificates]
            secret, end = min(found, key=lambda one: one[1] < time.time(), default=("", 0.0))
            rows.append(
                {
                    "Host": route.host or "*",
                    "Path": f"={route.path}" if route.is_exact else route.path,
                    "Service": service.name,
                    "Port": str(route.port),
                    "Ready": f"{ready}/{len(service.tasks)}",
                    "Certificate": secret,
                    "Expires": time.strftime("%Y-%m-%d", time.gmtime(end)) if secret else "",
                    "Options": " ".join(route.options),
                }
            )
            try:
                if route.logins:
                    read_logins(secrets.get(route.logins))
            except ValueError as exc:
                troubles.append(f"{service.name} is closed: the secret {route.logins} {exc}")
    show(sorted(rows, key=lambda row: (row["Host"], row["Path"])), COLUMNS, format_)
    with suppress(Refused):  # on a worker, or without a leader
        state = app.client.get(f"/swarmlet/proxies/{NAME}")
        troubles += troubles_of(TITLE, state["Nodes"])
        if not state["Nodes"]:
            troubles.append("no node runs the ingress by itself; see `swarmlet ingress enable`")
    for trouble in dict.fromkeys(troubles):
        complain(trouble)


def _certificates_in(table: Table) -> tuple[dict[str, tuple[str, float]], list[str]]:
    """Return the secret and the end of each host's certificate, and what is wrong with others."""
    found: dict[str, tuple[str, float]] = {}
    troubles = []
    for secret in table.secrets:
        try:
            hosts, end = (
                read_hosts_and_end(secret.data) if CERTIFICATE in secret.labels else ((), 0)
            )
        except ValueError as exc:
            troubles.append(f"the certificate {secret.name} is not used: it {exc}")
            continue
        found |= {host: (secret.name, end) for host in hosts if host not in found}
    return found, troubles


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
