"""What the options of Docker's `local` driver say of a volume. Pure."""

from __future__ import annotations

from collections.abc import Mapping


def is_of_one_node(options: Mapping[str, str]) -> bool:
    """A device is the node's own if it is a disk or a folder: not `:/export` or `//host/share`."""
    device = options.get("device", "/")
    return device.startswith("/") and not device.startswith("//")
