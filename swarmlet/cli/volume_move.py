"""`swarmlet volume move`. The leader moves the volume, and this command shows how far it is."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import own_or
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.terminal import Meter
from swarmlet.cli.volume_operation import carry_out
from swarmlet.client.sync import Refused
from swarmlet.client.volumes import REPLICATED, find_replicated, list_volumes
from swarmlet.client.waiting import looks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.client.sync import Client

#: Seconds for which the writer of a replicated volume may keep it, before the user is told.
HANDOVER_SECONDS = 30.0


@command()
@option(
    "--from", "origin", metavar="NODE", default=None, help="Source, if several nodes have the name."
)
@option("--cancel", is_flag=True, help="Give up a move, and start its replicas again.")
@argument("name", metavar="VOLUME")
@argument("node")
@pass_app
def move(app: App, name: str, node: str, origin: str | None, cancel: bool) -> None:
    """Move a volume to another node, with the replicas that use it and their other volumes.

    Run it on a manager. The replicas stop only for the last changes. Ctrl-C cancels the move. If
    the command is killed, the swarm goes on: repeat it to see how far it is.

    swarmlet volume move data h2
    """
    for word in (name, node, origin):
        if word is not None and (not word or "/" in word):
            raise Misuse(f"{word!r} is not the name of a volume or a node")
    if origin is None and find_replicated(app.client, name):
        if cancel:
            app.client.post(f"{REPLICATED}/{name}/move")
        else:
            _move_replicated(app.client, name, own_or(app, node))
    else:
        nodes = {"Node": own_or(app, node), "From": origin and own_or(app, origin)}
        carry_out(app.client, "cancel-move" if cancel else "move", name, **nodes)
    emit(name)


def _move_replicated(client: Client, name: str, node: str) -> None:
    target = client.get(f"/nodes/{node}")["ID"]
    client.post(f"{REPLICATED}/{name}/move", node=target)
    waits_since = time.monotonic()
    with Meter(name) as meter:
        for _ in looks(client, "volume", every=0.5):
            status = client.get(f"{REPLICATED}/{name}")["Status"]
            if status["NodeID"] == target and status["Formatted"]:
                return
            if status["NodeID"] != target and status["MovingTo"] != target:
                raise Failure(f"the move was given up; see `swarmlet volume inspect {name}`")
            copy = next((one for one in status["Copies"] if one["NodeID"] == target), None)
            if copy is not None and copy["Progress"] is not None:
                meter.show(status["Size"] * copy["Progress"] // 100, status["Size"])
                waits_since = time.monotonic()
            elif time.monotonic() > waits_since + HANDOVER_SECONDS:
                if status["Health"] == "unavailable":
                    raise Failure(f"volume {name} moves once it is available: {status['Message']}")
                in_use = f"; it is in use on node {status['Node']}" if status["InUse"] else ""
                complain(f"still {status['Message']}{in_use}. The move goes on after Ctrl-C.")
                waits_since = time.monotonic()


def move_all_off(client: Client, node: str) -> None:
    """Move the plain volumes of all replicas that are bound to *node* to other nodes.

    Those with fewer bound replicas are tried first.
    """

    def bindings() -> list[Any]:
        services = client.get("/services")
        return [one for service in services for one in service.get("Bindings") or ()]

    done: set[str] = set()
    while row := next((b for b in bindings() if b["NodeID"] == node and b["Volumes"]), None):
        name, used, refusals = row["Volumes"][0], [one["NodeID"] for one in bindings()], []
        if name in done:
            raise Failure(f"volume {name} was moved, but a replica is still bound to the node")
        done.add(name)
        others = [one for one in client.get("/nodes") if one["ID"] != node]
        having = {one["NodeID"] for one in list_volumes(client) if one["Name"] in row["Volumes"]}
        for other in sorted(others, key=lambda one: (one["ID"] in having, used.count(one["ID"]))):
            query = {"volume": name, "source": node, "target": other["ID"]}
            try:
                client.post("/swarmlet/volume-moves/check", **query)
            except Refused as exc:
                refusals.append(str(exc))
                continue
            hostname = other["Description"]["Hostname"]
            is_unique = [one["Description"]["Hostname"] for one in others].count(hostname) == 1
            carry_out(client, "move", name, Node=hostname if is_unique else other["ID"], From=node)
            break
        else:
            why = "; ".join(dict.fromkeys(refusals)) or "the swarm has no other node"
            raise Failure(f"volume {name} cannot be moved, so the node is not drained: {why}")
