"""Logs of a service: the leader asks every node that had a task of it and merges by time.

One source a task: the supervisor here, or `/swarmlet/tasks/{id}/logs` of its node. Each has a
bounded channel and a timeout, so a node that is away never holds up the rest: it is named on
standard error. Where a task's container is gone or out of reach, what its outcome kept is shown:
the last lines that it wrote, and how it ended.
"""

from __future__ import annotations

import math
import time
from bisect import bisect
from collections import Counter
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, closing
from dataclasses import replace
from itertools import accumulate
from operator import itemgetter

import trio

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, ApiError, Send, Streamed
from swarmlet.api.calls.rights import Right
from swarmlet.api.calls.upstream import Broken, Upstream
from swarmlet.api.cluster.lookup import find_row, find_service
from swarmlet.api.cluster.merging import Merge, Source
from swarmlet.api.containers.logoptions import (
    LogOptions,
    parse_log_options,
    read_runs,
    write_each,
    write_query,
)
from swarmlet.api.containers.queries import containers_of_task, open_logs
from swarmlet.api.convert.node import node_name
from swarmlet.docker.loglines import read_details
from swarmlet.docker.multiplexing import BadFrame, FrameReader, LogPlace, content_type
from swarmlet.docker.times import parse_timestamp, timestamp
from swarmlet.manager.errors import ControlError
from swarmlet.manager.view import View
from swarmlet.model import (
    CONTAINER_NAME,
    NAMESPACE,
    Node,
    NodeId,
    Service,
    Task,
    TaskId,
    TaskTemplate,
)
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logentries import Entries
from swarmlet.runtime.logs import wait_for_turn
from swarmlet.state import ClusterState

#: A node's time to answer, and to send the next line when its log is not followed.
NODE_SECONDS = 5.0
#: And more for each further task of it: it is asked for all their logs at once.
TASK_SECONDS = 0.1
#: In all: the lines of the other nodes wait meanwhile.
NODE_SECONDS_MAX = 30.0
#: Sent at once: a send for each line would take a hundred times as long as reading it.
SEND_BYTES = 64 * 1024
#: What may stand before the lines that a source hands to the merge at once. A node sends short
#: lines by the thousand in a few bytes, and the client gets a hundred and more with each.
HEADS_BYTES = 128 * 1024
#: Sources at once: the history of a large service is long, and each holds a stream.
SOURCES_MAX = 1500
#: While following: so long a line waits for an older one of another source.
ORDER_SECONDS = 0.2
#: While following: how often tasks that are new are looked for.
NEW_TASKS_SECONDS = 1.0
#: More than a time of the log loses as a float.
BEFORE_SECONDS = 1e-5

PREFIX = "com.docker.swarm."
#: In the details of a line: the companion that wrote it.
CONTAINER = "swarmlet.container"
#: Why a source has nothing to read; the cluster may have kept its last lines.
NO_CONTAINER = "its node has no container of the task"


def _note(text: str, at: str = "") -> Entries:
    """Return a line of our own for standard error."""
    return "stderr", at or timestamp(time.time()), [f"{text}\n".encode()]


_TIME, _LINES = itemgetter(1), itemgetter(2)


def _new_in(piece: list[Entries], place: LogPlace) -> list[Entries]:
    """Return what of *piece* was not read before, and go on to its end."""
    if place.are_new(list(map(_TIME, piece)), map(len, map(_LINES, piece))):
        return piece
    return [
        (stream, at, some[known:])
        for stream, at, some in piece
        if (known := place.known(at, len(some))) < len(some)
    ]


def _take_lines(piece: list[Entries], count: int) -> list[Entries]:
    """Take the first *count* lines out of *piece*."""
    ends = list(accumulate(map(len, map(_LINES, piece))))
    whole = bisect(ends, count)
    taken = piece[:whole]
    del piece[:whole]
    if piece and (left := count - (ends[whole - 1] if whole else 0)):
        stream, at, lines = piece[0]
        taken.append((stream, at, lines[:left]))
        piece[0] = stream, at, lines[left:]
    return taken


class NoContainer(Exception):
    """The node of a task has no container of it: not yet, or not any more."""


