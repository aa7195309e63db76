"""`swarmlet net`: check | exposed: whether networks work, and what the world can reach."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure, progress
from swarmlet.cli.base import format_option
from swarmlet.cli.declare import argument, command, pass_app
from swarmlet.cli.output import show

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: Nodes that are asked at a time. Each takes seconds over a long line, or where a hop is broken.
NODES_AT_ONCE = 8
FAULTS = (
    ("FROM", "From"),
    ("NETWORK", "Network"),
    ("TO", "To"),
    ("ENDS AT", "Hop"),
    ("LIKELY CAUSE", "Advice"),
)
EXPOSED = (
    ("NODE", "Node"),
    ("PORT", "Port"),
    ("ADDRESS", "Address"),
    ("ANSWERS", "Target"),
    ("RULE", "Rule"),
)


@command()
@format_option
@argument("network", required=False)
@pass_app
def check(app: App, network: str | None, format_: str) -> None:
    """Check whether every node reaches all others, and all that is on networks.

    swarmlet net check shop

    It tests the other hosts, each container by address and name, gateways, virtual IPs, large
    packets and published ports: from every node if this one is a manager, else from this host. The
    exit code is 1 if something does not work.
    """
    if network:
        network = app.client.get(f"/networks/{network}")["Name"]  # or refuse it
    faults = []
    for name, found in _ask_nodes(app, "check", network=network or None):
        for note in found.get("Notes", ()):
            progress(f"{name}: {note}")
        count = len(found["Faults"])
        if not found["Ways"]:
            progress(f"{name}: nothing to try{f' on network {network}' if network else ''}")
        elif found["Ways"] == 1:
            progress(f"{name}: one way tried, it {'does not work' if count else 'works'}")
        else:
            verdict = f"{count} do not work" if count > 1 else "one does not work"
            progress(f"{name}: {found['Ways']} ways tried, {verdict if count else 'all work'}")
        faults += [{"From": name, **fault} for fault in found["Faults"]]
    if faults or format_:
        show(faults, FAULTS, format_)
    if faults:
        raise Failure("not everything works: above is where each way ends")


@command()
@format_option
@pass_app
def exposed(app: App, format_: str) -> None:
    """List the ports by which the world can reach the nodes, and by which rule.

    swarmlet net exposed

    On a manager it lists those of all nodes. A firewall may let less through.
    """
    rows = [
        {**row, "Node": name, "Port": _ports_of(row)}
        for name, found in _ask_nodes(app, "exposed")
        for row in found
    ]
    show(rows, EXPOSED, format_)


def _ports_of(row: dict[str, Any]) -> str:
    last = f"-{row['LastPort']}" if "LastPort" in row else ""
    return f"{row['Port']}{last}/{row['Protocol']}" if row["Port"] else "all"


def _ask_nodes(app: App, what: str, **query: Any) -> Any:
    """Yield each node's name with its answer, in the order of the list."""
    info = app.client.get("/info")
    if not info["Swarm"].get("ControlAvailable"):
        yield info["Name"], app.client.get(f"/swarmlet/net/{what}", **query)
        return
    from concurrent.futures import Future
    from contextlib import closing
    from threading import Semaphore, Thread

    from swarmlet.api.client import Refused

    def ask(node: str, answer: Future[Any]) -> None:
        with turns, closing(App(app.host)) as own:
            try:
                answer.set_result(own.client.get(f"/swarmlet/net/{what}", node=node, **query))
            except Exception as exc:
                answer.set_exception(exc)

    turns = Semaphore(NODES_AT_ONCE)
    nodes = app.client.get("/nodes")
    answers: dict[str, Future[Any]] = {
        node["ID"]: Future() for node in nodes if node["Status"]["State"] == "ready"
    }
    for asked in answers.items():
        Thread(target=ask, args=asked, daemon=True).start()  # Ctrl-C would wait for a pool
    for node in nodes:
        name = node["Description"]["Hostname"]
        if node["ID"] not in answers:
            progress(f"{name}: left out, it is {node['Status']['State']}")
            continue
        try:
            yield name, answers[node["ID"]].result()
        except Refused as exc:
            progress(f"{name}: not asked: {exc}")
