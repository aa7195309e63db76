"""What `swarmlet ingress`, `function` and `dashboard` share: enabling their proxies on nodes."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure, Misuse, complain, emit, progress
from swarmlet.cli.declare import Parsed, declared, option
from swarmlet.cli.settings import option_for
from swarmlet.client.waiting import looks
from swarmlet.sitefile import table
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.client.sync import Refused
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.model.proxies import NO_HTTP2, read_proxy

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from swarmlet.model import Proxy

#: Seconds for the nodes to start a proxy.
WAIT_SECONDS = 30.0
CA_PATH = "/swarmlet/ingress/ca"

node_label_option = declared(option_for(table.NODE_LABEL))
trusted_option = declared(option_for(table.TRUSTED_PROXIES, "proxies"))
access_log_option = declared(option_for(table.ACCESS_LOG))
rotate_option = option(
    "--rotate", is_flag=True, help="Make a new root, for the names and domains in use now."
)
overlap_option = option(
    "--overlap",
    type=Parsed(parse_duration, "duration"),
    help="With --rotate: how long the old root stays valid (default 720h); 0 if its key is stolen.",
)
finish_option = option("--finish", is_flag=True, help="End the old root's validity now.")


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
        is_port = any(node["Error"] not in ("", NO_HTTP2) for node in nodes)
        advice = "; --listen chooses another port" if is_port else ""
        raise Failure(f"{title} stays enabled, and keeps trying{advice}")


def wait_for_nodes(app: App, path: str, is_whole: Callable[[Any], bool] = bool) -> Any:
    """Return the proxy's document once no node is starting it, and the document *is_whole*."""
    for _ in looks(app.client, "proxy", "node", seconds=WAIT_SECONDS):
        found = app.client.get(path)
        if all(node["State"] != "starting" for node in found["Nodes"]) and is_whole(found):
            break
    return found


def troubles_of(title: str, nodes: list[dict[str, str]]) -> list[str]:
    reasons = {"starting": "it has not started yet", "unreachable": "the node does not answer"}
    return [
        f"{title} does not serve on {node['Name']}: {node['Error'] or reasons.get(node['State'])}"
        for node in nodes
        if node["State"] != "running"
    ]


def print_root(app: App, group: str, *, rotate: bool, overlap: int | None, finish: bool) -> None:
    """Carry out `ca` of the command *group*. Only the root goes to standard output."""
    if rotate and finish:
        raise Misuse("--finish ends an earlier --rotate; for a new root at once, add --overlap 0")
    if overlap is not None and not rotate:
        raise Misuse("--overlap needs --rotate")
    if rotate:
        app.client.post(f"{CA_PATH}/rotate", {} if overlap is None else {"Overlap": overlap})
    elif finish:
        app.client.post(f"{CA_PATH}/finish", {})
    root = app.client.get(CA_PATH)
    print(root["Certificate"], end="")
    if rotate:
        until = root["OverlapUntil"][:16].replace("T", " ")
        old = f"stays valid until {until} UTC" if until else "is no longer valid"
        progress(f"{_permitted(root)} Install it on every device: the old root {old}.")
    for warning in names_left_out(root, group):
        complain(warning)


def explain_root(app: App, group: str) -> None:
    """After `enable`: say which names the root permits, once the leader has made it."""
    for _ in looks(app.client, "issuer_key", seconds=WAIT_SECONDS):
        try:
            root = app.client.get(CA_PATH)
            break
        except Refused as exc:
            if exc.status != 404:
                raise
    else:
        root = app.client.get(CA_PATH)
    if root.get("Permitted") is not None:
        emit(_permitted(root))
        emit("A --domain that you add later means a new root on every device.")
    for warning in names_left_out(root, group):
        complain(warning)


def _permitted(root: Any) -> str:
    names = root["Permitted"]
    listed = ", ".join(names[:10]) + (f" and {len(names) - 10} more" if len(names) > 10 else "")
    others = f", and {listed}" if names else ""
    return f"The root permits private addresses, private domains such as .lan{others}."


def names_left_out(root: Any, group: str) -> list[str]:
    """Return the warning, if certificates lack a name because of the root's constraints."""
    if not (names := ", ".join(root.get("LeftOut") or ())):
        return []
    advice = f"`swarmlet {group} ca --rotate` makes a new root, which every device must install"
    if root["OverlapUntil"]:
        advice = f"the old root is in use until `swarmlet {group} ca --finish`"
    return [f"the root does not permit {names}, so certificates leave that out; {advice}"]
