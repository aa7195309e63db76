"""`docker exec`: a further process in a container, its streams over an upgrade.

POST /containers/{id}/exec    remember what shall run; a terminal with `HangUp` ends with its client
POST /exec/{id}/start         run it; the connection becomes its streams (101), or with Detach not
POST /exec/{id}/resize        the size of its terminal
GET  /exec/{id}/json          whether it runs, and its exit code

A container of another node is asked for there: what was made there is known by its id here.
"""

from __future__ import annotations

import base64
import dataclasses
import math
import posixpath
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from swarmlet.api.containers.exectable import Exec
from swarmlet.api.containers.lookup import find_container, tell
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.engine.errors import (
    EXEC_FAILED,
    NOT_EXECUTABLE,
    NoSuch,
    command_failure,
    exec_refusal,
    not_running,
)
from swarmlet.engine.records import CONSOLE
from swarmlet.engine.spec import all_capabilities, exec_env
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    RawStream,
    Response,
    Upgraded,
    json_response,
)
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import User
from swarmlet.runtime.state import ExitStatus
lazy from swarmlet.api.containers.streams import CHUNK_BYTES, ClientLeft, Wanted, carry, read_keys
lazy from swarmlet.api.convert.create import CONSOLE_SIDE_MAX, read_console
lazy from swarmlet.docker.multiplexing import STDOUT, content_type, encode_frame

#: What a process may write after its client has gone. Then its pipe breaks: `exec box yes | head`
#: must not keep the daemon busy for ever.
UNHEARD_BYTES_MAX = 64 << 20
#: As in Docker, a child in the background may write for so long after the answer has ended. A
#: server that greets in that time does not die of a broken pipe.
UNHEARD_SECONDS = 2.0
#: Steps of a launch that fail for what the client has asked: a user, a directory, a command.
ASKED_STEPS = ("resolve_user", "change_directory", "execute")


async def create_exec(call: Call) -> Answer:
    found = find_container(call.node, call.params["id"])
    fields = Fields(await call.request.body.json())
    args = fields.texts("Cmd")
    keys = read_keys(text) if (text := fields.text("DetachKeys")) else b""
    env, cwd, user = fields.texts("Env"), fields.text("WorkingDir"), fields.text("User")
    terminal, stdin = fields.flag("Tty"), fields.flag("AttachStdin")
    privileged = fields.flag("Privileged")
    rows, columns = read_console(fields, CONSOLE)
    outputs = fields.flag("AttachStdout"), fields.flag("AttachStderr")
    if not args or not args[0]:
        raise ApiError(400, "No exec command specified")
    if not found.runs or found.state is None:
        raise not_running(call.params["id"], found.status)
    if found.status == "paused":
        raise _paused(call.params["id"])
    own = found.state.spec.process
    # As in Docker, every user has the groups of --group-add, and the umask.
    named = User.parse(user) if user else own.user
    as_whom = dataclasses.replace(own.user, user=named.user, group=named.group)
    process = dataclasses.replace(
        own,
        args=args,
        env=exec_env(own, env, terminal=terminal),
        cwd=posixpath.normpath(cwd or own.cwd),
        terminal=terminal,
        console_rows=rows,
        console_columns=columns,
        stdin=stdin,
        user=as_whom,
        capabilities=all_capabilities() if privileged else own.capabilities,
    )
    exec_ = call.execs.add(
        found.id,
        found.pid,
        process,
        with_stdin=stdin,
        outputs=outputs,
        keys=keys,
        privileged=privileged,
    )
    exec_.hangs_up = terminal and fields.flag("HangUp")
    if user or own.user.group or own.user.user != User().user:
        exec_.user = f"{named.user}:{named.group}".removesuffix(":")
    tell(call.node, found, f"exec_create: {' '.join(args)}", execID=exec_.id)
    return json_response({"Id": exec_.id}, 201)


def _paused(name: str) -> ApiError:
    return ApiError(409, f"Container {name} is paused, unpause the container before exec")


def _find(call: Call) -> Exec:
    """One that was not started goes when its container ends. Raises NoSuch.

    One that was stays: its client asks how it ended, also if `--rm` took the container meanwhile.
    """
    exec_ = call.execs.find(call.params["id"])
    with suppress(NoSuch):
        if (
            exec_.was_started
            or find_container(call.node, exec_.container).pid == exec_.container_pid
        ):
            return exec_
    raise NoSuch("exec instance", exec_.id)


