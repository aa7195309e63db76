"""The API's calls for the processes of a container and what they use: `top` and `stats`."""

from __future__ import annotations

import os
import pwd
import time
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from typing import Any

import trio

from swarmlet.api.containers.lookup import containers_in_turns, find_container, tell
from swarmlet.api.containers.queries import listed_ids
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.engine.errors import NoSuch, not_running
from swarmlet.engine.usage import Reading, sample
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Send,
    Streamed,
    as_json,
    json_list_response,
    json_object_response,
    json_response,
)
lazy from swarmlet.api.convert.stats import write_stats
lazy from swarmlet.engine.lookup import Found

# The processes of a container as `ps -ef` shows them, without ps: small hosts have none.
#
# Sync: call it in a worker thread. Reads /proc/<pid>/stat, status and cmdline (proc(5)); a process
# that ends meanwhile is left out.


FULL = "-ef"
TITLES = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
COMMAND_CHARACTERS_MAX = 4096
DAY = 86400


def read_processes(pids: Iterable[int]) -> tuple[list[str], list[list[str]]]:
    ticks = os.sysconf("SC_CLK_TCK")
    now = time.time()
    up = float(Path("/proc/uptime").read_text().split()[0])
    rows, owner = [], cache(_owner)  # each look-up reads /etc/passwd
    for pid in sorted(pids):
        try:
            rows.append(_row(pid, ticks, now, up, owner))
        except OSError, ValueError, IndexError:
            continue
    return list(TITLES), rows


def _row(pid: int, ticks: int, now: float, up: float, owner: Callable[[int], str]) -> list[str]:
    stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    name = stat[stat.index("(") + 1 : stat.rindex(")")]
    fields = stat[stat.rindex(")") + 2 :].split()  # from the third on
    command = Path(f"/proc/{pid}/cmdline").read_bytes()[:COMMAND_CHARACTERS_MAX]
    text = command.replace(b"\0", b" ").decode(errors="replace").strip() or f"[{name}]"
    used = (int(fields[11]) + int(fields[12])) / ticks
    lived = max(up - int(fields[19]) / ticks, 1e-9)
    return [
        owner(os.stat(f"/proc/{pid}").st_uid),
        str(pid),
        fields[1],
        str(min(99, int(100 * used / lived))),
        _started(now - lived, now),
        _terminal(int(fields[4])),
        f"{int(used) // 3600:02d}:{int(used) % 3600 // 60:02d}:{int(used) % 60:02d}",
        text if text.isprintable() else "".join(c if c.isprintable() else "?" for c in text),
    ]


