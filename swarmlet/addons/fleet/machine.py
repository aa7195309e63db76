"""On a blank machine: waits at the hub of its enrollment file, and asks for orders once approved.

machines.py has the protocol, and machinework.py carries the orders out. daemon/blankmachine.py
runs this process while the host is in no swarm, or has begun an order.
"""

from __future__ import annotations

import hmac
import logging
import random
import secrets
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from swarmlet.addons.fleet import greeting, hardware
from swarmlet.addons.fleet.machines import HOLD_SECONDS, NOT_VALID, SILENCE_SECONDS
from swarmlet.addons.fleet.machinework import FAILURES, Work
from swarmlet.fields.errors import SpecError
from swarmlet.files.bounded import read_file
from swarmlet.files.durable import sync_folder, write_atomically
from swarmlet.files.textfiles import decode
from swarmlet.model import enrollment
from swarmlet.model.fleet import Token, parse_token
from swarmlet.streams.tls import TlsStream
from swarmlet.util.backoff import Backoff
from swarmlet.util.httpstream import FAULTS
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: The pause doubles from the first figure to the second: before another try to reach the hub,
#: while the hub says to wait, and after an order has failed.
DIAL_PAUSES, WAIT_PAUSES, FAILURE_PAUSES = (1.0, 30.0), (0.5, 5.0), (5.0, 300.0)
#: Between two messages while an order is under way and nothing changes.
REPORT_SECONDS = 5.0
#: Of a package, for each change between threads.
PIECE_BYTES = 256 << 10
#: agetty(8) shows this above the login prompt. It is a link into the run directory.
ISSUE = Path("/etc/issue.d/swarmlet.issue")


