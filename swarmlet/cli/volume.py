"""`swarmlet volume`: the volumes of this node, and on a manager those of other nodes too."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    own_or,
    quiet_option,
)
from swarmlet.cli.declare import (
    File,
    argument,
    command,
    option,
    pass_app,
    refused_flag,
    refused_option,
)
from swarmlet.cli.output import (
    ago,
    by_name,
    inspect_each,
    label_fields,
    parse_time,
    show,
)
from swarmlet.docker.parsing import parse_pairs
from swarmlet.docker.units import human_size
lazy from swarmlet.cli.archives import write_archive
lazy from swarmlet.client.sync import Unreachable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import IO, Any


COLUMNS = (("DRIVER", "Driver"), ("VOLUME NAME", "Name"))
#: Fields that Docker's list has for cluster volumes, and for `system df`.
NOT_LISTED = dict.fromkeys(("Availability", "Group", "Links", "Size", "Status"), "N/A")
SWARM_COLUMNS = (
    ("VOLUME NAME", "Name"),
    ("NODE", "Node"),
    ("COPIES", "Copies"),
    ("SIZE", "Size"),
    ("IN USE", "InUse"),
    ("SERVICES", "Services"),
    ("LAST BACKUP", "LastBackup"),
    ("STATUS", "Status"),
)


CLUSTER_VOLUMES = "cluster volumes are not supported; use --opt copies=2, or --opt type=nfs"


def _node_option[F: Callable[..., Any]](text: str) -> Callable[[F], F]:
    return option("--node", metavar="NODE", default=None, help=f"{text} Only on a manager.")


def _node_named(app: App, node: str) -> str:
    if not node or "/" in node:  # `--node "$UNSET"` must not mean this node
        raise Misuse(f"--node needs the name or ID of a node, not {node!r}")
    return own_or(app, node)


def _volumes_path(app: App, node: str | None, local: str = "/volumes") -> str:
    """The API's path of the volumes of *node*, or *local* if no node is named."""
    return local if node is None else f"/swarmlet/nodes/{_node_named(app, node)}/volumes"


def _archive_path(app: App, node: str | None, name: str) -> str:
    return f"{_volumes_path(app, node, '/swarmlet/volumes')}/{name}/archive"


def _refuse_cluster_volumes[F: Callable[..., Any]](function: F) -> F:
    for name in (
        "--availability",
        "--group",
        "--limit-bytes",
        "--required-bytes",
        "--scope",
        "--secret",
        "--sharing",
        "--topology-preferred",
        "--topology-required",
        "--type",
    ):
        function = refused_option(name, reason=CLUSTER_VOLUMES)(function)
    return function


@command()
@option("-d", "--driver", default="", help="Driver of the volume: local.")
@option(
    "-o", "--opt", "options", multiple=True, help="Set an option of the driver, such as type=nfs."
)
@option("--label", "labels", multiple=True, help="Set a label, such as zone=north.")
@option("--name", "named", default="", hidden=True)
@_refuse_cluster_volumes
@argument("name", metavar="[NAME]", default="")
@pass_app
def create(
    app: App,
    name: str,
    named: str,
    driver: str,
    options: tuple[str, ...],
    labels: tuple[str, ...],
) -> None:
    """Create a volume, and print its name.

    With the options copies (1 to 3) and size it is replicated, and survives the loss of a node.

    swarmlet volume create data
    swarmlet volume create --opt copies=2 --opt size=10g data
    swarmlet volume create --opt type=nfs --opt o=addr=nas.lan --opt device=:/export/data shared
    """
    if name and named and name != named:
        raise Misuse("the volume is named twice; give NAME or --name")
    try:
        body = {
            "Name": name or named,
            "Driver": driver,
            "DriverOpts": parse_pairs(options),
            "Labels": parse_pairs(labels),
        }
    except ValueError as exc:
        raise Misuse(str(exc)) from None
    emit(app.client.post("/volumes/create", body)["Name"])


@command()
@option("--all-nodes", is_flag=True, help="List the volumes of every node. Only on a manager.")
@_node_option("List the volumes of that node.")
@filter_option
@format_option
@quiet_option
@refused_flag("--cluster", reason=CLUSTER_VOLUMES)
@pass_app
def ls(
    app: App, all_nodes: bool, node: str | None, filters: Any, format_: str, quiet: bool
) -> None:
    """List the volumes of this node and the replicated ones, or those of all nodes.

    The filters are name, label, driver and dangling. With --all-nodes or --node there are also node
    and service, and a volume is dangling only if neither a container nor a service has it.

    swarmlet volume ls
    swarmlet volume ls --all-nodes --filter service=db
    """
    if all_nodes and node is not None:
        raise Misuse("--all-nodes and --node exclude each other")
    if node is not None:
        filters = (*filters, ("node", _node_named(app, node)))
    if all_nodes or node is not None:
        _list_in_swarm(app, filters, format_, quiet)
        return
    found = app.client.get("/volumes", filters=filters_query(filters))["Volumes"] or ()
    show(by_name(map(volume_row, found)), COLUMNS, format_, quiet=quiet, key="Name")


