"""`swarmlet inspect | top | port | diff | stats | events`: commands that look at containers."""

from __future__ import annotations

import json
import sys
import threading
from datetime import datetime

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    format_option,
    moment,
    no_trunc_option,
)
from swarmlet.cli.declare import Choice, argument, command, option, pass_app
from swarmlet.cli.output import (
    compile_template,
    human_memory,
    inspect_each,
    place,
    render,
    short_id,
    show,
)
from swarmlet.cli.terminal import can_redraw
from swarmlet.docker.units import human_size
from swarmlet.util.numerals import is_number
lazy from swarmlet.cli.tasks import service_like_an_id
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import Any


#: Where things are looked for, in Docker's order.
PLACES = (
    ("container", "/containers/{}/json"),
    ("image", "/images/{}/json"),
    ("network", "/networks/{}"),
    ("volume", "/volumes/{}"),
    ("service", "/services/{}"),
    ("task", "/tasks/{}"),
    ("node", "/nodes/{}"),
    ("secret", "/secrets/{}"),
    ("config", "/configs/{}"),
)
KINDS = {0: "C", 1: "A", 2: "D"}
#: Statuses that mean "not of this kind": no such thing, or no swarm that could have it.
NOT_HERE = (400, 404, 406, 501, 503)
STATS_COLUMNS = (
    ("CONTAINER ID", "ID"),
    ("NAME", "Name"),
    ("CPU %", "CPUPerc"),
    ("MEM USAGE / LIMIT", "MemUsage"),
    ("MEM %", "MemPerc"),
    ("NET I/O", "NetIO"),
    ("BLOCK I/O", "BlockIO"),
    ("PIDS", "PIDs"),
)
#: Seconds between two readings.
INTERVAL = 1.0
CLEAR = "\033[2J\033[H"


@command()
@document_format_option
@option("-s", "--size", is_flag=True, help="Show the sizes of containers.")
@option(
    "--type",
    "kind",
    type=Choice(*(kind for kind, _ in PLACES)),
    help="Only look for objects of this type.",
)
@argument("names", metavar="CONTAINER|IMAGE|NETWORK|SERVICE|NAME...", nargs=-1, required=True)
@pass_app
def inspect(app: App, names: tuple[str, ...], format_: str, size: bool, kind: str | None) -> None:
    """Show details of containers, images, networks, volumes, or of what a swarm has, as JSON.

    swarmlet inspect --format '{{.State.Status}}' web
    """
    inspect_each(names, lambda name: _find(app, name, kind, size), format_)


def _find(app: App, name: str, kind: str | None, size: bool) -> Any:
    if kind is None and (service := service_like_an_id(app, name)) is not None:
        return service
    for each, path in PLACES:
        if kind not in (None, each):
            continue
        query = {"size": True} if size and each == "container" else {}
        try:
            return app.client.get(path.format(name), **query)
        except Refused as exc:
            if exc.status not in NOT_HERE or kind is not None:
                raise
    raise Failure(f"No such object: {name}")


@command(options_first=True, any_options=True)
@argument("container")
@argument("arguments", metavar="[PS OPTIONS]", nargs=-1)
@pass_app
def top(app: App, container: str, arguments: tuple[str, ...]) -> None:
    """Show the processes of a container.

    swarmlet top web
    """
    query = {"ps_args": " ".join(arguments) or None}
    found = app.client.get(f"/containers/{container}/top", **query)
    titles = found["Titles"]
    rows = [dict(zip(titles, row, strict=False)) for row in found["Processes"] or ()]
    show(rows, [(title, title) for title in titles], "")


@command()
@argument("container")
@argument("wanted", metavar="[PORT[/PROTO]]", default="")
@pass_app
def port(app: App, container: str, wanted: str) -> None:
    """Show the published ports of a container.

    swarmlet port web 80
    """
    found = app.client.get(f"/containers/{container}/json")["NetworkSettings"]["Ports"] or {}
    if not wanted:
        for target in sorted(found, key=lambda target: (int(target.partition("/")[0]), target)):
            for binding in found[target] or ():
                emit(f"{target} -> {place(binding['HostIp'], binding['HostPort'])}")
        return
    target = wanted if "/" in wanted else f"{wanted}/tcp"
    if not is_number(target.partition("/")[0]):
        raise Misuse(f"{wanted!r} is not a port; write 80 or 53/udp")
    if not found.get(target):
        raise Failure(f"no public port '{wanted}' published for {container}")
    for binding in found[target]:
        emit(place(binding["HostIp"], binding["HostPort"]))


@command()
@argument("container")
@pass_app
def diff(app: App, container: str) -> None:
    """Show which files of a container differ from its image: A added, C changed, D deleted.

    swarmlet diff web
    """
    for change in app.client.get(f"/containers/{container}/changes") or ():
        emit(f"{KINDS[change['Kind']]} {change['Path']}")


# Statistics.


