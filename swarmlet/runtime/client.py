"""The daemon's end of the conversation with the zygote (the table is in zygote.py).

`connect` finds the zygote of a run directory or starts it. `Client.run` is the one reader of the
socket: it hands answers to the tasks that wait for them and events to the supervisor.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import field
from pathlib import Path
from typing import Any

import trio

from swarmlet.runtime import syscalls
from swarmlet.runtime.failures import RuntimeFailure, ZygoteLost
from swarmlet.runtime.server import DESCRIPTORS_MAX, MESSAGE_BYTES_MAX, UNANSWERED
from swarmlet.runtime.zygoteprotocol import PYTHON, SOCKET, VERSION
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Seconds for a new zygote to listen, and for one that is there to say hello. A tenth will do, but
#: a small board with other work needs a hundred times as long. A failure is told at once.
START_TIMEOUT = 120.0
#: Answers of the zygote may be larger than requests: parts of a list.
ANSWER_BYTES_MAX = 4 * MESSAGE_BYTES_MAX
#: Messages that are read in one turn of the daemon's loop. When hundreds of containers end, turns
#: are long, and with one message in each an answer would wait behind all of their ends.
MESSAGES_A_TURN = 64
#: The first version of the zygote that keeps the socket of the API.
LISTENER_SINCE = 24
_BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from swarmlet.runtime.zygote import main; sys.exit(main(sys.argv[2]))"
)


@dataclass
class Answer:
    """What the zygote said to one request. The caller that takes the descriptors closes them."""

    fields: dict[str, Any]
    descriptors: list[int]


@dataclass
class _Pending:
    ready: trio.Event = field(default_factory=trio.Event)
    answer: Answer | None = None
    items: list[dict[str, Any]] = field(default_factory=list)


class Client:
    """One connection. Requests may come from any task of the daemon.

    The socket is a plain one: trio's own lets all other tasks run after each call, which is a turn
    of the loop for every message, and a container's life is eight of them.
    """

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._pending: dict[int, _Pending] = {}
        self._sequence = 0
        self._lost = False
        self._sending = trio.Lock()

    async def run(self, on_event: Callable[[dict[str, Any]], Awaitable[None]]) -> None:
        """Read until the zygote hangs up; then every request that waits fails."""
        space = socket.CMSG_SPACE(DESCRIPTORS_MAX * 4)
        # One for all answers: recvmsg would map and unmap as much each time.
        buffer = bytearray(ANSWER_BYTES_MAX)
        try:
            while True:
                await trio.lowlevel.wait_readable(self._sock)
                for _ in range(MESSAGES_A_TURN):
                    try:
                        size, ancillary, _, _ = self._sock.recvmsg_into(
                            [buffer], space, socket.MSG_CMSG_CLOEXEC
                        )
                    except BlockingIOError:
                        break
                    except OSError:
                        return
                    if not size:
                        return
                    message = json.loads(buffer[:size])
                    if "event" in message:
                        await on_event(message)
                    else:
                        self._deliver(message, _descriptors(ancillary))
        finally:
            self._lost = True
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()
            for pending in self._pending.values():
                pending.ready.set()

    def _deliver(self, message: dict[str, Any], descriptors: list[int]) -> None:
        pending = self._pending.get(message["seq"])
        if pending is None:
            for fd in descriptors:  # the task that asked was cancelled
                os.close(fd)
            return
        pending.items += message.get("items", ())
        if not message.get("more"):
            pending.answer = Answer(message, descriptors)
            pending.ready.set()

    async def tell(self, operation: str, **fields: Any) -> None:
        """Send a request that gets no answer; what is asked next is done after it."""
        await self._send({"op": operation, "seq": UNANSWERED, **fields}, ())

    async def request(
        self, operation: str, descriptors: Sequence[int] = (), **fields: Any
    ) -> Answer:
        """Ask and wait for the answer, which may say `failed`; raise ZygoteLost without one.

        Raises RuntimeFailure for a request that is too large.
        """
        self._sequence += 1
        sequence = self._sequence
        pending = self._pending[sequence] = _Pending()
        try:
            await self._send({"op": operation, "seq": sequence, **fields}, descriptors)
            await pending.ready.wait()
            if pending.answer is None:
                raise _lost(fields)
            if "items" in pending.answer.fields:
                pending.answer.fields["items"] = pending.items
            return pending.answer
        except trio.Cancelled:
            # It may have been answered between its cancellation and now.
            for fd in pending.answer.descriptors if pending.answer is not None else ():
                os.close(fd)
            raise
        finally:
            del self._pending[sequence]

    async def _send(self, request: dict[str, Any], descriptors: Sequence[int]) -> None:
        if self._lost:
            raise _lost(request)
        data = json.dumps(request).encode()
        if len(data) > MESSAGE_BYTES_MAX:  # the zygote would hang up, and fail all other requests
            raise _too_large(request, len(data))
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, _array(descriptors))]
        try:
            if self._sending.locked() or not self._try_send(data, rights if descriptors else []):
                async with self._sending:
                    while not self._try_send(data, rights if descriptors else []):
                        await trio.lowlevel.wait_writable(self._sock)
        except (OSError, trio.ClosedResourceError) as failure:
            raise _lost(request) from failure

    def _try_send(self, data: bytes, rights: list[tuple[int, int, bytes]]) -> bool:
        try:
            self._sock.sendmsg([data], rights)
        except BlockingIOError:
            return False
        return True


def _lost(fields: dict[str, Any]) -> ZygoteLost:
    advice = "the daemon starts another; try again"
    return ZygoteLost(fields.get("id", ""), "the zygote is gone", advice=advice)


def _too_large(request: dict[str, Any], size: int) -> RuntimeFailure:
    text = f"its request to the zygote has {size} bytes, and at most {MESSAGE_BYTES_MAX} are taken"
    advice = "have the log options env, env-regex, labels and labels-regex select less"
    return RuntimeFailure(request.get("id", ""), text, advice=advice if request.get("log") else "")


def _array(descriptors: Sequence[int]) -> bytes:
    return b"".join(fd.to_bytes(4, sys.byteorder) for fd in descriptors)


def _descriptors(ancillary: Sequence[tuple[int, int, bytes]]) -> list[int]:
    return [
        int.from_bytes(data[start : start + 4], sys.byteorder)
        for level, kind, data in ancillary
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS)
        for start in range(0, len(data) // 4 * 4, 4)
    ]


async def connect(run_dir: Path) -> Client:
    """Return a connection to the zygote of *run_dir*, started when there is none.

    Raises ZygoteLost when none can be started.
    """
    with trio.move_on_after(START_TIMEOUT):
        while True:
            sock = _try_connect(run_dir)
            if sock is not None:
                return Client(sock)
            await _start(run_dir)
    raise ZygoteLost("", f"no zygote listens in {run_dir} after {START_TIMEOUT} s")


def _try_connect(run_dir: Path) -> socket.socket | None:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    folder = os.open(run_dir, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        # unix(7): an address has 108 bytes, a run directory may have more.
        sock.connect(f"/proc/self/fd/{folder}/{SOCKET}")
    except FileNotFoundError, ConnectionRefusedError:
        sock.close()
        return None
    except BaseException:
        sock.close()
        raise
    finally:
        os.close(folder)
    return sock


async def _start(run_dir: Path) -> None:
    """Start a zygote; one that finds another at work leaves at once, which is as good."""
    root = str(Path(__file__).parents[2])
    python = [sys.executable, "-I", "-S", "-X", "utf8", "-c", _BOOTSTRAP]
    program = await trio.to_thread.run_sync(_open_interpreter)
    try:
        result = await trio.run_process(
            [*python, root, str(run_dir)],
            executable=f"/proc/self/fd/{program}",
            pass_fds=(program,),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            capture_stderr=True,
            check=False,
            # Nothing of the daemon's environment is for a process that outlives it.
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"},
        )
    finally:
        os.close(program)
    if result.returncode:
        lines = result.stderr.decode(errors="replace").strip().splitlines() or ["no reason given"]
        raise ZygoteLost("", f"the zygote does not start: {lines[-1]}")
    logger.info("zygote started run_dir=%s", run_dir)


def _open_interpreter() -> int:
    """Return a descriptor of Python's program, on a read-only mount.

    CVE-2019-5736: a container that sees a process of ours, such as its init, has the host's program
    in /proc/PID/exe, and could write to it once nothing executes it any more.
    """
    flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
    program = syscalls.open_tree(os.path.realpath(sys.executable), flags)
    syscalls.mount_setattr(program, "", attr_set=syscalls.MOUNT_ATTR_RDONLY)
    return program


async def greet(client: Client, rescue: Callable[[Client], Awaitable[None]] | None = None) -> int:
    """Return the zygote's pid; end one of another version, which raises ZygoteLost.

    `hello`, `hold` and `stop` are what every version understands. *rescue* is called before one is
    ended that understands `listener`, too.
    """
    with trio.move_on_after(START_TIMEOUT):
        answer = await client.request("hello")
        found = answer.fields.get("version"), answer.fields.get("python", PYTHON)
        if found != (VERSION, PYTHON):
            # Its containers run on: the next zygote adopts them.
            logger.info("zygote of another version ended version=%s python=%s", *found)
            if rescue is not None and (found[0] or 0) >= LISTENER_SINCE:
                await rescue(client)
            await client.request("stop")  # answered by the end of the connection
        return int(answer.fields["pid"])
    raise ZygoteLost("", f"the zygote does not answer in {START_TIMEOUT} s")
