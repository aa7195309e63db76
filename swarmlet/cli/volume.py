"""`swarmlet volume`: create, ls, inspect, rm, prune; of this node's own disk."""

from __future__ import annotations

from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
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
from swarmlet.cli.output import by_name, inspect_each, label_fields, show
from swarmlet.docker.parsing import parse_pairs
lazy from swarmlet.cli.archives import write_archive

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import IO, Any


COLUMNS = (("DRIVER", "Driver"), ("VOLUME NAME", "Name"))
#: Fields that Docker's list has for cluster volumes, and for `system df`.
NOT_LISTED = dict.fromkeys(("Availability", "Group", "Links", "Size", "Status"), "N/A")


CLUSTER_VOLUMES = (
    "cluster volumes are not supported; for one that all nodes share use --opt type=nfs"
)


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

    swarmlet volume create data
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
@filter_option
@format_option
@quiet_option
@refused_flag("--cluster", reason=CLUSTER_VOLUMES)
@pass_app
def ls(app: App, filters: Any, format_: str, quiet: bool) -> None:
    """List the volumes of this node.

    swarmlet volume ls
    """
    found = app.client.get("/volumes", filters=filters_query(filters))["Volumes"] or ()
    show(by_name(map(volume_row, found)), COLUMNS, format_, quiet=quiet, key="Name")


def volume_row(document: dict[str, Any]) -> dict[str, Any]:
    return {
        **{key: document[key] for key in ("Driver", "Name", "Mountpoint", "Scope")},
        **label_fields(document["Labels"]),
        **NOT_LISTED,
    }


@command()
@document_format_option
@argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_app
def inspect(app: App, names: tuple[str, ...], format_: str) -> None:
    """Show details of volumes, as JSON.

    swarmlet volume inspect data
    """
    inspect_each(names, lambda name: app.client.get(f"/volumes/{name}"), format_)


@command()
@option("-f", "--force", is_flag=True, help="Ignore volumes that do not exist.")
@argument("names", metavar="VOLUME...", nargs=-1, required=True)
@pass_app
def rm(app: App, names: tuple[str, ...], force: bool) -> None:
    """Remove volumes, and all files in them.

    swarmlet volume rm data
    """

    def act(name: str) -> None:
        app.client.delete(f"/volumes/{name}", force=force or None)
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
@argument("name", metavar="VOLUME")
@pass_app
def backup(app: App, name: str, output: str, pause: bool, allow_stale: bool) -> None:
    """Save the files of a volume to a tar archive.

    The archive has all files as they were at one moment. They are copied while their containers
    run, and those that can write are paused only for the last changes.

    swarmlet volume backup data --output data.tar
    """
    path = f"/swarmlet/volumes/{name}/archive"
    query = {"pause": pause or None, "stale": allow_stale or None}
    write_archive(output, lambda: app.client.stream("GET", path, query=query))


@command()
@argument("name")
@argument("file", type=File("rb"))
@pass_app
def restore(app: App, name: str, file: IO[bytes]) -> None:
    """Create a volume from an archive of `volume backup`; - is standard input.

    swarmlet volume restore data data.tar
    """
    path = f"/swarmlet/volumes/{name}/archive"
    for _ in app.client.stream("PUT", path, body=file):
        pass
    emit(name)
