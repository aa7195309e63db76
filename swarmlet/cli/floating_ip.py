"""`swarmlet floating-ip`: add, ls, inspect, rm."""

from __future__ import annotations

from urllib.parse import quote

from swarmlet.cli.app import App, complain, emit
from swarmlet.cli.common import document_format_option, for_each, format_option, quiet_option
from swarmlet.cli.declare import argument, command, pass_app
from swarmlet.cli.output import inspect_each, show
from swarmlet.client.waiting import looks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

PATH = "/swarmlet/floating-ips"
COLUMNS = (("ADDRESS", "Address"), ("STATE", "State"), ("NODE", "Node"), ("STANDBYS", "Standbys"))
#: Seconds for the nodes to carry out a change.
WAIT_SECONDS = 10.0


def _path_of(address: str) -> str:
    return f"{PATH}/{quote(address, safe=':')}"


def _wait(app: App, is_done: Callable[[dict[str, Any]], bool]) -> bool:
    """Wait until *is_done* accepts the states by address; False if it does not in time."""
    return any(
        is_done({row["Address"]: row["State"] for row in app.client.get(PATH)})
        for _ in looks(app.client, "floating_ip", seconds=WAIT_SECONDS)
    )


@command(
    help="Add an address that one healthy node on its LAN holds at a time.\n\n"
    "swarmlet floating-ip add 192.168.1.10"
)
@argument("address")
@pass_app
def add(app: App, address: str) -> None:
    added = app.client.post(PATH, {"Address": address})["Address"]
    if not _wait(app, lambda states: states.get(added) == "held"):
        complain(f"no node holds {added} yet; are all nodes on its LAN drained?")
    emit(added)


@command(help="List floating IPs, and the nodes that hold them.\n\nswarmlet floating-ip ls")
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    rows = [
        {
            "Address": row["Address"],
            "State": "conflict" if row.get("Conflict") else row["State"],
            "Node": row["Holder"]["Name"] if row["Holder"] else "",
            "Standbys": str(len(row["Standbys"])),
        }
        for row in app.client.get(PATH)
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="Address")


@command(help="Show details of floating IPs, as JSON.\n\nswarmlet floating-ip inspect 192.168.1.10")
@document_format_option
@argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@pass_app
def inspect(app: App, addresses: tuple[str, ...], format_: str) -> None:
    inspect_each(addresses, lambda address: app.client.get(_path_of(address)), format_)


@command(help="Remove floating IPs.\n\nswarmlet floating-ip rm 192.168.1.10")
@argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@pass_app
def rm(app: App, addresses: tuple[str, ...]) -> None:
    def remove(address: str) -> None:
        app.client.delete(_path_of(address))
        _wait(app, lambda states: address not in states)
        emit(address)

    for_each(addresses, remove)
