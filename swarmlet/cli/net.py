"""`swarmlet net`: check | exposed: whether networks work, and what the world can reach."""

from __future__ import annotations

lazy from concurrent.futures import Future
lazy from contextlib import closing, suppress
lazy from threading import Semaphore, Thread

from swarmlet.cli.app import App, Failure, progress
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import argument, command, pass_app
from swarmlet.cli.output import show
from swarmlet.docker.tasks import host_names
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: Nodes that are asked at a time. Each takes seconds over a long line, or where a hop is broken.
NODES_AT_ONCE = 8
#: Tasks that one request names.
ATTACHED_MAX = 100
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
    faults, with_ipv6 = [], []
    for name, found in _check_nodes(app, network or None):
        _tell(name, found, network)
        if found.get("IPv6"):
            with_ipv6.append((found["IPv6"], found["NodeID"], name))
        faults += [{"From": name, **fault} for fault in found["Faults"]]
    if len(with_ipv6) > 1:
        faults += _check_by_ipv6(app, sorted(with_ipv6))
    if faults or format_:
        show(faults, FAULTS, format_)
    if faults:
        raise Failure("not everything works: above is where each way ends")


def _check_nodes(app: App, network: str | None) -> Any:
    """Yield each node's name with what it has found.

    A node excuses silent tasks that are not ready. If their own nodes say that they are on the
    network, it is asked again.
    """
    attached: set[str] = set()
    unsure = []
    for name, found in _ask_nodes(app, "check", network=network):
        attached.update(found.get("Attached", ()))
        if found.get("Unheard"):
            unsure.append((name, found))
        else:
            yield name, found
    queries = {
        found["NodeID"]: {"network": network, "attached": ",".join(tasks[:ATTACHED_MAX])}
        for _, found in unsure
        if (tasks := sorted(attached.intersection(found["Unheard"])))
    }
    answers = _ask_each(app, "check", queries)
    for name, found in unsure:
        if again := answers.get(found["NodeID"]):
            with suppress(Refused):  # its first answer stands
                found.update(again.result())
        yield name, found


def _tell(name: str, found: Any, network: str | None = None) -> None:
    for note in found.get("Notes", ()):
        progress(f"{name}: {note}")
    count = len(found["Faults"])
    if not found["Ways"]:
        progress(f"{name}: nothing to try{f' on network {network}' if network else ''}")
    elif found["Ways"] == 1:
        progress(f"{name}: one way tried, it {'does not work' if count else 'works'}")
    else:
        verdict = f"{count} do not work" if count > 1 else "one does not work"
        progress(f"{name}: {found['Ways']} paths tested, {verdict if count else 'all work'}")


def _check_by_ipv6(app: App, nodes: list[tuple[str, str, str]]) -> Any:
    """Have each node try the published ports of the next, and yield the faults.

    A host's own connections do not meet its firewall as clients do. *nodes* are address, id and
    name; in that order most have a neighbour on their LAN.
    """
    pairs = list(zip(nodes, [*nodes[1:], nodes[0]], strict=True))
    answers = _ask_each(app, "check", {id_: {"ipv6": to[0]} for (_, id_, _), to in pairs})
    for (_, id_, name), (_, _, other) in pairs:
        way = f"{name} to {other} over IPv6"
        try:
            found = answers[id_].result()
        except Refused as exc:
            progress(f"{way}: not asked: {exc}")
            continue
        if found["Ways"]:
            _tell(way, found)
        elif found["Notes"]:
            progress(f"{way}: {found['Notes'][0]}")
        for fault in found["Faults"]:
            yield {"From": name, **fault, "To": f"{other} {fault['To']}"}


@command()
@format_option
@pass_app
def exposed(app: App, format_: str) -> None:
    """List the open ports of the nodes, and what has opened each.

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


def _ask_each(app: App, what: str, queries: dict[str, dict[str, Any]]) -> Any:
    """Return the future answer of each node, by its id as in *queries*."""

    def ask(node: str, answer: Future[Any]) -> None:
        with turns, closing(app.for_thread()) as own:
            try:
                found = own.client.get(f"/swarmlet/net/{what}", node=node, **queries[node])
                answer.set_result(found)
            except Exception as exc:
                answer.set_exception(exc)

    turns = Semaphore(NODES_AT_ONCE)
    answers: dict[str, Future[Any]] = {node: Future() for node in queries}
    for asked in answers.items():
        Thread(target=ask, args=asked, daemon=True).start()  # Ctrl-C would wait for a pool
    return answers


def _ask_nodes(app: App, what: str, **query: Any) -> Any:
    """Yield each node's name with its answer, in the order of the list."""
    info = app.client.get("/info")
    if not info["Swarm"].get("ControlAvailable"):
        yield info["Name"], app.client.get(f"/swarmlet/net/{what}", **query)
        return

    nodes = app.client.get("/nodes")
    # To a new leader all are unknown, and one that has lost the leader may have most to tell.
    up = (node["ID"] for node in nodes if node["Status"]["State"] != "down")
    answers = _ask_each(app, what, dict.fromkeys(up, query))
    names = host_names(nodes)
    for node in nodes:
        name = names[node["ID"]]
        if node["ID"] not in answers:
            progress(f"{name}: left out, it is {node['Status']['State']}")
            continue
        try:
            yield name, answers[node["ID"]].result()
        except Refused as exc:
            progress(f"{name}: not asked: {exc}")
    if all(answer.exception() for answer in answers.values()):
        raise Failure("no node could be asked")