class ServiceLogs:
    """One call for logs, on the leader."""

    def __init__(self, call: Call, options: LogOptions, service: Service | None) -> None:
        self._call = call
        self._options = options
        self._service = service
        self._merge = Merge(patience=ORDER_SECONDS if options.follow else float("inf"))
        self._asked: set[TaskId] = set()
        self._crowds: Counter[NodeId] = Counter()  # of the tasks that are asked for at once
        self._terminal = False
        self._began = time.time()

    def is_terminal(self, tasks: Iterable[Task]) -> bool:
        """Whether there are no frames. Clients go by the spec of what they asked for, as it is."""
        if self._service is not None:
            templates: list[TaskTemplate | None] = [self._service.spec.task]
        else:
            templates = [self._call.view.state.template_of(task) for task in tasks]
        self._terminal = any(t.container.tty for t in templates if t is not None)
        return self._terminal

    async def produce(self, send: Send, tasks: list[Task], *, of: str = "") -> None:
        """*of*: the one container of a single task that is meant."""
        async with trio.open_nursery() as nursery:
            self._asked.update(task.id for task in tasks)
            self._crowds.update(task.node for task in tasks[:SOURCES_MAX])
            shown = 0
            for task in tasks:
                if len(self._merge) >= SOURCES_MAX:
                    break
                self._start(nursery, task, self._options, "" if of == task.id else of)
                shown += 1
                await trio.lowlevel.checkpoint()  # each begins with a thread or a handshake
            if self._options.follow and self._service is not None:
                nursery.start_soon(self._watch_for_tasks, nursery)
            else:
                self._merge.close()
            while True:
                if merged := self._merge.take(SEND_BYTES):
                    await send(b"".join(merged))
                elif not await self._merge.wait():
                    break
            nursery.cancel_scope.cancel()
        if shown < len(tasks):
            text = f"warning: only the newest {shown} of {len(tasks)} tasks are shown"
            await send(b"".join(self._write(Source(tasks[0], ""), [_note(text)])))

    def _start(self, nursery: trio.Nursery, task: Task, options: LogOptions, of: str = "") -> None:
        self._asked.add(task.id)
        for name in [""] if of else self._chosen(task):
            source = Source(task, of or task.id, name)
            self._merge.add(source)
            nursery.start_soon(self._fill, source, options)

    def _chosen(self, task: Task) -> list[str]:
        """The containers of *task* that are asked for; "" is its own."""
        names = names_of(self._call.view.state, task)
        return [own for own, said in names.items() if self._options.container in (None, "", said)]

    async def _watch_for_tasks(self, nursery: trio.Nursery) -> None:
        """Follow also the tasks that come later: replacements, and more replicas."""
        assert self._service is not None
        while True:
            await trio.sleep(NEW_TASKS_SECONDS)
            tasks = tasks_of(self._call.view, self._service)
            self._asked.intersection_update([task.id for task in tasks])
            for task in tasks:
                if task.id not in self._asked and len(self._merge) < SOURCES_MAX:
                    self._start(nursery, task, replace(self._options, tail=None))

    async def _fill(self, source: Source, options: LogOptions) -> None:
        """Send the lines of one task into its channel, and what went wrong behind them.

        A follower goes on where it was as soon as the task's node answers again: its daemon may
        have been restarted, or the task on it.
        """
        with closing(source):
            try:
                problem = await self._fill_once(source, options)
                warned_at = None  # the last line before the last warning
                while self._may_come(source.task):
                    if problem == NO_CONTAINER:
                        options = replace(options, tail=None)  # all that it will write is new
                    await trio.sleep(NEW_TASKS_SECONDS)
                    before, problem = problem, await self._fill_again(source, options)
                    lasts = {before, problem}.isdisjoint({"", NO_CONTAINER})
                    if lasts and warned_at != source.place.time:
                        warned_at = source.place.time
                        at = self._before_gap(source)
                        await self._warn(source, "waiting for the log on {}", problem, at)
                if problem:
                    await self._explain(source, options, problem)
            except trio.BrokenResourceError:
                return  # the merge has ended

    async def _fill_again(self, source: Source, options: LogOptions) -> str:
        """As _fill_once(), later: the tail cuts nothing that was written since the call began."""
        if options.tail is not None and not source.place.time:
            past = replace(options, follow=False, until=min(options.until or math.inf, self._began))
            if problem := await self._fill_once(source, past):
                return problem
            options = replace(options, tail=None, since=max(options.since, self._began))
        return await self._fill_once(source, options)

    async def _fill_once(self, source: Source, options: LogOptions) -> str:
        """Send what is new of the task; return why it ended too soon, "" at its proper end."""
        source.place.resume()
        try:
            async with aclosing(self._read(source, options)) as lines:
                async for piece in lines:
                    await self._send(source, _new_in(piece, source.place))
        except NoContainer:
            return NO_CONTAINER
        except (ControlError, RuntimeFailure, Broken, BadFrame, ApiError) as exc:
            return str(exc)
        except trio.TooSlowError:
            return f"it did not answer within {self._patience(source):g} seconds"
        # Only an answer that nothing was left out of shows that the container said nothing.
        is_whole = options.stdout and options.stderr and not (options.since or options.until)
        if is_whole and not source.place.time and not options.follow:
            return NO_CONTAINER
        return ""

    def _patience(self, source: Source) -> float:
        more = max(0, self._crowds[source.task.node] - 1)
        return min(NODE_SECONDS + TASK_SECONDS * more, NODE_SECONDS_MAX)

    async def _explain(self, source: Source, options: LogOptions, problem: str) -> None:
        """Show what the cluster kept of the task instead, and name the node that failed."""
        if not source.place.time:
            await self._recall(source, options)
        if problem != NO_CONTAINER:
            await self._warn(source, "the log on {} is not whole", problem)

    async def _warn(self, source: Source, text: str, problem: str, at: str = "") -> None:
        """*text* has a place for the name of the task's node."""
        node = self._call.view.state.nodes.get(source.task.node)
        if node is None:
            problem = "the node was removed from the swarm"
        where = _described(node, source.task)
        await self._send(source, [_note(f"warning: {text.format(where)}: {problem}", at)])

    def _before_gap(self, source: Source) -> str:
        """A time before the lines still to come: a client goes on from the latest that it saw."""
        last = parse_timestamp(source.place.time, "since") if source.place.time else 0.0
        return timestamp((last or self._options.since or self._began) - BEFORE_SECONDS)

    def _may_come(self, task: Task) -> bool:
        """Whether a follower waits for the container that is not there."""
        current = self._call.view.state.tasks.get(task.id)
        return self._options.follow and current is not None and current.outcome is None

    async def _recall(self, source: Source, options: LogOptions) -> None:
        """Show what the cluster kept of a task whose container cannot be asked, or says nothing.

        Also of one that was just started again on its node, and had no time to say a word.
        """
        view = self._call.view
        task = view.state.tasks.get(source.task.id)
        if task is None or source.id != task.id:
            return
        kept_of = view.status_of(task)
        # A task that failed by one of its init containers has the last lines of that one.
        names = names_of(view.state, task)
        speaker = next((n for n in names if kept_of.error.startswith(f"container {n}: ")), "")
        if source.name != speaker:
            return
        at = timestamp(kept_of.at)
        if not options.since <= kept_of.at <= (options.until or math.inf):
            return
        kept = list(kept_of.log_tail)
        if options.tail is not None:
            kept = kept[max(0, len(kept) - options.tail) :]
        if options.stdout and kept:
            await self._send(source, [("stdout", at, [f"{text}\n".encode() for text in kept])])
        if options.stderr and kept:
            code = f" with exit code {kept_of.exit_code}" if kept_of.exit_code is not None else ""
            text = (
                f"note: the container is gone; these were its last lines. It ended{code}: "
                f"{kept_of.error or kept_of.message}"
            )
            await self._send(source, [_note(text, at)])

    def _read(self, source: Source, options: LogOptions) -> AsyncGenerator[list[Entries], None]:
        """What the task's log has, in pieces; the last of what is known goes out at once."""
        if source.place.time:
            since = parse_timestamp(source.place.time, "since")
            options = replace(options, since=since, tail=None)
        options = replace(options, container=source.name)
        own = self._call.node.status.node_id
        read = self._read_here if source.task.node == own else self._read_there
        return read(source, options)

    async def _read_here(
        self, source: Source, options: LogOptions
    ) -> AsyncGenerator[list[Entries], None]:
        states = containers_of_task(self._call.node, source.id, source.name)
        if not states:
            raise NoContainer
        source.attributes = states[-1].spec.log.attributes
        for log in await open_logs(self._call.node, states, options):
            async with aclosing(log) as pieces:
                async for piece in pieces:
                    yield piece

    async def _read_there(
        self, source: Source, options: LogOptions
    ) -> AsyncGenerator[list[Entries], None]:
        upstream = Upstream(await self._call.node.dial_api(source.task.node))
        try:
            with trio.fail_after(self._patience(source)):
                target = f"/swarmlet/tasks/{source.id}/logs?{write_query(options)}"
                head = await upstream.request("GET", target)
            if head.status == 404:
                raise NoContainer
            if head.status != 200:
                raise ApiError(502, f"it answered with status {head.status}")
            reader = FrameReader()
            patience = float("inf") if options.follow else self._patience(source)
            while True:
                with trio.fail_after(patience):
                    chunk = await upstream.receive()
                if not chunk:
                    return
                await wait_for_turn(len(chunk))
                details, piece = read_runs(options, reader.feed(chunk))
                if details and not source.attributes:
                    source.attributes = read_details(details)
                del chunk  # hundreds of sources wait below
                if piece:
                    yield piece
        finally:
            with trio.CancelScope(shield=True):
                await upstream.aclose()

    async def _send(self, source: Source, piece: list[Entries]) -> None:
        """Hand *piece* to the merge, and empty it: hundreds of sources wait here at once."""
        while piece:
            (head,) = self._write(source, [("stdout", piece[0][1], [b"\n"])])
            part = _take_lines(piece, HEADS_BYTES // len(head) + 1)
            written = list(zip(map(_TIME, part), self._write(source, part), strict=True))
            del part
            await source.send(written)

    def _write(self, source: Source, piece: list[Entries]) -> list[bytes]:
        task, name = source.task, source.name
        details = {
            **source.attributes,
            f"{PREFIX}node.id": task.node,
            f"{PREFIX}service.id": task.service,
            f"{PREFIX}task.id": task.id,
            **({CONTAINER: name} if name else {}),
        }
        # Docker's client knows of one container in a task, and says nothing of others.
        mark = f"{name} | " if name and self._options.container is None else ""
        return write_each(
            self._options, piece, details, terminal=self._terminal, mark=mark.encode()
        )


def tasks_of(view: View, service: Service) -> list[Task]:
    """The tasks of *service* that ever had a node, newest first."""
    tasks = [t for t in view.state.tasks.values() if t.service == service.id and t.node]
    return sorted(tasks, key=lambda task: task.created_at, reverse=True)


def names_of(state: ClusterState, task: Task) -> dict[str, str]:
    """The containers of *task* as users choose them: by the name of a companion, or "" for its own.

    That has the name that a manifest gave it, or else that of the service in its stack.
    """
    template, service = state.template_of(task), state.services.get(task.service)
    if template is None or service is None:
        return {"": ""}
    stack = service.spec.labels.get(NAMESPACE, "")
    usual = service.spec.name.removeprefix(f"{stack}_")
    own = template.container.labels.get(CONTAINER_NAME, usual)
    return {"": own, **{companion.name: companion.name for companion in template.companions}}


def _described(node: Node | None, task: Task) -> str:
    name = node_name(node, task.node)
    return f"{name} ({node.facts.address})" if node is not None else name


async def service_logs(call: Call) -> Answer:
    service = find_service(call.view.state, call.params["id"])
    return _answer(call, service, tasks_of(call.view, service))


async def logs_of_task(call: Call) -> Answer:
    row = find_row(call.view, call.params["id"])
    return _answer(call, None, [row.task] if row.task.node else [], of=row.source)


def _answer(call: Call, service: Service | None, tasks: list[Task], *, of: str = "") -> Answer:
    options = parse_log_options(call.request.query)
    known = {name for task in tasks for name in names_of(call.view.state, task).values()}
    if options.container and tasks and options.container not in known:
        there = ", ".join(sorted(known))
        raise ApiError(404, f"no container is called {options.container!r}; there are {there}")
    logs = ServiceLogs(call, options, service)
    terminal = logs.is_terminal(tasks)
    type_ = content_type(call.request.version, terminal=terminal)

    async def produce(send: Send) -> None:
        await logs.produce(send, tasks, of=of)

    return Streamed(200, produce, (("Content-Type", type_),))


ROUTES = (
    # What tasks write is as secret as their environment.
    Route("GET", "/services/{id}/logs", service_logs, Right.MANAGE),
    Route("GET", "/tasks/{id}/logs", logs_of_task, Right.MANAGE),
)
