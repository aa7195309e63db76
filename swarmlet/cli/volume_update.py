"""`swarmlet volume update | promote | adopt`: replicated volumes, and conversions."""

from __future__ import annotations

from swarmlet.cli.app import App, Misuse, complain, emit
from swarmlet.cli.common import own_or
from swarmlet.cli.declare import Between, Choice, argument, command, option, pass_app
from swarmlet.cli.volume_operation import carry_out
from swarmlet.client.volumes import REPLICATED, find_replicated


@command()
@option(
    "--copies",
    type=Between(0, 3),
    help="Number of copies. It converts a plain volume, and 0 converts back.",
)
@option("--size", metavar="SIZE", help="Size of a replicated volume, such as 20g. It only grows.")
@option(
    "--failover",
    type=Choice("auto", "manual"),
    help="manual: the writer goes on without managers, and only `volume promote` replaces it.",
)
@argument("name", metavar="VOLUME")
@pass_app
def update(app: App, name: str, copies: int | None, size: str | None, failover: str | None) -> None:
    """Change the copies or the size of a replicated volume, or convert a volume. On a manager.

    A conversion stops the volume's replicas while it copies the files. Ctrl-C cancels it. If the
    command is killed, the swarm goes on: repeat it to see how far it is.

    swarmlet volume update --size 20g data
    swarmlet volume update --copies 2 --size 10g data
    """
    if not name or "/" in name:
        raise Misuse(f"{name!r} is not the name of a volume")
    if copies is None and not (size or failover):
        raise Misuse("nothing to change; give --copies, --size or --failover")
    if copies == 0 and (size or failover):
        raise Misuse("--copies 0 makes a plain volume, which has no --size or --failover")
    client, volume = app.client, find_replicated(app.client, name)
    if volume and copies != 0 and not volume["Status"]["HeldBy"]:
        changes = {"copies": copies, "size": size, "failover": failover}
        for warning in client.post(f"{REPLICATED}/{name}/update", **changes).get("Warnings") or ():
            complain(f"swarmlet: {warning}")
    else:
        carry_out(client, "update", name, Copies=copies, Size=size, Failover=failover)
    emit(name)


@command()
@option("-f", "--force", is_flag=True, help="Accept the loss that the command names.")
@option(
    "--allow-inconsistent",
    is_flag=True,
    help="With --force, also take a copy that was catching up, and mixes old and new blocks.",
)
@argument("name", metavar="VOLUME")
@argument("node")
@pass_app
def promote(app: App, name: str, node: str, force: bool, allow_inconsistent: bool) -> None:
    """Use a node's copy of a replicated volume whose writer is lost, even if that copy is stale.

    Run it on a manager. Without --force it only says what would be lost, if anything would.

    swarmlet volume promote data h2
    """
    if not (name and node) or "/" in name:
        raise Misuse("give the name of a volume and that of a node")
    path = f"{REPLICATED}/{name}/promote"
    flags = {"force": force or None, "inconsistent": allow_inconsistent or None}
    if lost := app.client.post(path, node=own_or(app, node), **flags)["Lost"]:
        complain(f"swarmlet: lost: {lost}")
    emit(name)


@command()
@option("--name", "new_name", default="", help="Give the volume this name.")
@argument("name", metavar="VOLUME")
@argument("node", default="")
@pass_app
def adopt(app: App, name: str, node: str, new_name: str) -> None:
    """Make a replicated volume of a copy that this swarm does not know, as after `leave`.

    Run it on a manager. It takes the newest copy, or that on NODE, and rebuilds the others from it.

    swarmlet volume adopt data
    """
    if not name or "/" in name:
        raise Misuse("give the name of a volume")
    asked = {"node": node and own_or(app, node), "name": new_name}
    name = app.client.post(f"{REPLICATED}/{name}/adopt", **asked)["Name"]
    writer = app.client.get(f"{REPLICATED}/{name}")["Status"]["Node"]
    complain(f"swarmlet: the copy on node {writer} is used")
    emit(name)
