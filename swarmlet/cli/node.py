"""`swarmlet node`: ls, inspect, ps, update, promote, demote, rm."""

from __future__ import annotations

from contextlib import suppress

from swarmlet.cli.app import App, Failure, Misuse, complain, emit, progress
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    no_trunc_option,
    own_or,
    quiet_option,
    tasks_options,
)
from swarmlet.cli.declare import Choice, Parsed, argument, command, option, pass_app
from swarmlet.cli.output import facts, human_memory, inspect_each, show
from swarmlet.cli.quorum import warn_of_quorum
from swarmlet.client.sync import ClientError
from swarmlet.client.waiting import looks
from swarmlet.docker.parsing import parse_pair
lazy from swarmlet.cli.members import human_rtt
lazy from swarmlet.cli.service_show import show_tasks
lazy from swarmlet.cli.volume_move import move_all_off
lazy from swarmlet.cli.watch import watch_drain
lazy from swarmlet.client.updates import change

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

#: After a drain, for the tasks to start elsewhere. To copy a volume may take hours.
SETTLE_SECONDS = 10.0


COLUMNS = (
    ("ID", "IDMark"),
    ("HOSTNAME", "Hostname"),
    ("STATUS", "Status"),
    ("AVAILABILITY", "Availability"),
    ("MANAGER STATUS", "ManagerStatus"),
    ("ENGINE VERSION", "EngineVersion"),
)


@command()
@filter_option
@format_option
@quiet_option
@no_trunc_option
@option("--rtt", is_flag=True, help="Show the round-trip time to each node, too.")
@pass_app
def ls(app: App, filters: Any, format_: str, quiet: bool, no_trunc: bool, rtt: bool) -> None:
    """List the nodes of the swarm. * marks this node.

    swarmlet node ls
    """
    nodes = app.client.get("/nodes", filters=filters_query(filters))
    swarm = app.client.get("/info")["Swarm"]
    rows = [_row(n, swarm, no_trunc=no_trunc) for n in nodes]
    columns: tuple[tuple[str, str], ...] = COLUMNS
    if rtt:
        found = {member["ID"]: member for member in app.client.get("/swarmlet/members")}
        for row in rows:
            row["RTT"] = human_rtt(found[row["ID"]]["RTT"]) if row["ID"] in found else ""
        columns = (*COLUMNS, ("RTT", "RTT"))
    show(rows, columns, format_, quiet=quiet)
    if not (quiet or format_ or filters):
        warn_of_quorum(nodes)


def _row(
    document: Mapping[str, Any], swarm: Mapping[str, Any], *, no_trunc: bool
) -> dict[str, str]:
    """*swarm* is what `info` says of it."""
    manager = document.get("ManagerStatus") or {}
    status = "Leader" if manager.get("Leader") else manager.get("Reachability", "").capitalize()
    reason = document["Status"].get("Message", "") if manager else ""
    if reason and no_trunc:
        status += f" ({reason})"
    state = document["Status"]["State"].capitalize()
    faults = [
        f"{name.lower()} {fault}"
        for name in ("Address", "Clock", "Disk", "Host", "Ingress", "Release", "Tasks")
        if (fault := document["Status"].get(name))
    ]
    is_own = document["ID"] == swarm["NodeID"]
    root = (swarm.get("Cluster") or {}).get("TLSInfo")  # a worker is not told
    trusts = document["Description"].get("TLSInfo")
    tls = ("Ready" if trusts == root else "Needs Rotation") if trusts and root else "Unknown"
    return {
        "ID": document["ID"],
        "IDMark": f"{document['ID']} *" if is_own else document["ID"],
        "Self": "true" if is_own else "false",
        "Hostname": document["Description"]["Hostname"],
        "Status": f"{state} ({', '.join(faults)})" if faults else state,
        "Availability": _availability(document).capitalize(),
        "ManagerStatus": status,
        "TLSStatus": tls,
        "EngineVersion": document["Description"]["Engine"]["EngineVersion"],
    }


def _availability(document: Mapping[str, Any]) -> str:
    availability: str = document["Spec"]["Availability"]
    return f"{availability} (witness)" if document.get("Witness") else availability