def _owner(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _started(at: float, now: float) -> str:
    moment = time.localtime(at)
    return time.strftime("%H:%M" if now - at < DAY else "%b%d", moment)


def _terminal(device: int) -> str:
    """The terminal of a device number; the container's own are pts/N."""
    if device == 0:
        return "?"
    major, minor = os.major(device), os.minor(device)
    return f"pts/{minor}" if 136 <= major <= 143 else f"{major}:{minor}"


#: Seconds between two readings of a stream, and between those for a single answer.
INTERVAL, INTERVAL_ONCE = 1.0, 0.3
#: Streams that are due within the same tick are read together, which is cheaper.
TICK = 0.025
PS_SECONDS = 10.0
PS_ARGUMENTS_MAX = 20
#: Characters of a shell's syntax; ps needs none of them.
FOREIGN = set("`$;&|<>\\\"'()\n\0")


async def container_stats(call: Call) -> Answer:
    """What a container uses: now, or once a second.

    `docker stats` shows no figures of a container that it has heard nothing of for two seconds,
    counted from the head of the answer. So the head waits for the first of them, however long a
    busy host takes, and a client that streams gets them at a steady pace.
    """
    found = find_container(call.node, call.params["id"])
    stream = call.request.query.flag("stream", True)
    once = call.request.query.flag("one-shot")
    if stream and once:  # the client would wait for the end of a stream
        raise ApiError(400, "cannot have stream=true and one-shot=true; add stream=false")
    listed = {} if found.runs else listed_ids(call, found.id)
    id_ = listed.get(found.id, found.id)
    began = trio.current_time()
    first = await _read(call, found)
    if not stream:
        before = None
        if not once and first.stats is not None:
            await trio.sleep(INTERVAL_ONCE)
            before, first = first, await _read(call, find_container(call.node, found.id))
        return json_response(write_stats(id_, found.name, before, first))

    async def produce(send: Send) -> None:
        now, before, reading, due = found, None, first, began
        while True:
            document = write_stats(id_, now.name, before, reading)
            await send(as_json(document) + b"\n")
            due = max(due + INTERVAL, trio.current_time())
            await trio.sleep_until(due + -due % TICK)
            # What it was is looked up each time: it may have been removed, or started again.
            try:
                now = find_container(call.node, found.id)
            except NoSuch:
                return
            before, reading = reading, await _read(call, now)

    return Streamed(200, produce, (("Content-Type", "application/json"),))


async def all_stats(call: Call) -> Answer:
    """One reading of each container that runs, with *all* of the others as well."""
    wants_all = call.request.query.flag("all")
    candidates = await containers_in_turns(call.node, stopped=wants_all)
    containers = [found for found in candidates if wants_all or found.runs]
    readings = await sample(call.node.supervisor, [one.record for one in containers])
    ids = listed_ids(call) if wants_all else {}
    return await json_list_response(
        write_stats(ids.get(one.id, one.id), one.name, None, readings[one.id], brief=True)
        for one in containers
    )


async def _read(call: Call, found: Found) -> Reading:
    return (await sample(call.node.supervisor, [found.record]))[found.id]


#: Lists of processes that are read at once. More threads only fight for the interpreter, and would
#: take those that the start of a container needs.
_listing = trio.CapacityLimiter(2)


async def container_top(call: Call) -> Answer:
    found = find_container(call.node, call.params["id"])
    if not found.runs:
        raise not_running(found.id, found.status)
    asked = call.request.query.text("ps_args") or FULL
    pids = await trio.to_thread.run_sync(call.node.supervisor.driver.processes, found.id)
    if asked == FULL:
        titles, rows = await trio.to_thread.run_sync(read_processes, pids, limiter=_listing)
    else:
        titles, rows = await _ask_ps(asked, set(pids))
    tell(call.node, found, "top")
    return await json_object_response({"Titles": titles, "Processes": rows})


async def _ask_ps(asked: str, pids: set[int]) -> tuple[list[str], list[list[str]]]:
    """What the host's ps says of *pids*. Raises ApiError."""
    words = asked.split()
    if FOREIGN & set(asked) or len(words) > PS_ARGUMENTS_MAX:
        raise ApiError(400, "ps_args: these are not arguments of ps(1)")
    done: Any = None
    chosen = f"-q{','.join(map(str, sorted(pids)))}"  # else it may tell of its own terminal only
    with trio.move_on_after(PS_SECONDS):
        try:
            for call in (["ps", *words, chosen], ["ps", *words]):  # busybox has no -q
                done = await trio.run_process(
                    call, capture_stdout=True, capture_stderr=True, check=False
                )
                if done.returncode == 0:
                    break
        except OSError as exc:
            raise ApiError(
                500, f"ps cannot be run ({exc.strerror}): install procps, or ask without arguments"
            ) from exc
    if done is None or done.returncode not in (0, 1):
        raise ApiError(400, f"ps did not answer {asked[:60]!r}")
    lines = done.stdout.decode(errors="replace").splitlines()
    titles = lines[0].split() if lines else []
    if "PID" not in titles:
        said = done.stderr.decode(errors="replace").strip()[:200]
        raise ApiError(400, f"Couldn't find PID field in ps output {said}".rstrip())
    place = titles.index("PID")
    rows = []
    for line in lines[1:]:
        parts = line.split(None, len(titles) - 1)
        if len(parts) > place and parts[place].isdigit() and int(parts[place]) in pids:
            rows.append(parts)
    return titles, rows


ROUTES = (
    Route("GET", "/swarmlet/stats", all_stats, Right.NODE, VIEWER),
    Route("GET", "/containers/{id}/stats", on_any_node(container_stats), Right.NODE, VIEWER),
    Route("GET", "/containers/{id}/top", on_any_node(container_top), Right.NODE),
)