class BlankMachine:
    """The first of *files* that exists is the enrollment file."""

    def __init__(self, socket: Path, folder: Path, files: Sequence[str]) -> None:
        self._folder, self._files, self._issue = folder, files, socket.with_name(ISSUE.name)
        self._work = Work(socket, folder, self._say, self._package)
        self._key, self._shown = "", ""
        self._token: Token | None = None
        self._progress: dict[str, Any] = {"Approval": 0, "Step": "", "Error": ""}
        self._changed, self._pause = Notifier(), trio.CancelScope()
        self._waits, self._failures = Backoff(*WAIT_PAUSES), Backoff(*FAILURE_PAUSES)
        self._is_busy = False

    async def run(self) -> None:
        """Return when this host is a node, and the hub has nothing more for it."""
        backoff = Backoff(*DIAL_PAUSES)
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    self._load()
                    state = await trio.to_thread.run_sync(self._work.state)
                    stream, answer = await self._greet("enroll", Facts=state["Facts"])
                    backoff.reset()
                    async with stream:
                        await self._follow(stream, answer["Code"], nursery)
                    break
                except greeting.Rejected as exc:
                    if str(exc) == NOT_VALID and self._is_finished(state):
                        break
                    await self._show(f"The hub refuses this machine: {exc}.")
                except (greeting.Unreached, SpecError) as exc:
                    await self._show(f"This machine cannot enroll: {exc}.")
                except (*FAULTS, *FAILURES, trio.TooSlowError) as exc:
                    logger.info("link down reason=%s", exc)
                await trio.sleep(backoff.take() * random.uniform(0.5, 1))
        await self._show("")
        self._work.forget()
        (self._folder / "key").unlink(missing_ok=True)  # if it is ever blank again, it is a new one

    def _load(self) -> None:
        """The file is read for each try, so a corrected one needs no restart. Raises SpecError."""
        path = next((one for one in self._files if Path(one).exists()), self._files[0])
        try:
            kept = self._work.token
            self._token = (
                parse_token(kept) if kept else enrollment.read_file(decode(read_file(path)))
            )
            path = str(file := self._folder / "key")
            if not file.exists():
                self._folder.mkdir(mode=0o700, exist_ok=True)
                sync_folder(self._folder.parent)
                write_atomically(file, secrets.token_bytes(32))
            # An image may have been taken from a machine that had booted, and so has this file.
            self._key = hmac.digest(file.read_bytes(), hardware.identity().encode(), "sha256").hex()
        except (OSError, ValueError, SpecError) as exc:
            raise SpecError(path, getattr(exc, "strerror", None) or str(exc)) from None

    async def _greet(self, action: str, **more: Any) -> tuple[TlsStream, dict[str, Any]]:
        assert self._token is not None
        dialer = greeting.Dialer(self._token.addresses, self._token.fingerprint)
        request = {"Action": action, "Key": self._key, "Token": self._token.text()}
        return await dialer.greet(request | more)

    def _is_finished(self, state: Mapping[str, Any] | None) -> bool:
        """For a machine without an approval. One that is still blank begins afresh."""
        if state is None or self._is_busy:
            return False
        if not state["NodeID"]:
            self._work.forget()
        return bool(state["NodeID"])

    async def _follow(self, stream: TlsStream, code: str, nursery: trio.Nursery) -> None:
        """Return when there is nothing more to do."""
        address = stream.transport_stream.socket.getsockname()[0]
        name, approval = f"{code} (ID {enrollment.id_of(self._key)[:12]})", None
        while True:
            rung, progress = self._changed.rung, self._progress
            doing = progress["Error"] or progress["Step"] or "approved"
            doing = doing if progress["Approval"] else "it waits for approval at the hub"
            if approval is None and self._work.token:
                doing = "it goes on with its order"
            await self._show(f"This machine has the code {name}: {doing.rstrip('.')}.")
            state = None
            if not self._is_busy:
                state = await trio.to_thread.run_sync(self._work.state, address)
            if approval == 0 and self._is_finished(state):
                return
            with trio.fail_after(HOLD_SECONDS + SILENCE_SECONDS * 2):
                await greeting.send(stream, progress | {"State": state})
                answer = await greeting.receive(stream)
            if (approval := answer["Approval"]) != self._progress["Approval"]:
                self._progress = {"Approval": approval, "Step": "", "Error": ""}
                self._failures.reset()
                self._pause.cancel()
            elif (order := answer.get("Order")) and "Done" in order:
                return
            elif order:
                self._is_busy = True
                nursery.start_soon(self._carry_out, order)
            elif self._is_busy:
                with trio.move_on_after(REPORT_SECONDS):
                    await self._changed.wait_beyond(rung)

    async def _carry_out(self, order: Mapping[str, Any]) -> None:
        """It goes on when the link breaks."""
        assert self._token is not None
        self._pause, pause, error = trio.CancelScope(), 0.0, order.get("Failure", "")
        if "Wait" in order:
            self._note(Step=f"waiting: {order['Wait']}", Error="")
            pause = self._waits.take()
        elif not error:
            self._waits.reset()
            arguments = order, self._token.text(), self._progress["Approval"]
            try:
                await trio.to_thread.run_sync(self._work.carry_out, *arguments)
            except (*FAILURES, *FAULTS, greeting.Unreached, greeting.Rejected) as exc:
                error = str(exc) or "the connection to the hub broke"
            except Exception as exc:  # nobody is there to read the log
                logger.exception("order failed")
                error = f"swarmlet has a fault: {exc!r}"
        if error and not self._pause.cancel_called:
            self._note(Error=error)
            pause = self._failures.take()
        with self._pause:
            await trio.sleep(pause)
        self._is_busy = False
        self._changed.ring()

    def _note(self, **changes: str) -> None:
        self._progress = self._progress | changes
        self._changed.ring()

    # These two are called in the thread of an order.

    def _say(self, step: str) -> None:
        trio.from_thread.run_sync(lambda: self._note(Step=step, Error=""))

    def _package(self, digest: str, offset: int) -> Iterator[bytes]:
        async def begin() -> TlsStream:
            return (await self._greet("package", Digest=digest, Offset=offset))[0]

        async def receive() -> bytes:
            """However the connection ends, the daemon sees whether the package is whole."""
            piece = bytearray()
            with suppress(*FAULTS, trio.TooSlowError):
                while len(piece) < PIECE_BYTES:
                    with trio.fail_after(SILENCE_SECONDS):
                        if not (more := await stream.receive_some()):
                            break
                    piece += more
            return bytes(piece)

        stream = trio.from_thread.run(begin)
        try:
            yield from iter(lambda: trio.from_thread.run(receive), b"")
        finally:
            trio.from_thread.run(trio.aclose_forcefully, stream)

    async def _show(self, text: str) -> None:
        """Put *text* on the console, and into the log."""
        if text == self._shown:
            return
        self._shown = text
        logger.info("%s", text or "This machine is enrolled.")
        with suppress(OSError):  # /etc may be read-only, and there may be no agetty
            if text:
                self._issue.write_text(f"swarmlet: {text}\n\n".replace("\\", "\\\\"))
                ISSUE.parent.mkdir(exist_ok=True)
                if not ISSUE.is_symlink():  # noqa: ASYNC240 (a local file)
                    ISSUE.symlink_to(self._issue)  # noqa: ASYNC240
            else:
                self._issue.unlink(missing_ok=True)
                ISSUE.unlink(missing_ok=True)  # noqa: ASYNC240
            await trio.run_process(["agetty", "--reload"], check=False, stderr=subprocess.DEVNULL)
