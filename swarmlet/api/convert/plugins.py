"""What a node has of what Docker has plugins for. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from swarmlet.model.validation import LOG_DRIVERS

PLUGINS: Mapping[str, Sequence[str]] = {
    "Volume": ["local"],
    "Network": ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"],
    "Log": [driver for driver in LOG_DRIVERS if driver != "none"],
}