def _list_in_swarm(app: App, filters: Any, format_: str, quiet: bool) -> None:
    # Measuring reads every directory of every volume, so it is done only for sizes that are shown.
    is_table = format_ in ("", "table", "raw")
    size = not quiet if is_table else "Size" in format_ or "json" in format_
    found = app.client.get("/swarmlet/nodes/volumes", filters=filters_query(filters), size=size)
    rows = by_name(map(_swarm_row, found["Volumes"]))
    show(rows, SWARM_COLUMNS, format_, quiet=quiet, key="Name")
    for warning in found["Warnings"]:
        complain(f"swarmlet: {warning}")


def _swarm_row(document: dict[str, Any]) -> dict[str, Any]:
    size = "N/A" if document["Size"] is None else human_size(document["Size"])
    if "Capacity" in document:
        size += f" / {document['Options']['size']}"
    saved = document.get("LastBackup")
    return {
        **{key: document[key] for key in ("Driver", "Name", "Node", "NodeID", "Status")},
        "Copies": ",".join(copy["Node"] for copy in document.get("Copies", ())),
        "Health": document.get("Health", ""),
        "LastBackup": ago(parse_time(saved), time.time()) if saved else "none",
        **label_fields(document["Labels"]),
        "Size": size,
        "InUse": {True: "yes", False: "no", None: "N/A"}[document["InUse"]],
        "Services": ",".join(document["Services"]),
    }


def volume_row(document: dict[str, Any]) -> dict[str, Any]:
    return {
        **{key: document[key] for key in ("Driver", "Name", "Mountpoint", "Scope")},
        **label_fields(document["Labels"]),
        **NOT_LISTED,
    }


@command()
@document_format_option
@_node_option("Show volumes of that node.")
@argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_app
def inspect(app: App, names: tuple[str, ...], format_: str, node: str | None) -> None:
    """Show details of volumes, as JSON.

    swarmlet volume inspect data
    """
    path = _volumes_path(app, node)
    inspect_each(names, lambda name: app.client.get(f"{path}/{name}"), format_)


@command()
@option("-f", "--force", is_flag=True, help="Ignore volumes that do not exist.")
@_node_option("Remove volumes of that node.")
@argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_app
def rm(app: App, names: tuple[str, ...], force: bool, node: str | None) -> None:
    """Remove volumes, and all files in them.

    swarmlet volume rm data
    swarmlet volume rm --node h2 data
    """
    path = _volumes_path(app, node)

    def act(name: str) -> None:
        app.client.delete(f"{path}/{name}", force=force or None)
        emit(name)

    for_each(names, act)


@command()
@option(
    "-o", "--output", required=True, metavar="FILE", help="Archive to write; - is standard output."
)
@option(
    "--pause",
    is_flag=True,
    help="If the node has no space for a copy, keep the writers paused for the whole backup.",
)
@option(
    "--allow-stale", is_flag=True, help="Save this node's copy even if its service uses another."
)
@_node_option("Save a volume of that node to a file here.")
@argument("name", metavar="VOLUME")
@pass_app
def backup(
    app: App, name: str, output: str, pause: bool, allow_stale: bool, node: str | None
) -> None:
    """Save the files of a volume to a tar archive.

    The archive has all files as they were at one moment. They are copied while their containers
    run, and those that can write are paused only for the last changes.

    swarmlet volume backup data --output data.tar
    swarmlet volume backup --node h2 data --output data.tar
    """
    path = _archive_path(app, node, name)
    query = {"pause": pause or None, "stale": allow_stale or None}
    write_archive(output, lambda: _whole(app.client.stream("GET", path, query=query), node))


def _whole(pieces: Iterator[bytes], node: str | None) -> Iterator[bytes]:
    """Yield the *pieces* of a backup. Raises Failure if they break off."""
    try:
        yield from pieces
    except Unreachable:
        where = f"`swarmlet node ls` and the daemon's log on {node}" if node else "the daemon's log"
        raise Failure(f"the backup broke off before its end; see {where}, and try again") from None


@command()
@_node_option("Create the volume on that node, from a file here.")
@argument("name")
@argument("file", type=File("rb"))
@pass_app
def restore(app: App, name: str, file: IO[bytes], node: str | None) -> None:
    """Create a volume from an archive of `volume backup`; - is standard input.

    swarmlet volume restore data data.tar
    swarmlet volume restore --node h3 data data.tar
    """
    path = _archive_path(app, node, name)
    for _ in app.client.stream("PUT", path, body=file):
        pass
    emit(name)
