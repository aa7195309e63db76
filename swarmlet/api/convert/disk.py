"""What takes room on a disk, in the two forms of Docker's `system df`. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from swarmlet.util.records import dataclass

Row: TypeAlias = dict[str, Any]

#: What each kind is called before API 1.52, and since then.
NAMES = {
    "image": ("Images", "ImageUsage"),
    "container": ("Containers", "ContainerUsage"),
    "volume": ("Volumes", "VolumeUsage"),
    "build-cache": ("BuildCache", "BuildCacheUsage"),
    "upload": ("Uploads", "UploadUsage"),  # ours, for clients that ask for it
}


@dataclass(frozen=True, slots=True)
class Usage:
    """The objects of one kind: how many are in use, their bytes, and those that pruning frees."""

    rows: list[Row]
    active: int
    size: int
    reclaimable: int

    @classmethod
    def of(
        cls, rows: list[Row], is_active: Callable[[Row], bool], size_of: Callable[[Row], int]
    ) -> Usage:
        """Of objects that share nothing."""
        idle = [row for row in rows if not is_active(row)]
        return cls(rows, len(rows) - len(idle), sum(map(size_of, rows)), sum(map(size_of, idle)))


def write_lists(usages: Mapping[str, Usage]) -> dict[str, Any]:
    """The older form, in which clients do the sums."""
    document: dict[str, Any] = {NAMES[kind][0]: usage.rows for kind, usage in usages.items()}
    for kind, name in (("image", "LayersSize"), ("build-cache", "BuilderSize")):
        if kind in usages:
            document[name] = usages[kind].size
    return document


def write_sums(usages: Mapping[str, Usage], *, with_items: bool) -> dict[str, Any]:
    return {
        NAMES[kind][1]: {
            "TotalCount": len(usage.rows),
            "ActiveCount": usage.active,
            "TotalSize": usage.size,
            "Reclaimable": usage.reclaimable,
            **({"Items": usage.rows} if with_items else {}),
        }
        for kind, usage in usages.items()
    }
