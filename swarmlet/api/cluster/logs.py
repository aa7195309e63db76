"""Logs of a service or stack: the asked manager reads them from the nodes and merges by time.

One source a task: the supervisor here, or that of its node (nodelogs.py). Each holds a bounded
piece, and a node has a time limit, so one that is away never holds up the rest: it is named on
standard error. Where a task's container is gone or out of reach, what its outcome kept is shown:
the last lines that it wrote, and how it ended.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, closing, suppress
from dataclasses import replace
from functools import partial

import trio

from swarmlet.api.cluster.logmerge import Merge, Source
from swarmlet.api.cluster.lookup import find_row, find_service
from swarmlet.api.cluster.nodelogs import NodeLogs
from swarmlet.api.containers.logagents import chunks_for
from swarmlet.api.containers.logbundle import Kind, end_by
from swarmlet.api.containers.logoptions import (
    LAST_MOMENT,
    PIECE_BYTES_MIN,
    LogOptions,
    make_writer,
    parse_log_options,
    read_runs,
)
from swarmlet.api.containers.logsearch import Matcher, new_in
from swarmlet.api.containers.queries import read_task
from swarmlet.api.convert.node import node_name
from swarmlet.api.http.call import Call, OnAnyManager, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.multiplexing import (
    CONTAINER,
    LEFT_OUT,
    NOT_WHOLE,
    PREFIX,
    ROUNDING_SECONDS,
    WAITING,
    BadFrame,
    FrameReader,
    LogPlace,
    content_type,
    read_details,
    read_places,
    source_name,
)
from swarmlet.docker.times import parse_timestamp, timestamp
from swarmlet.http.exchange import Answer, ApiError, Query, Send, Streamed
from swarmlet.http.upstream import Broken
from swarmlet.manager import levels
from swarmlet.manager.errors import NotFound, SpecError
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
from swarmlet.runtime.logs.entries import Entries
from swarmlet.util.waiting import wait_in_crowd

#: A node's time to answer, and to say anything more when its logs are not followed.
NODE_SECONDS = 5.0
#: And more for each further task of it: it reads all their logs at once.
TASK_SECONDS = 0.1
#: In all: the lines of the other nodes wait meanwhile.
NODE_SECONDS_MAX = 30.0
#: Sent at once: a send for each line would take a hundred times as long as reading it.
SEND_BYTES = 64 * 1024
#: Of their files, what the pieces that wait here are together. Each costs as much as 100 lines.
PIECES_BYTES = 12 << 20
#: A piece is made into lines by so many parts, or by more of that size: lines take much more room.
PARTS, PART_BYTES_MAX = 8, 8192
#: Sources at once: the history of a large service is long, and each holds a piece and open files.
SOURCES_MAX = 1500
#: While following: so long a line waits for an older one of another source.
ORDER_SECONDS = 0.2
#: While following: how often tasks that are new are looked for.
NEW_TASKS_SECONDS = 1.0

#: Why a source has nothing to read; the cluster may have kept its last lines.
NO_CONTAINER = "its node has no container of the task"


def _view(call: Call) -> View:
    """The newest that this manager knows: it may begin or cease to lead during the call."""
    if (control := call.node.control) is not None:
        return control.view
    return call.node.own_view or call.view


def _note(text: str, at: str = "") -> Entries:
    """Return a line of our own for standard error."""
    return "stderr", at or timestamp(time.time()), [f"{text}\n".encode()]


def _moment_of(place: LogPlace) -> float | None:
    """None if it has no time, or what a damaged log had in the place of one."""
    with suppress(SpecError):
        if 0 <= (moment := parse_timestamp(place.time, "since")) <= LAST_MOMENT:
            return moment
    return None


def _parse_places(query: Query) -> dict[str, int]:
    """Raises ApiError."""
    try:
        places = read_places(query.text("places"))
    except ValueError:
        raise ApiError(400, "places: each is a task, a dot and seconds since 1970") from None
    return {name: min(max(second, 0), LAST_MOMENT) for name, second in places.items()}


class _Runs:
    """Makes the lines of what one answer for a source brings, but for those that were shown."""

    def __init__(self, options: LogOptions, place: LogPlace, grep: str) -> None:
        """*grep*: what to search for here, because the source's node does not."""
        self._options, self._place, self._matcher = options, place, Matcher(grep)
        self._frames = FrameReader()
        self.details = b""
        self.problem = ""

    def read(self, data: memoryview) -> list[Entries]:
        if self.problem:
            return []
        try:
            details, piece = read_runs(self._options, self._frames.feed(data))
        except BadFrame as exc:
            self.problem = str(exc)
            return []
        self.details = details or self.details
        return self._matcher.matching(new_in(piece, self._place)) if piece else piece