@command()
@document_format_option
@option("--pretty", is_flag=True, help="Show text instead of JSON.")
@argument("nodes", metavar="self|NODE...", nargs=-1, required=True)
@pass_app
def inspect(app: App, nodes: tuple[str, ...], format_: str, pretty: bool) -> None:
    """Show details of nodes, as JSON.

    swarmlet node inspect --pretty self
    """
    inspect_each(
        nodes,
        lambda name: app.client.get(f"/nodes/{own_or(app, name)}"),
        format_,
        describe=_pretty if pretty else None,
    )


def _pretty(document: Mapping[str, Any]) -> list[str]:
    description = document["Description"]
    manager = document.get("ManagerStatus") or {}
    platform, resources = description["Platform"], description["Resources"]
    labels = document["Spec"].get("Labels") or {}
    rows = [
        ("ID", document["ID"]),
        ("Hostname", description["Hostname"]),
        ("Labels", " ".join(f"{k}={v}" for k, v in sorted(labels.items()))),
        ("Role", document["Spec"]["Role"]),
        ("State", document["Status"]["State"]),
        ("Availability", _availability(document)),
        ("Address", document["Status"]["Addr"]),
        ("Manager", f"{manager['Addr']}, {manager['Reachability']}" if manager else ""),
        ("Leader", "yes" if manager.get("Leader") else ""),
        ("Message", document["Status"].get("Message", "")),
        ("Platform", f"{platform['OS']}/{platform['Architecture']}"),
        ("CPUs", f"{resources['NanoCPUs'] / 1e9:g}"),
        ("Memory", human_memory(resources["MemoryBytes"])),
        ("Version", description["Engine"]["EngineVersion"]),
    ]
    return facts(rows)


@command()
@tasks_options
@argument("nodes", metavar="[self|NODE...]", nargs=-1)
@pass_app
def ps(app: App, nodes: tuple[str, ...], **options: Any) -> None:
    """List the tasks of nodes; of this node if none is named.

    swarmlet node ps h2
    """
    names = nodes or ("self",)
    show_tasks(app, "node", names, lambda name: f"/nodes/{own_or(app, name)}", **options)


_label_type = Parsed(parse_pair, "key=value")


@command()
@option(
    "--availability",
    type=Choice("active", "pause", "drain"),
    help="active: runs tasks; pause: gets no new ones; drain: its tasks move away.",
)
@option("--role", type=Choice("worker", "manager"), help="Make it a worker or a manager.")
@option(
    "--witness",
    type=Choice("true", "false"),
    help="true: drain this manager and let it only vote; false: make it an ordinary node, which "
    "stays drained until you change its availability.",
)
@option(
    "--label-add", "added", type=_label_type, multiple=True, help="Set a label, such as zone=north."
)
@option("--label-rm", "removed", multiple=True, metavar="KEY", help="Remove a label, by its key.")
@option(
    "--move-volumes",
    is_flag=True,
    help="Before a drain, move the plain volumes of its replicas to other nodes.",
)
@option("-d", "--detach", is_flag=True, help="Do not wait until the node is drained.")
@option("-q", "--quiet", is_flag=True, help="Show no progress.")
@argument("name", metavar="NODE")
@pass_app
def update(
    app: App,
    name: str,
    availability: str | None,
    role: str | None,
    witness: str | None,
    added: tuple[tuple[str, str], ...],
    removed: tuple[str, ...],
    move_volumes: bool,
    detach: bool,
    quiet: bool,
) -> None:
    """Change the availability, the role or the labels of a node.

    With --availability drain it names what will stop, waits until the node's tasks have left, and
    says whether the host can be switched off.
    Replicas with plain volumes on the node wait until it is active again, unless you give
    --move-volumes. Replicated volumes move by themselves.

    swarmlet node update --availability drain h2
    swarmlet node update --label-add zone=north h2
    """
    if witness == "true":
        if availability in ("active", "pause"):
            raise Misuse("a witness runs no tasks: leave out --availability")
        availability = "drain"
    if move_volumes and availability != "drain":
        raise Misuse("--move-volumes goes with --availability drain")
    changes = {"Availability": availability, "Role": role}
    document = app.client.get(f"/nodes/{own_or(app, name)}")
    missing = [key for key in removed if key not in (document["Spec"].get("Labels") or {})]
    if missing:
        raise Misuse(f"--label-rm: node {name} has no label {missing[0]!r}")
    if move_volumes:
        move_all_off(app.client, document["ID"])
    if availability == "drain":
        _warn_of_stops(app, document["ID"], name)
    update_node(app, document, {k: v for k, v in changes.items() if v}, added, removed, witness)
    if witness == "true" and not app.client.get(f"/nodes/{document['ID']}").get("Witness"):
        raise Failure(f"node {name} is drained, but no witness: upgrade all managers first")
    print(name, flush=True)
    if role and not quiet:
        _warn_of_quorum(app)
    if availability == "drain" and not detach:
        watch_drain(app.client, document["ID"], name, quiet=quiet)
        if not quiet:
            _tell_of_power(app, document["ID"], name)


