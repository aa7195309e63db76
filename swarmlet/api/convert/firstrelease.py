"""What release 0.1.0 showed where today's answers have null or nothing, as Docker's do. Pure.

Its command line still gets these: its templates fail on a missing field, and on `len` and `join`
of null.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarmlet.api.convert.hostconfigspelling import USUALLY_EMPTY
from swarmlet.docker.omitempty import BELOW
from swarmlet.http.exchange import Request

Fillings = Mapping[str, Any]


class _IfThere(dict[str, Any]):
    """Fillings of a part that was also missing in that release when it is missing today."""


_CHECK: Fillings = {"Healthcheck": _IfThere(BELOW[".Healthcheck"])}
_LISTS: Fillings = {name: [] for name in (*USUALLY_EMPTY, "MaskedPaths", "ReadonlyPaths")}
CONTAINER: Fillings = {"HostConfig": {**_LISTS, "PortBindings": {}}, "Config": _CHECK}
TASK_CONTAINER: Fillings = {
    "HostConfig": {**CONTAINER["HostConfig"], "Sysctls": {}},
    "Config": {**_CHECK, "StopSignal": "SIGTERM"},
}
IMAGE: Fillings = {"Config": {"Env": []}}
NETWORK: Fillings = {"IPAM": {"Config": []}}
TASK: Fillings = {"Spec": {"RestartPolicy": {"Window": 0}}}
_SPEC: Fillings = {"TaskTemplate": TASK["Spec"]}
SERVICE: Fillings = {"Spec": _SPEC, "PreviousSpec": _IfThere(_SPEC)}


def filled_for(request: Request, document: dict[str, Any], fillings: Fillings) -> dict[str, Any]:
    """Return *document*, with the *fillings* if that command line asks."""
    return _filled(document, fillings) if request.is_of_first_cli else document


def _filled(document: dict[str, Any], fillings: Fillings) -> dict[str, Any]:
    filled = dict(document)
    for name, filling in fillings.items():
        if (value := document.get(name)) is None and not isinstance(filling, _IfThere):
            filled[name] = filling
        elif isinstance(value, dict):
            filled[name] = _filled(value, filling)
    return filled
