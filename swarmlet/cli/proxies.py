"""What `swarmlet ingress`, `function` and `dashboard` share: enabling their proxies on nodes."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.declare import option
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.model.proxies import read_proxy

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from swarmlet.model import Proxy

#: Seconds for the nodes to start a proxy, and between two looks whether they have.
WAIT_SECONDS, LOOK_EVERY = 30.0, 0.2

node_label_option = option(
    "--node-label",
    default="",
    metavar="KEY[=VALUE]",
    help="Run it only on the nodes with this label.",
)
trusted_option = option(
    "--trusted-proxy",
    "proxies",
    multiple=True,
    metavar="ADDRESS",
    help="Address or subnet of a proxy whose X-Forwarded-For is passed on.",
)
access_log_option = option("--access-log", is_flag=True, help="Log each request as a line of JSON.")


def settings_of(name: str, document: dict[str, Any]) -> Proxy:
    try:
        return read_proxy(name, document)
    except SpecError as exc:
        raise Misuse(str(exc)) from None


def enable_proxy(app: App, name: str, title: str, document: dict[str, Any]) -> None:
    """Store the settings, and wait until the nodes serve. Raises Failure if one cannot."""
    settings, path = settings_of(name, document), f"/swarmlet/proxies/{name}"
    app.client.post(path, document)
    nodes = wait_for_nodes(app, path)["Nodes"]
    if running := [node["Name"] for node in nodes if node["State"] == "running"]:
        places = " and ".join(filter(None, (settings.listen, settings.listen_tls)))
        emit(f"{title} listens at {places} on {', '.join(running)}")
    if not nodes:
        label = settings.node_label
        complain(
            f"{title} is enabled, but no node has the label {label}: "
            f"add it with `swarmlet node update --label-add {label} NODE`"
        )
    for trouble in troubles_of(title, nodes):
        complain(trouble)
    if any(node["State"] == "failed" for node in nodes):
        raise Failure(f"{title} stays enabled, and keeps trying; --listen chooses another port")


def wait_for_nodes(app: App, path: str, is_whole: Callable[[Any], bool] = bool) -> Any:
    """Return the proxy's document once no node is starting it, and the document *is_whole*."""
    until = time.monotonic() + WAIT_SECONDS
    while True:
        found = app.client.get(path)
        is_settled = all(node["State"] != "starting" for node in found["Nodes"])
        if (is_settled and is_whole(found)) or time.monotonic() >= until:
            return found
        time.sleep(LOOK_EVERY)  # noqa: TID251 (the command line has no event loop)


def troubles_of(title: str, nodes: list[dict[str, str]]) -> list[str]:
    reasons = {"starting": "it has not started yet", "unreachable": "the node does not answer"}
    return [
        f"{title} does not serve on {node['Name']}: {node['Error'] or reasons.get(node['State'])}"
        for node in nodes
        if node["State"] != "running"
    ]
