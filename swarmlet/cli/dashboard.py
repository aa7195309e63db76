"""`swarmlet dashboard`: enable, disable, status, invite, invitations, ca."""

from __future__ import annotations

lazy from urllib.parse import quote

from swarmlet.cli.app import App, Failure, complain, emit
from swarmlet.cli.common import format_option, quiet_option
from swarmlet.cli.declare import Choice, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.cli.proxies import (
    explain_root,
    finish_option,
    overlap_option,
    print_root,
    rotate_option,
    settings_of,
    troubles_of,
    wait_for_nodes,
)
from swarmlet.cli.settings import setting_options
from swarmlet.cli.user import rights, sites_option
from swarmlet.sitefile.table import DASHBOARD, write_document
lazy from swarmlet.cli.history import when
lazy from swarmlet.model.proxies import parse_listen
lazy from swarmlet.streams.addresses import format_address

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

NAME, TITLE = "dashboard", "the dashboard"
PATH = f"/swarmlet/proxies/{NAME}"


@command()
@setting_options(*DASHBOARD)
@pass_app
def enable(app: App, **values: Any) -> None:
    """Run the dashboard on the managers, and print its address.

    If the swarm has no admin yet, it also prints a one-time link that creates one. Run it again,
    with all flags, to change the settings.

    swarmlet dashboard enable
    swarmlet dashboard enable --name swarm.example.com --listen :8443
    """
    document = write_document(DASHBOARD, values)
    settings_of(NAME, document)
    app.client.post(PATH, document)
    show_enabled(app)


def show_enabled(app: App) -> None:
    """Wait until it serves, and say how to get in. Raises Failure."""
    found = wait_for_nodes(app, PATH, lambda found: "Fingerprint" in found)
    address = _show(app, found, "it stays enabled, and keeps trying; --listen chooses another port")
    if not found["Settings"]["Certificate"]:
        explain_root(app, NAME)
    if not any(user["Role"] == "admin" for user in app.client.get("/swarmlet/users")):
        emit("\nOpen this link to create the first admin. It works once, and expires in 24 hours:")
        emit(_invitation(app, address, "admin"))


@command(help="Stop the dashboard on all nodes. Its users stay.\n\nswarmlet dashboard disable")
@pass_app
def disable(app: App) -> None:
    app.client.delete(PATH)


@command()
@pass_app
def status(app: App) -> None:
    """Show the dashboard's address, its certificate's fingerprint, and where it runs.

    swarmlet dashboard status
    """
    _show(app, _enabled(app), "")


@command()
@option(
    "--role",
    type=Choice("viewer", "operator", "admin"),
    default="viewer",
    help="What the new user may do.",
)
@sites_option
@pass_app
def invite(app: App, role: str, sites: str | None) -> None:
    """Print a one-time link at which somebody chooses a name and a password.

    swarmlet dashboard invite --role operator
    """
    emit(_invitation(app, _address(app, _enabled(app)), role, sites))


@command()
@option("--revoke", default="", metavar="ID", help="Make the link of this invitation stop working.")
@format_option
@quiet_option
@pass_app
def invitations(app: App, revoke: str, format_: str, quiet: bool) -> None:
    """List the invitations that can still be used, or revoke one.

    swarmlet dashboard invitations
    """
    if revoke:
        app.client.delete(f"/swarmlet/invitations/{quote(revoke, safe='')}")
        emit(revoke)
        return
    rows = [
        {**one, "By": one["By"] or "root", "Expires": when(one["ExpiresAt"])}
        for one in app.client.get("/swarmlet/invitations")
    ]
    columns = (
        ("ID", "ID"),
        ("ROLE", "Role"),
        ("SITES", "Sites"),
        ("INVITED BY", "By"),
        ("EXPIRES", "Expires"),
    )
    show(rows, columns, format_, quiet=quiet)


@command()
@rotate_option
@overlap_option
@finish_option
@pass_app
def ca(app: App, rotate: bool, overlap: int | None, finish: bool) -> None:
    """Print the root of the swarm's CA for web sites, for browsers to trust, or replace it.

    swarmlet dashboard ca > site-root.crt
    """
    if _enabled(app)["Settings"]["Certificate"]:
        raise Failure("the dashboard has a certificate of your own, which the swarm has not signed")
    print_root(app, NAME, rotate=rotate, overlap=overlap, finish=finish)


def _enabled(app: App) -> Any:
    found = app.client.get(PATH)
    if not found["Enabled"]:
        raise Failure("the dashboard is off; `swarmlet dashboard enable` starts it")
    return found


def _show(app: App, found: Any, advice: str) -> str:
    """Return the address. Raises Failure if no manager serves."""
    for trouble in troubles_of(TITLE, found["Nodes"]):
        complain(trouble)
    if not (running := [node["Name"] for node in found["Nodes"] if node["State"] == "running"]):
        raise Failure(advice)
    emit(f"Address:      {(address := _address(app, found))}")
    emit(f"Runs on:      {', '.join(running)}")
    emit(f"Fingerprint:  SHA-256 {found.get('Fingerprint', 'not known yet')}")
    if not found["Settings"]["Certificate"]:
        emit("Browsers warn until they trust the root that `swarmlet dashboard ca` prints.")
    return address


def _address(app: App, found: Any) -> str:
    """Prefer a name that the user gave, then a floating IP, then a manager that serves."""
    settings = found["Settings"]
    bound, port = parse_listen(settings["Listen"], "--listen")
    certified = found.get("Hosts", settings["Hosts"])
    names = (
        certified if settings["Certificate"] else [n for n in settings["Hosts"] if n in certified]
    )
    hosts = [name for name in names if not name.startswith("*")]
    hosts += [bound] if bound not in ("", "0.0.0.0", "::") else []
    hosts += (one["Address"] for one in app.client.get("/swarmlet/floating-ips") if one["Holder"])
    if not hosts:
        first = min(found["Nodes"], key=lambda node: node["State"] != "running")
        hosts.append(app.client.get(f"/nodes/{first['ID']}")["Status"]["Addr"])
    return f"https://{format_address((hosts[0], port)).removesuffix(':443')}"


def _invitation(app: App, address: str, role: str, sites: str | None = None) -> str:
    """The token is in the fragment, which a browser sends to no server."""
    token = app.client.post("/swarmlet/invitations", rights(role, sites))["Token"]
    return f"{address}/ui/welcome#{token}"
