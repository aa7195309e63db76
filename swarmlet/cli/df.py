"""`swarmlet system df`: disk usage."""

from __future__ import annotations

from swarmlet.cli.app import App, emit
from swarmlet.cli.common import format_option
from swarmlet.cli.container import container_row
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.image import image_rows
from swarmlet.cli.output import by_name, show, show_documents
from swarmlet.cli.volume import volume_row
from swarmlet.docker.units import human_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


DF_KINDS = {
    "Images": "ImageUsage",
    "Containers": "ContainerUsage",
    "Local Volumes": "VolumeUsage",
    "Build Cache": "BuildCacheUsage",
}
DF_COLUMNS = (
    ("TYPE", "Type"),
    ("TOTAL", "TotalCount"),
    ("ACTIVE", "Active"),
    ("SIZE", "Size"),
    ("RECLAIMABLE", "Reclaimable"),
)
#: What --verbose shows: each list with its title and its columns.
TABLES = {
    "Images": (
        "Images space usage:",
        (
            ("REPOSITORY", "Repository"),
            ("TAG", "Tag"),
            ("IMAGE ID", "ID"),
            ("CREATED", "CreatedSince"),
            ("SIZE", "Size"),
            ("SHARED SIZE", "SharedSize"),
            ("UNIQUE SIZE", "UniqueSize"),
            ("CONTAINERS", "Containers"),
        ),
    ),
    "Containers": (
        "Containers space usage:",
        (
            ("CONTAINER ID", "ID"),
            ("IMAGE", "Image"),
            ("COMMAND", "Command"),
            ("LOCAL VOLUMES", "LocalVolumes"),
            ("SIZE", "Size"),
            ("CREATED", "RunningFor"),
            ("STATUS", "Status"),
            ("NAMES", "Names"),
        ),
    ),
    "Volumes": (
        "Local Volumes space usage:",
        (("VOLUME NAME", "Name"), ("LINKS", "Links"), ("SIZE", "Size")),
    ),
}


@command()
@format_option
@option("-v", "--verbose", is_flag=True, help="Show each image, container and volume.")
@pass_app
def df(app: App, format_: str, verbose: bool) -> None:
    """Show the disk usage of images, containers, volumes and the steps of builds.

    swarmlet system df
    """
    document = app.client.get("/system/df", unmeasured=True, uploads=True, shortids=verbose or None)
    uploads = document.get("UploadUsage", {})
    if not verbose:
        rows = [_df_row(kind, document[key]) for kind, key in DF_KINDS.items()]
        if uploads.get("TotalCount"):
            rows.append(_df_row("Registry Uploads", uploads))
        show(rows, DF_COLUMNS, format_)
        return
    lists = _lists(document)
    if format_ not in ("", "table"):
        show_documents([lists], "{{json .}}" if format_ == "json" else format_)
        return
    for key, (title, columns) in TABLES.items():
        emit(f"{title}\n")
        show(lists[key], columns, "")
        emit("")
    emit(f"Build cache usage: {human_size(document['BuildCacheUsage']['TotalSize'])}")
    if uploads.get("TotalCount"):
        emit(f"Unfinished registry uploads: {human_size(uploads['TotalSize'])}")


def _df_row(kind: str, usage: Mapping[str, int]) -> dict[str, str]:
    size, free = usage["TotalSize"], usage["Reclaimable"]
    percent = f" ({min(100, 100 * free // size)}%)" if size else ""
    return {
        "Type": kind,
        "TotalCount": str(usage["TotalCount"]),
        "Active": str(usage["ActiveCount"]),
        "Size": human_size(size),
        "Reclaimable": f"{human_size(free)}{percent}",
    }


def _lists(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the rows that the commands `ls` have, with what each object takes."""
    return {
        "Images": [_image_row(one) for one in document["Images"] or ()],
        "Containers": [
            container_row(one, False) | {"Size": human_size(one.get("SizeRw", 0))}
            for one in document["Containers"] or ()
        ],
        "Volumes": by_name(map(_volume_row, document["Volumes"] or ())),
        "BuildCache": [_cache_row(one) for one in document["BuildCache"] or ()],
    }


def _image_row(image: dict[str, Any]) -> dict[str, str]:
    """One for all its names, so that the sizes add up."""
    shared = image["SharedSize"]
    sizes = {"SharedSize": human_size(shared), "UniqueSize": human_size(image["Size"] - shared)}
    return image_rows(image, False)[0] | sizes


def _volume_row(volume: dict[str, Any]) -> dict[str, Any]:
    """A volume with a file system of its own is not measured."""
    size, links = volume["UsageData"]["Size"], volume["UsageData"]["RefCount"]
    return volume_row(volume) | {
        "Links": str(links),
        "Size": "N/A" if size < 0 else human_size(size),
    }


def _cache_row(cache: Mapping[str, Any]) -> dict[str, str]:
    return {
        "ID": cache["ID"],
        "CacheType": cache["Type"],
        "Description": cache["Description"],
        "Size": human_size(cache["Size"]),
        "UsageCount": str(cache["UsageCount"]),
    }
