"""Compose files from a dictionary in place of a disk."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from swarmlet.api.convert.network import read_network_spec, write_asked, write_network
from swarmlet.model import Network, NetworkId
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.translate import Stack, read_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.exportnote import completed
from swarmlet.stack.plan import Present


def sources(
    files: Mapping[str, str | bytes], variables: Mapping[str, str] | None = None
) -> Sources:
    def open_file(path: str) -> bytes:
        data = files.get(path.removeprefix("/"))
        if data is None:
            raise FileNotFoundError(2, "No such file or directory")
        return data.encode() if isinstance(data, str) else data

    return Sources(open_file, variables or {})


def read(
    files: Mapping[str, str | bytes] | str | bytes,
    *paths: str,
    variables: Mapping[str, str] | None = None,
    profiles: tuple[str, ...] = (),
    name: str = "shop",
) -> tuple[Stack, list[str]]:
    """The stack *name*, and what was said of the files; an empty one if they cannot be read."""
    content = files if isinstance(files, Mapping) else {"compose.yaml": files}
    findings = Findings()
    stack = Stack(name)
    try:
        paths = paths or ("compose.yaml",)
        stack = read_stack(name, paths, sources(content, variables), findings, profiles)
    except Unreadable as exc:
        findings.add(exc.finding)
    return stack, [str(one) for one in (*findings.refusals, *findings.remarks)]


def deployed(stack: Stack) -> Present:
    """What the API lists once *stack* is deployed."""

    def rows(kind: str) -> dict[str, Any]:
        found = {name: {"Name": name} for name in stack.external.get(kind, ())}
        found |= getattr(stack, f"{kind}s")
        if kind == "network":
            return {name: _shown(one) for name, one in found.items()}
        hidden = "Data" if kind == "secret" else ""
        return {
            name: {
                "ID": name,
                "CreatedAt": "",
                "Spec": {k: v for k, v in one.items() if k != hidden},
            }
            for name, one in found.items()
        }

    services = {name: {"Spec": completed(dict(spec))} for name, spec in stack.services.items()}
    return Present(rows("network"), rows("secret"), rows("config"), services)


def _shown(document: dict[str, Any]) -> dict[str, Any]:
    spec = read_network_spec({"Driver": "overlay", **document})
    subnet = spec.subnet or "10.0.1.0/24"
    network = Network(id=NetworkId(spec.name), spec=spec, subnet=subnet, gateway="", vni=1)
    return write_network(network) | write_asked(network)


def container(stack: Stack, service: str = "web") -> dict[str, Any]:
    found: dict[str, Any] = stack.services[f"shop_{service}"]["TaskTemplate"]["ContainerSpec"]
    return found


def mounted_files(stack: Stack, service: str = "web") -> dict[str, tuple[bytes, int]]:
    """The content and the mode of each config of a service, by its path in the container."""
    return {
        one["File"]["Name"]: (
            base64.b64decode(stack.configs[one["ConfigName"]]["Data"]),
            one["File"]["Mode"],
        )
        for one in container(stack, service).get("Configs", ())
    }