class ServiceLogs:
    """One call for logs."""

    _nodes: NodeLogs  # while it produces

    def __init__(
        self, call: Call, options: LogOptions, is_meant: Callable[[Service], bool] | None
    ) -> None:
        """*is_meant* chooses the services whose later tasks are followed too."""
        self._call = call
        self._options = options
        self._is_meant = is_meant
        self._merge = Merge(time_limit=ORDER_SECONDS if options.follow else float("inf"))
        self._asked: set[TaskId] = set()
        self._crowds: Counter[NodeId] = Counter()  # of the tasks that are asked for at once
        self._terminal = False
        self._began = time.time()
        self._places = _parse_places(call.request.query)
        self._left_at = max(self._places.values(), default=0)  # the client has read up to there

    def is_terminal(self, templates: Iterable[TaskTemplate | None]) -> bool:
        """Whether there are no frames. Clients go by the spec of what they asked for, as it is."""
        self._terminal = any(t.container.tty for t in templates if t is not None)
        return self._terminal

    async def produce(self, send: Send, tasks: list[Task], *, of: str = "") -> None:
        """*of*: the one container of a single task that is meant."""
        async with trio.open_nursery() as nursery:
            follow = self._options.follow
            self._nodes = NodeLogs(self._call.node, nursery, self._time_limit, follow=follow)
            self._asked.update(task.id for task in tasks)
            self._crowds.update(task.node for task in tasks[:SOURCES_MAX])
            shown = 0
            for task in tasks:
                if len(self._merge) >= SOURCES_MAX:
                    break
                self._start(nursery, task, self._options, "" if of == task.id else of)
                shown += 1
                await wait_in_crowd()  # each begins with a thread
            if follow:  # there is no end to say it at
                await self._warn_of_the_rest(send, tasks, shown)
            if follow and self._is_meant is not None:
                nursery.start_soon(self._watch_for_tasks, nursery)
            else:
                self._merge.close()
            while True:
                if merged := self._merge.take(SEND_BYTES):
                    await send(b"".join(merged))
                elif not await self._merge.wait():
                    break
            nursery.cancel_scope.cancel()
        if not follow:
            await self._warn_of_the_rest(send, tasks, shown)

    async def _warn_of_the_rest(self, send: Send, tasks: list[Task], shown: int) -> None:
        if shown < len(tasks):
            text = LEFT_OUT.format(shown, len(tasks))
            await send(self._writer(Source(tasks[0], ""), {})(_note(text)))

    def _start(self, nursery: trio.Nursery, task: Task, options: LogOptions, of: str = "") -> None:
        self._asked.add(task.id)
        for name in [""] if of else self._chosen(task):
            source = Source(task, of or task.id, name)
            source.write = self._writer(source, {})
            self._merge.add(source)
            since = self._places.get(source_name(task.id, name), options.since)
            nursery.start_soon(self._fill, source, replace(options, since=since))

    def _chosen(self, task: Task) -> list[str]:
        """The containers of *task* that are asked for; "" is its own."""
        names = names_of(_view(self._call).state, task)
        return [own for own, said in names.items() if self._options.container in (None, "", said)]

    async def _watch_for_tasks(self, nursery: trio.Nursery) -> None:
        """Follow also the tasks that come later: replacements, and more replicas."""
        assert self._is_meant is not None
        while True:
            await trio.sleep(NEW_TASKS_SECONDS)
            await wait_in_crowd()
            tasks = tasks_of(_view(self._call), self._is_meant)
            self._asked.intersection_update([task.id for task in tasks])
            for task in tasks:
                if task.id not in self._asked and len(self._merge) < SOURCES_MAX:
                    self._start(nursery, task, replace(self._options, tail=None))
                    await wait_in_crowd()

    async def _fill(self, source: Source, options: LogOptions) -> None:
        """Send the lines of one task to the merge, and what went wrong behind them.

        A follower goes on where it was as soon as the task's node answers again: its daemon may
        have been restarted, or the task on it.
        """
        with closing(source):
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
                    at = self._before_gap(source, options)
                    await self._warn(source, WAITING, problem, at)
            if problem:
                await self._explain(source, options, problem)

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
        if not source.place.time:
            source.place = LogPlace(options.tail)
        source.place.resume()
        sources = max(self._crowds.total(), len(self._merge))
        pieces = 2 * sources if options.follow else sources  # that wait here (nodelogs.py)
        piece_bytes = max(PIECE_BYTES_MIN, PIECES_BYTES // pieces)
        part_bytes = min(piece_bytes // PARTS, PART_BYTES_MAX)
        node, grep = _view(self._call).state.nodes.get(source.task.node), ""
        if options.grep is not None and node and node.facts.schema < levels.RELEASE_1_1:
            grep = options.grep
            options = replace(options, tail=None, grep=None)
        runs = _Runs(options, source.place, grep)
        try:
            log = self._read(source, replace(options, piece_bytes=piece_bytes))
            async with aclosing(log):
                async for data in log:
                    await source.send(
                        *(
                            partial(
                                self._make, source, runs, memoryview(data)[at : at + part_bytes]
                            )
                            for at in range(0, len(data), part_bytes)
                        )
                    )
                    if runs.problem:
                        return runs.problem
        except Broken as exc:
            return str(exc)
        except Exception as exc:  # as other nodes say it of their logs: one harms no other
            kind, why = end_by(exc, self._call.request)
            return NO_CONTAINER if kind is Kind.ABSENT else why
        source.place.end()
        # Only an answer that nothing was left out of shows that the container said nothing.
        is_whole = (
            options.stdout
            and options.stderr
            and not (options.since or options.until or options.grep)
        )
        if is_whole and not source.place.time and not options.follow:
            return NO_CONTAINER
        return ""

    def _make(self, source: Source, runs: _Runs, data: memoryview) -> list[Entries]:
        before, piece = runs.details, runs.read(data)
        if runs.details != before:
            source.write = self._writer(source, read_details(runs.details))
        return piece

    def _time_limit(self, node: NodeId) -> float:
        more = max(0, self._crowds[node] - 1)
        return min(NODE_SECONDS + TASK_SECONDS * more, NODE_SECONDS_MAX)

    async def _explain(self, source: Source, options: LogOptions, problem: str) -> None:
        """Show what the cluster kept of the task instead, and name the node that failed."""
        if not source.place.time:
            await self._recall(source, options)
        if problem != NO_CONTAINER:
            await self._warn(source, NOT_WHOLE, problem)

    async def _warn(self, source: Source, text: str, problem: str, at: str = "") -> None:
        """*text* has a place for the name of the task's node."""
        node = _view(self._call).state.nodes.get(source.task.node)
        if node is None:
            problem = "the node was removed from the swarm"
        where = _described(node, source.task)
        await source.send(lambda: [_note(f"{text.format(where)}: {problem}", at)])

    def _before_gap(self, source: Source, options: LogOptions) -> str:
        """A time before the lines still to come: a client goes on from the latest that it saw."""
        last = _moment_of(source.place)
        return timestamp((last or options.since or self._began) - ROUNDING_SECONDS)

    def _may_come(self, task: Task) -> bool:
        """Whether a follower waits for the container that is not there."""
        current = _view(self._call).state.tasks.get(task.id)
        return self._options.follow and current is not None and current.outcome is None

    async def _recall(self, source: Source, options: LogOptions) -> None:
        """Show what the cluster kept of a task whose container cannot be asked, or says nothing.

        Also of one that was just started again on its node, and had no time to say a word.
        """
        view = _view(self._call)
        task = view.state.tasks.get(source.task.id)
        if task is None or source.id != task.id:
            return
        kept_of, names = view.status_of(task), names_of(view.state, task)
        # A task that failed by one of its init containers has the last lines of that one.
        speaker = next((n for n in names if kept_of.error.startswith(f"container {n}: ")), "")
        if source.name != speaker:
            return
        at = timestamp(kept_of.at)
        if not options.since <= kept_of.at <= (options.until or math.inf):
            return
        if kept_of.at < self._left_at and source_name(task.id, source.name) in self._places:
            return  # the client has followed it to its end
        text = (options.grep or "").casefold()
        kept = [line for line in kept_of.log_tail if text in line.casefold()]
        if options.tail is not None:
            kept = kept[max(0, len(kept) - options.tail) :]
        if options.stdout and kept:
            await source.send(lambda: [("stdout", at, [f"{line}\n".encode() for line in kept])])
        if options.stderr and kept:
            code = f" with exit code {kept_of.exit_code}" if kept_of.exit_code is not None else ""
            text = (
                f"note: the container is gone; these were its last lines. It ended{code}: "
                f"{kept_of.error or kept_of.message}"
            )
            await source.send(lambda: [_note(text, at)])

    def _read(self, source: Source, options: LogOptions) -> AsyncGenerator[bytes]:
        """What the task's log has, in runs; the last of what is known goes out at once."""
        if source.place.time:
            if (since := _moment_of(source.place)) is None:
                raise Broken("one of its lines has no proper time to go on from")
            options = replace(options, since=since, tail=None)
        options = replace(options, container=source.name)
        if source.task.node == self._call.node.status.node_id:
            return read_task(self._call.node, source.id, options)
        return self._nodes.read(source.task.node, source.id, options)

    def _writer(self, source: Source, attributes: Mapping[str, str]) -> Callable[[Entries], bytes]:
        """*attributes*: what the options of its log add to the details."""
        task, name = source.task, source.name
        details = {
            **attributes,
            f"{PREFIX}node.id": task.node,
            f"{PREFIX}service.id": task.service,
            f"{PREFIX}task.id": task.id,
            **({CONTAINER: name} if name else {}),
        }
        # Docker's client knows of one container in a task, and says nothing of others.
        mark = f"{name} | " if name and self._options.container is None else ""
        return make_writer(self._options, details, terminal=self._terminal, mark=mark.encode())


def tasks_of(view: View, is_meant: Callable[[Service], bool]) -> list[Task]:
    """The tasks of those services that ever had a node, newest first."""
    services = {one.id for one in view.state.services.values() if is_meant(one)}
    tasks = [t for t in view.state.tasks.values() if t.service in services and t.node]
    return sorted(tasks, key=lambda task: task.created_at, reverse=True)


def names_of(state: ClusterState, task: Task) -> dict[str, str]:
    """The containers of *task* as users choose them: by the name of a sidecar, or "" for its own.

    That has the name that a manifest gave it, or else that of the service in its stack.
    """
    template, service = state.template_of(task), state.services.get(task.service)
    if template is None or service is None:
        return {"": ""}
    stack = service.spec.labels.get(NAMESPACE, "")
    usual = service.spec.name.removeprefix(f"{stack}_")
    own = template.container.labels.get(CONTAINER_NAME, usual)
    return {"": own, **{sidecar.name: sidecar.name for sidecar in template.sidecars}}


def _described(node: Node | None, task: Task) -> str:
    name = node_name(node, task.node)
    return f"{name} ({node.facts.address})" if node is not None else name


async def service_logs(call: Call) -> Answer:
    service = find_service(_view(call).state, call.params["id"])
    return _answer_for_all(call, lambda one: one.id == service.id, [service.spec.task])


async def stack_logs(call: Call) -> Answer:
    """Always in frames: only some of its services may have a terminal."""

    def is_meant(service: Service) -> bool:
        return service.spec.labels.get(NAMESPACE) == call.params["name"]

    if not any(map(is_meant, _view(call).state.services.values())):
        raise NotFound("stack", call.params["name"])
    return _answer_for_all(call, is_meant, [])


def _answer_for_all(
    call: Call, is_meant: Callable[[Service], bool], templates: Sequence[TaskTemplate]
) -> Answer:
    return _answer(call, is_meant, tasks_of(_view(call), is_meant), templates)


async def logs_of_task(call: Call) -> Answer:
    # Only the leader knows the ids of a task's earlier containers: NotFound hands those to it.
    row = find_row(_view(call), call.params["id"])
    tasks = [row.task] if row.task.node else []
    return _answer(call, None, tasks, map(_view(call).state.template_of, tasks), of=row.source)


def _answer(
    call: Call,
    is_meant: Callable[[Service], bool] | None,
    tasks: list[Task],
    templates: Iterable[TaskTemplate | None],
    *,
    of: str = "",
) -> Answer:
    options = parse_log_options(call.request.query)
    known = {name for task in tasks for name in names_of(_view(call).state, task).values()}
    if options.container and tasks and options.container not in known:
        there = ", ".join(sorted(known))
        raise ApiError(404, f"no container is called {options.container!r}; there are {there}")
    logs = ServiceLogs(call, options, is_meant)
    terminal = logs.is_terminal(templates)
    type_ = content_type(call.request.version, terminal=terminal)

    async def produce(send: Send) -> None:
        await logs.produce(send, tasks, of=of)

    split = chunks_for(call.request, terminal=terminal)
    return Streamed(200, produce, (("Content-Type", type_),), split=split)


ROUTES = (
    # What tasks write is as secret as their environment.
    Route("GET", "/services/{id}/logs", OnAnyManager(service_logs), Right.MANAGE, VIEWER),
    Route("GET", "/swarmlet/stacks/{name}/logs", OnAnyManager(stack_logs), Right.MANAGE, VIEWER),
    Route("GET", "/tasks/{id}/logs", OnAnyManager(logs_of_task), Right.MANAGE, VIEWER),
)
