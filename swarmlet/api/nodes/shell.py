"""A root shell on a node's host.

The client sends bare input. It gets Docker's frames of output, and last a frame of stream 0 with
the exit code. The manager that is asked checks the swarm's setting and writes the history. Without
a quorum the shell opens all the same, since it is needed most then, and its entry waits in memory.
"""

from __future__ import annotations

import logging
import os
import pwd
import subprocess
import termios
import time
from contextlib import ExitStack, suppress
from dataclasses import replace

import trio

from swarmlet.api.http.call import Call
from swarmlet.api.http.rights import Right
from swarmlet.api.http.router import answer_as
from swarmlet.api.nodes import relay
from swarmlet.api.nodes.host import running
from swarmlet.cluster.state import Draft
from swarmlet.docker.multiplexing import STDERR, STDOUT, encode_frame
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Query,
    RawStream,
    Response,
    Upgraded,
    as_json,
)
from swarmlet.manager import history, levels
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.view import View
from swarmlet.model import HistoryEntry, Node, Table
from swarmlet.util.backoff import Backoff
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)

RECORDS = "/swarmlet/history/shells"
#: Seconds that a shell waits for its entry in the history, and for which that is then tried.
RECORD_SECONDS, RETRY_SECONDS = 3.0, 30 * 86400.0
#: After the shell's end: what it has left in the background may hold its output open.
DRAIN_SECONDS = 0.5
SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
#: The daemon's exemption from the OOM killer is undone. A session leader that opens a terminal gets
#: it as its controlling one, so that Ctrl-C works.
_START = '{ echo 0 >/proc/self/oom_score_adj; } 2>&-; [ -z "$1" ] || : <>"$1"; shift; cd; exec "$@"'

#: The masters of the open terminals, by the session names that their clients have chosen.
_terminals: dict[str, int] = {}


async def shell(call: Call) -> Answer:
    if not call.request.wants_upgrade:
        raise ApiError(400, "a shell needs the headers `Connection: Upgrade` and `Upgrade: tcp`")
    if call.request.peer is not None:
        return await _open(call)
    return await answer_as(call, Right.RELAY, _check_and_open)


async def _check_and_open(call: Call) -> Answer:
    node, state = relay.find(call), relay.own_state(call)
    if state.cluster is None or not state.cluster.spec.node_shell:
        raise ApiError(
            403, "this swarm forbids shells; `swarmlet update --node-shell` there allows them"
        )
    levels.require(state, levels.RELEASE_1_1, "shells on nodes")
    answer = await relay.ask(call, node, _open)
    if isinstance(answer, Upgraded):
        call.start_soon(_keep_recording, call, node, recorded := trio.Event())
        with trio.move_on_after(RECORD_SECONDS):
            await recorded.wait()
    return answer


async def _keep_recording(call: Call, node: Node, recorded: trio.Event) -> None:
    began, backoff = time.monotonic(), Backoff(1.0, 10.0)
    request = replace(call.request, target=RECORDS, path=RECORDS, query=Query(""), headers={})
    with trio.move_on_after(RETRY_SECONDS):
        while not recorded.is_set():
            age = round(time.monotonic() - began)
            body = Body.of(as_json({"NodeID": node.id, "Node": name_of(node), "SecondsAgo": age}))
            if getattr(await call.respond(replace(request, body=body)), "status", 0) == 204:
                recorded.set()
            else:
                await backoff.sleep()


async def record(call: Call) -> Answer:
    """The command is left out: viewers read the history, and it may have a password."""
    fields, caller = Fields(await call.request.body.json()), call.author
    entry = HistoryEntry(
        id="",
        action="shell",
        kind=Table.NODE.value,
        object_id=fields.text("NodeID")[:64],
        name=fields.text("Node")[:255],
    )
    if caller is not None:
        entry = replace(entry, by=caller.name, via=caller.via, detail=caller.detail)
    age = min(fields.integer("SecondsAgo", 0, least=0), RETRY_SECONDS)

    def step(view: View, draft: Draft) -> None:
        history.record(draft, [replace(entry, created_at=view.now - age, updated_at=view.now)])

    await call.control.change(step)
    return Response(204)


async def resize(call: Call) -> Answer:
    if (master := _terminals.get(call.request.query.text("session"))) is None:
        raise ApiError(404, "this shell has ended, or has no terminal")
    termios.tcsetwinsize(master, _size(call.request.query))
    return Response(204)


def _size(query: Query) -> tuple[int, int]:
    rows, columns = (min(max(query.number(name, 0), 0), 0xFFFF) for name in "hw")
    return rows or 24, columns or 80


async def _open(call: Call) -> Answer:
    fields, query = Fields(await call.request.body.json()), call.request.query
    line, term, session = fields.text("Command"), fields.text("Term"), query.text("session")
    fields.done()
    if "\0" in line + term:
        raise ApiError(400, "Command and Term cannot have a NUL character")
    root, size, caller = pwd.getpwuid(0), _size(query), call.request.caller
    program = root.pw_shell if os.path.basename(root.pw_shell).endswith("sh") else "/bin/sh"
    words = [program, "-c", line] if line else [program, "-l"]
    env = {"PATH": SEARCH_PATH, "HOME": root.pw_dir, "SHELL": program, "LANG": "C.UTF-8"}
    env |= {"USER": root.pw_name, "LOGNAME": root.pw_name, "TERM": term or "dumb"}

    async def run(client: RawStream) -> None:
        logger.warning("shell opened by=%r via=%s", caller and caller.name, caller and caller.via)
        with ExitStack() as stack:
            ends, name, terminal = [subprocess.PIPE] * 3, "", None
            if term:
                master, slave = os.openpty()
                stack.callback((terminal := trio.lowlevel.FdStream(master)).close)
                stack.callback(os.close, slave)
                termios.tcsetwinsize(master, size)
                _terminals[session] = master
                stack.callback(_terminals.pop, session, None)
                ends, name = [slave] * 3, os.ttyname(slave)
            pipes = dict(zip(("stdin", "stdout", "stderr"), ends, strict=True))
            async with running(["sh", "-c", _START, "sh", name, *words], env=env, **pipes) as child:
                await _converse(client, child, terminal)

    return Upgraded(run)


async def _converse(
    client: RawStream, process: trio.Process, terminal: trio.abc.Stream | None
) -> None:
    """Return when the process has ended and its output is sent, or when the client has gone."""
    sending, stdin = trio.Lock(), terminal or process.stdin
    assert stdin is not None

    async def send_input() -> None:
        with suppress(trio.BrokenResourceError):  # the process reads no more
            while data := await client.receive_some():
                await stdin.send_all(data)
        if terminal is None:  # the input of a terminal ends only when its user has gone
            await stdin.aclose()
            await client.wait_hung_up()

    async def send_output(number: int, stream: trio.abc.ReceiveStream) -> None:
        while True:
            has_ended, data = process.poll() is not None, None
            with trio.move_on_after(DRAIN_SECONDS):
                data = await stream.receive_some()
            if data:
                async with sending:
                    await client.send_all(encode_frame(number, bytes(data)))
            elif has_ended or data is not None:
                return

    async def send_all() -> None:
        async with trio.open_nursery() as nursery:
            for number, stream in (STDOUT, terminal or process.stdout), (STDERR, process.stderr):
                if stream is not None:
                    nursery.start_soon(send_output, number, stream)
        code = await process.wait()
        await client.send_all(encode_frame(0, b"%d" % (code if code >= 0 else 128 - code)))

    await wait_any([send_input, send_all])