def _drain_plan(app: App, node: str) -> Any:
    with suppress(ClientError):  # the drain goes on without it, as with a leader of 1.0.0
        return app.client.get(f"/swarmlet/nodes/{node}/drain")
    return None


def _warn_of_stops(app: App, node: str, name: str) -> None:
    for one in (_drain_plan(app, node) or {}).get("Effects", ()):
        if one["Reason"]:
            tasks = f"{one['Tasks']} task{'s' * (one['Tasks'] != 1)} of {one['Service']}"
            progress(f"warning: {tasks} cannot run until {name} is active again: {one['Reason']}")


def _tell_of_power(app: App, node: str, name: str) -> None:
    for _ in looks(app.client, "task", "volume", seconds=SETTLE_SECONDS, every=0.25):
        if not ((plan := _drain_plan(app, node)) and plan["Waiting"]):
            break
    if plan and plan["CanPowerOff"]:
        progress("; ".join([f"{name} can be switched off", *plan["Warnings"]]))
    elif plan:
        reasons = "; ".join([*plan["Blockers"], *plan["Waiting"]])
        progress(f"Do not switch {name} off yet: {reasons}. Repeat this command to check again.")


def update_node(
    app: App,
    document: Mapping[str, Any],
    changes: Mapping[str, Any],
    added: tuple[tuple[str, str], ...] = (),
    removed: tuple[str, ...] = (),
    witness: str | None = None,
) -> None:
    path = f"/nodes/{document['ID']}"

    def send(node: Mapping[str, Any]) -> None:
        labels = node["Spec"].get("Labels") or {}
        kept = {key: value for key, value in labels.items() if key not in removed} | dict(added)
        spec = {**node["Spec"], **changes, "Labels": kept}
        app.client.post(f"{path}/update", spec, version=node["Version"]["Index"], witness=witness)

    change(app.client, path, send, document)


def _set_role(app: App, name: str, role: str) -> None:
    document = app.client.get(f"/nodes/{own_or(app, name)}")
    if document["Spec"]["Role"] == role:
        emit(f"Node {name} is already a {role}.")
        return
    update_node(app, document, {"Role": role})
    verb = "promoted to" if role == "manager" else "demoted from"
    emit(f"Node {name} {verb} a manager in the swarm.")
    if document.get("Witness"):
        complain(f"Node {name} stays a witness and runs no tasks; see `node update --witness`.")


def _warn_of_quorum(app: App) -> None:
    with suppress(ClientError):  # this node may have just demoted itself
        warn_of_quorum(app.client.get("/nodes"), roles_changed=True)


@command()
@argument("nodes", metavar="NODE...", nargs=-1, required=True)
@pass_app
def promote(app: App, nodes: tuple[str, ...]) -> None:
    """Make workers managers.

    swarmlet node promote h2 h3
    """
    for_each(nodes, lambda name: _set_role(app, name, "manager"))
    _warn_of_quorum(app)


@command()
@argument("nodes", metavar="NODE...", nargs=-1, required=True)
@pass_app
def demote(app: App, nodes: tuple[str, ...]) -> None:
    """Make managers workers.

    swarmlet node demote h3
    """
    for_each(nodes, lambda name: _set_role(app, name, "worker"))
    _warn_of_quorum(app)


@command()
@option("-f", "--force", is_flag=True, help="Remove nodes that are not down, too.")
@argument("nodes", metavar="NODE...", nargs=-1, required=True)
@pass_app
def rm(app: App, nodes: tuple[str, ...], force: bool) -> None:
    """Remove nodes from the swarm.

    swarmlet node rm h3
    """

    def remove(name: str) -> None:
        app.client.delete(f"/nodes/{name}", force=force or None)
        emit(name)

    for_each(nodes, remove)