@command()
@option(
    "-a", "--all", "all_", is_flag=True, help="Show all containers (default: only those that run)."
)
@format_option
@option("--no-stream", is_flag=True, help="Show the figures once and exit.")
@no_trunc_option
@argument("containers", metavar="[CONTAINER...]", nargs=-1)
@pass_app
def stats(
    app: App,
    containers: tuple[str, ...],
    all_: bool,
    format_: str,
    no_stream: bool,
    no_trunc: bool,
) -> None:
    """Show the CPU, memory and traffic of containers, every second.

    swarmlet stats web
    """
    before = _readings(app, containers, all_, no_trunc)
    live = not no_stream and can_redraw()
    pause = threading.Event()  # nobody sets it
    try:
        while True:
            pause.wait(INTERVAL)
            now = _readings(app, containers, all_, no_trunc)
            if live:
                sys.stdout.write(CLEAR)
            rows = [_stats_row(before.get(id_), now[id_], no_trunc) for id_ in now]
            show(rows, STATS_COLUMNS, format_)
            sys.stdout.flush()
            if no_stream:
                return
            before = now
    except KeyboardInterrupt:
        return


def _readings(
    app: App, names: tuple[str, ...], all_: bool, no_trunc: bool
) -> dict[str, dict[str, Any]]:
    short = not no_trunc or None
    if not names:
        readings = app.client.get("/swarmlet/stats", all=all_ or None, shortids=short)
    else:
        once = {"stream": False, "one-shot": True, "shortids": short}
        readings = [
            {**app.client.get(f"/containers/{name}/stats", **once), "asked": name} for name in names
        ]
    return {reading["id"]: reading for reading in readings}


def _stats_row(
    before: Mapping[str, Any] | None, now: Mapping[str, Any], no_trunc: bool
) -> dict[str, str]:
    memory = now["memory_stats"]
    used = memory.get("usage", 0) - memory.get("stats", {}).get("inactive_file", 0)
    limit = memory.get("limit", 0)
    networks = (now.get("networks") or {}).values()
    blocks = {row["op"]: row["value"] for row in now["blkio_stats"].get(BLOCKS) or ()}
    return {
        "ID": short_id(now["id"], no_trunc),
        "Container": now.get("asked") or short_id(now["id"], no_trunc),
        "Name": now["name"].removeprefix("/"),
        "CPUPerc": f"{_cpu_percent(before, now):.2f}%",
        "MemUsage": f"{human_memory(max(0, used))} / {human_memory(limit)}",
        "MemPerc": f"{100 * used / limit if limit else 0:.2f}%",
        "NetIO": _pair(sum(n["rx_bytes"] for n in networks), sum(n["tx_bytes"] for n in networks)),
        "BlockIO": _pair(blocks.get("read", 0), blocks.get("write", 0)),
        "PIDs": str(now["pids_stats"].get("current", 0)),
        # Percent of the last ten seconds in which some process waited: cpu, memory, disk.
        "Pressure": " / ".join(f"{p['some']:.1f}%" for p in now.get("pressure", {}).values()),
    }


BLOCKS = "io_service_bytes_recursive"


def _pair(first: int, second: int) -> str:
    return f"{human_size(first)} / {human_size(second)}"


def _cpu_percent(before: Mapping[str, Any] | None, now: Mapping[str, Any]) -> float:
    """Of one cpu: two that are busy are 200 %."""
    if before is None or "system_cpu_usage" not in before["cpu_stats"]:
        return 0.0
    if "system_cpu_usage" not in now["cpu_stats"]:
        return 0.0
    old, new = before["cpu_stats"], now["cpu_stats"]
    used = new["cpu_usage"]["total_usage"] - old["cpu_usage"]["total_usage"]
    passed = new["system_cpu_usage"] - old["system_cpu_usage"]
    return 100.0 * used / passed * new["online_cpus"] if used > 0 and passed > 0 else 0.0


# Events.


@command()
@filter_option
@option("--format", "format_", default="", help="Output format: json, or a template.")
@option(
    "--since", default="", help="Show what came after a time, such as 2026-01-02T13:23:37Z or 10m."
)
@option("--until", default="", help="Show what came before a time, and exit.")
@pass_app
def events(app: App, filters: Any, format_: str, since: str, until: str) -> None:
    """Follow the events of this node.

    swarmlet events --since 10m --filter container=web
    """
    template = compile_template(format_) if format_ not in ("", "json") else None
    query = {
        "filters": filters_query(filters),
        "strict": "1",
        "since": moment(since),
        "until": moment(until),
    }
    try:
        for line in lines_of(app.client.stream("GET", "/events", query=query)):
            event = json.loads(line)
            if template is not None:
                # Docker's older names, which only events of containers and images have.
                old = {} if "json" in format_ else dict.fromkeys(("status", "id", "from"), "")
                emit(render(template, {**old, **event}))
            else:
                emit(line.decode() if format_ == "json" else _event_line(event))
            sys.stdout.flush()
    except KeyboardInterrupt:
        return


def lines_of(pieces: Iterable[bytes]) -> Iterable[bytes]:
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(b"\n")
        yield from (line for line in lines if line.strip())


def _event_line(event: Mapping[str, Any]) -> str:
    at = datetime.fromtimestamp(event["timeNano"] / 1e9).astimezone().isoformat()
    attributes = event["Actor"]["Attributes"]
    text = ", ".join(f"{key}={attributes[key]}" for key in sorted(attributes))
    return f"{at} {event['Type']} {event['Action']} {event['Actor']['ID']} ({text})"
