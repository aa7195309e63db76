"""`swarmlet … prune`: removes unused containers, images, networks, volumes and build cache."""

from __future__ import annotations

from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.common import ask, filters_query
from swarmlet.cli.declare import Parsed, command, option, pass_app
from swarmlet.docker.units import NO, human_size, parse_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import Any


def _parse_filter(text: str) -> tuple[str, str]:
    """`label=a=b`, `label!=a`, `until=24h`."""
    key, separator, value = text.partition("=")
    if not separator or not key.strip():
        raise ValueError(f"{text!r} is not a filter; write until=24h or label=key=value")
    return key.strip().lower(), value.strip()


_force = option("-f", "--force", is_flag=True, help="Do not ask for confirmation.")
_filters = option(
    "--filter",
    "filters",
    type=Parsed(_parse_filter, "key=value"),
    multiple=True,
    help="Remove only what matches, such as until=24h.",
)


def _ask(force: bool, warning: str) -> None:
    if not force:
        ask(f"WARNING! {warning}", unasked="--force")


def _prune(
    app: App,
    resource: str,
    filters: tuple[tuple[str, str], ...],
    *more: tuple[str, str],
    **asked: Any,
) -> Mapping[str, Any]:
    query = filters_query((*filters, *more))
    document: Mapping[str, Any] = app.client.post(
        f"/{resource}/prune", None, filters=query, **asked
    )
    return document


def _tell(title: str, names: Iterable[str]) -> None:
    names = list(names)
    if names:
        emit(f"Deleted {title}:")
        for name in names:
            emit(name)
        emit("")


def _tell_images(rows: Iterable[Mapping[str, str]]) -> None:
    _tell("Images", (f"{what.lower()}: {name}" for row in rows for what, name in row.items()))


def _total(freed: int) -> None:
    emit(f"Total reclaimed space: {human_size(freed)}")


@command()
@_filters
@_force
@pass_app
def prune_containers(app: App, filters: Any, force: bool) -> None:
    """Remove all stopped containers.

    swarmlet container prune --filter until=24h
    """
    _ask(force, "This will remove all stopped containers.")
    done = _prune(app, "containers", filters)
    _tell("Containers", done["ContainersDeleted"] or ())
    _total(done["SpaceReclaimed"])


@command()
@option("-a", "--all", "all_", is_flag=True, help="Remove unused images that have a name, too.")
@_filters
@_force
@pass_app
def prune_images(app: App, all_: bool, filters: Any, force: bool) -> None:
    """Remove images that have no name and that no container uses.

    swarmlet image prune --all
    """
    which = "all images without at least one container" if all_ else "all dangling images"
    _ask(force, f"This will remove {which}.")
    done = _prune(app, "images", filters, ("dangling", "false" if all_ else "true"))
    _tell_images(done["ImagesDeleted"] or ())
    _total(done["SpaceReclaimed"])


@command()
@option(
    "-a",
    "--all",
    "all_",
    is_flag=True,
    help="Remove volumes with a name, too, except those with options.",
)
@_filters
@_force
@pass_app
def prune_volumes(app: App, all_: bool, filters: Any, force: bool) -> None:
    """Remove anonymous volumes that no container uses.

    swarmlet volume prune
    """
    if all_ and any(key == "all" and value in NO for key, value in filters):
        raise Misuse("--all and --filter all=false exclude each other")
    which = "all" if all_ else "anonymous"
    _ask(force, f"This will remove {which} local volumes not used by at least one container.")
    done = _prune(app, "volumes", filters, *([("all", "true")] if all_ else []))
    _tell("Volumes", done["VolumesDeleted"] or ())
    _total(done["SpaceReclaimed"])


@command()
@_filters
@_force
@pass_app
def prune_networks(app: App, filters: Any, force: bool) -> None:
    """Remove networks that no container and no service uses.

    swarmlet network prune
    """
    _ask(force, "This will remove all custom networks not used by at least one container.")
    _tell("Networks", _prune(app, "networks", filters)["NetworksDeleted"] or ())


@command()
@option("-a", "--all", "all_", is_flag=True, hidden=True)  # no step counts as dangling here
@_filters
@_force
@option(
    "--keep-storage",
    "--reserved-space",
    "kept",
    type=Parsed(parse_size, "size"),
    default=None,
    help="Keep this much of what was used last, such as 2g.",
)
@pass_app
def prune_builds(app: App, all_: bool, filters: Any, force: bool, kept: int | None) -> None:
    """Remove the cached steps of builds, and the directories of RUN --mount=type=cache.

    swarmlet builder prune --filter until=72h
    """
    which = "some" if filters or kept else "all"
    _ask(force, f"This will remove {which} build cache: the next builds do those steps again.")
    _total(_prune(app, "build", filters, **{"keep-storage": kept})["SpaceReclaimed"])


@command()
@option("-a", "--all", "all_", is_flag=True, help="Remove unused images that have a name, too.")
@_filters
@_force
@option("--volumes", is_flag=True, help="Remove anonymous volumes, too.")
@pass_app
def prune_system(app: App, all_: bool, filters: Any, force: bool, volumes: bool) -> None:
    """Remove stopped containers, unused networks and unused images.

    swarmlet system prune
    """
    if volumes and any(key == "until" for key, _ in filters):
        raise Misuse('the "until" filter is not supported with "--volumes"')
    images = "all images without at least one container" if all_ else "all dangling images"
    kinds = ["all stopped containers", "all networks not used by at least one container", images]
    kinds += ["all anonymous volumes not used by at least one container"] if volumes else []
    kinds += ["unused build cache"]
    _ask(force, "This will remove:\n" + "".join(f"  - {kind}\n" for kind in kinds))
    freed = 0
    done = _prune(app, "containers", filters)
    _tell("Containers", done["ContainersDeleted"] or ())
    freed += done["SpaceReclaimed"]
    _tell("Networks", _prune(app, "networks", filters)["NetworksDeleted"] or ())
    if volumes:
        done = _prune(app, "volumes", filters)
        _tell("Volumes", done["VolumesDeleted"] or ())
        freed += done["SpaceReclaimed"]
    done = _prune(app, "images", filters, ("dangling", "false" if all_ else "true"))
    _tell_images(done["ImagesDeleted"] or ())
    freed += done["SpaceReclaimed"]
    freed += _prune(app, "build", filters)["SpaceReclaimed"]
    _total(freed)
