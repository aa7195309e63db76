"""Where the layers of a container or an image are on the disk, as Docker's GraphDriver. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarmlet.fields.reader import without_empty


def write_graph_driver(layers: Sequence[str], work: str = "") -> dict[str, Any]:
    """*layers* has the topmost first. There is no MergedDir: nothing is mounted on the host."""
    upper, *lower = layers or ("",)
    data = without_empty({"LowerDir": ":".join(lower), "UpperDir": upper, "WorkDir": work})
    return {"Name": "overlayfs", "Data": data or None}