async def start_exec(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    exec_ = _find(call)
    detach = fields.flag("Detach")
    process = exec_.process
    rows, columns = read_console(fields, (process.console_rows, process.console_columns))
    # As with Docker, what is said here decides whether the outputs come in frames.
    framed = not fields.flag("Tty")
    kind = content_type(call.request.version, terminal=not framed)

    async def refuse(reason: str, raw: RawStream) -> None:
        text = f"{reason}\r\n".encode()
        await raw.send_all(encode_frame(STDOUT, text) if framed else text)

    if exec_.was_started:
        reason = f"Exec command {exec_.id} has already run; create another one"
        if detach:
            raise ApiError(409, reason)
        # Docker says it in the stream. Many programs in Go rely on that: they attach, which
        # starts the command, then call start as well, and look only at its status.
        return Upgraded(partial(refuse, reason), kind)
    if find_container(call.node, exec_.container).status == "paused":
        raise _paused(exec_.container)
    exec_.was_started = exec_.is_starting = True
    exec_.process = dataclasses.replace(process, console_rows=rows, console_columns=columns)
    if detach:
        try:
            call.start_soon(_drain, call, exec_, await _begin(call, exec_))
        except RuntimeFailure as failure:
            if failure.step not in ASKED_STEPS:
                raise
            raise ApiError(400, exec_refusal(failure, process.args[0])) from failure
        return Response(200)

    async def run(raw: RawStream) -> None:
        """Only now the process starts: its first output must not come with the answer's head."""
        try:
            session = await _begin(call, exec_)
        except RuntimeFailure as failure:
            await refuse(exec_refusal(failure, exec_.process.args[0]), raw)
            return
        except (SpecError, OSError) as refusal:
            await refuse(f"{EXEC_FAILED}: {refusal}", raw)
            return
        if not (exec_.with_stdin or any(exec_.outputs)):
            call.start_soon(_drain, call, exec_, session)
            return
        stdout, stderr = exec_.outputs
        keys = (exec_.keys or read_keys("")) if process.terminal and not exec_.hangs_up else b""
        wanted = Wanted(
            stdin=exec_.with_stdin, stdout=stdout, stderr=stderr, keys=keys, framed=framed
        )
        try:
            end = await carry(raw, session, wanted, ended=partial(_note_end, call, exec_))
        except ClientLeft:
            if exec_.hangs_up:
                call.start_soon(_hang_up, call, exec_, session)
                return
            # As with Docker: a migration must not end in the middle because ssh did.
            call.start_soon(_drain, call, exec_, session, UNHEARD_BYTES_MAX)
            return
        except BaseException:
            if exec_.hangs_up:
                await session.hang_up()
            await _let_go(exec_, session)
            raise
        if end is None:
            call.start_soon(_drain, call, exec_, session)
            exec_.is_detached = True
            _tell(call, exec_, "exec_detach")
            return
        _note_end(call, exec_, end)
        if session.terminal:
            await _let_go(exec_, session)
        else:
            call.start_soon(_outlast, session)

    async def close() -> None:
        exec_.is_starting = False  # its client may have left before the head of the answer

    return Upgraded(run, kind, close)


async def _begin(call: Call, exec_: Exec) -> Session:
    """Start the process. Raises RuntimeFailure, SpecError, OSError."""
    process = exec_.process
    try:
        session = await call.node.supervisor.enter(exec_.container, process, exec_id=exec_.id)
    except RuntimeFailure as failure:
        exec_.exit = ExitStatus(command_failure(failure)[1])
        raise
    except SpecError, OSError:
        exec_.exit = ExitStatus(NOT_EXECUTABLE)  # Docker's client ends with 0 if there is none
        raise
    finally:
        exec_.is_starting = False
    if exec_.process is not process:  # its terminal got another size while it was made
        session.resize(exec_.process.console_rows, exec_.process.console_columns)
    exec_.session, exec_.pid = session, session.pid
    _tell(call, exec_, "exec_start")
    return session


async def _let_go(exec_: Exec, session: Session) -> None:
    exec_.session = None
    with trio.CancelScope(shield=True):
        await session.aclose()


async def _hang_up(call: Call, exec_: Exec, session: Session) -> None:
    exec_.session = None
    await session.hang_up()
    _note_end(call, exec_, await session.wait())


async def _outlast(session: Session) -> None:
    """Close the pipes of a process that has ended, but not at once if a child of it holds them."""
    async with session:
        with trio.move_on_after(UNHEARD_SECONDS):
            for stream in filter(None, (session.stdout, session.stderr)):
                if await stream.receive_some(1):
                    await trio.sleep_forever()


async def _drain(call: Call, exec_: Exec, session: Session, bytes_max: float = math.inf) -> None:
    """Discard what an exec without a client writes, so that it does not block on a full pipe.

    One that may write without a bound also outlives this daemon.
    """
    async with session, trio.open_nursery() as nursery:

        async def drain(stream: trio.abc.ReceiveStream) -> None:
            size = 0
            while data := await stream.receive_some(CHUNK_BYTES):
                size += len(data)
                if size > bytes_max:
                    await stream.aclose()
                    return

        nursery.start_soon(drain, session.stdout)
        if session.stderr is not None:
            nursery.start_soon(drain, session.stderr)
        if not exec_.is_detached:
            await session.close_stdin()
        if bytes_max == math.inf:
            await call.node.supervisor.table.drain(exec_.container, exec_.id, session.output_fds)
        _note_end(call, exec_, await session.wait())
        nursery.cancel_scope.cancel()


def _note_end(call: Call, exec_: Exec, end: ExitStatus) -> None:
    if exec_.exit is None:
        exec_.exit, exec_.session = end, None
        call.execs.note_end(exec_)
        _tell(call, exec_, "exec_die")


def _tell(call: Call, exec_: Exec, action: str) -> None:
    if action == "exec_start":
        action = f"exec_start: {' '.join(exec_.process.args)}"
    more = {"exitCode": str(exec_.exit.code)} if exec_.exit is not None else {}
    with suppress(NoSuch):  # it may be gone meanwhile
        found = find_container(call.node, exec_.container)
        tell(call.node, found, action, execID=exec_.id, **more)


def terminal_size(call: Call) -> tuple[int, int]:
    """Rows and columns of a call of resize. Raises ApiError."""
    # Zero is the size of a terminal that nobody looks at, as in a CI job.
    rows, columns = (call.request.query.number(name, -1) for name in ("h", "w"))
    if not (0 <= rows <= CONSOLE_SIDE_MAX and 0 <= columns <= CONSOLE_SIDE_MAX):
        raise ApiError(400, "h, w: the size of the terminal is missing or too large")
    return rows, columns


async def resize_exec(call: Call) -> Answer:
    exec_ = _find(call)
    rows, columns = terminal_size(call)
    exec_.process = dataclasses.replace(exec_.process, console_rows=rows, console_columns=columns)
    if exec_.session is not None:
        exec_.session.resize(rows, columns)
    return Response(200)


async def inspect_exec(call: Call) -> Answer:
    exec_ = _find(call)
    process = exec_.process
    document: dict[str, Any] = {
        "ID": exec_.id,
        # Clients ask as soon as they have the head of the answer, and take "no" for its end.
        "Running": exec_.is_starting or (exec_.session is not None and exec_.exit is None),
        "ExitCode": exec_.exit.code if exec_.exit is not None else None,
        "ProcessConfig": {
            "tty": process.terminal,
            "entrypoint": process.args[0],
            "arguments": list(process.args[1:]),
            "privileged": exec_.privileged,
            "user": exec_.user,
        },
        "OpenStdin": exec_.with_stdin,
        "OpenStdout": exec_.outputs[0],
        "OpenStderr": exec_.outputs[1],
        "CanRemove": False,
        "ContainerID": exec_.container,
        "DetachKeys": base64.b64encode(exec_.keys).decode(),
        "Pid": exec_.pid,
    }
    return json_response(document)


def _where_it_runs(handler: Handler) -> Handler:
    """Hand the call on to the node on which the exec was made, if that is another one."""

    async def handle(call: Call) -> Answer:
        node = call.execs.node_of(call.params["id"])
        if node is None:
            return await handler(call)
        return await forward(call.request, call.node, to=node)

    return handle


ROUTES = (
    Route("POST", "/containers/{id}/exec", on_any_node(create_exec), Right.NODE),
    Route("POST", "/exec/{id}/start", _where_it_runs(start_exec), Right.NODE),
    Route("POST", "/exec/{id}/resize", _where_it_runs(resize_exec), Right.NODE),
    Route("GET", "/exec/{id}/json", _where_it_runs(inspect_exec), Right.NODE),
)
