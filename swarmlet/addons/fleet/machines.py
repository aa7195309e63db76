"""On the hub: the connections of blank machines (machine.py is their side).

    {"Action": "enroll", "Key", "Token", "Facts"}      {"Code"}, and then in turns:
        {"Approval", "Step", "Error", "State"}         {"Approval", "Order"}
    {"Action": "package", "Key", "Digest", "Offset"}   {}, and then the package

"Approval" changes with each approval, and is 0 without one. A machine sends its "State" when it is
ready for an order. One that is not approved causes no call of the daemon, and so no write.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import field
from functools import partial
from typing import Any

import trio

from swarmlet.addons.fleet import greeting
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.upstream import Broken
from swarmlet.images.reference import is_blob_digest
from swarmlet.model import enrollment
from swarmlet.model.fleet import parse_token
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

ACTIONS = "enroll", "package"
#: Of one file, so that a leaked one keeps out no machine with another: how many may wait, how many
#: may arrive at once, and the seconds between further arrivals.
WAITING_MAX, ARRIVALS_BURST, ARRIVAL_SECONDS = 200, 50, 1.0
#: For which the answer to a waiting machine is held back, and for a machine's next message.
HOLD_SECONDS, SILENCE_SECONDS = 25.0, 45.0
#: The least time between two messages of a machine.
TURN_SECONDS = 0.25
MESSAGE_BYTES_MAX = 16 << 10
NOT_VALID = "its enrollment file is revoked, has expired, or was for another machine"
BUSY = "too many machines wait or arrive with this enrollment file"


@dataclass(slots=True)
class Machine:
    file: str
    facts: dict[str, Any]
    progress: dict[str, str] = field(default_factory=lambda: {"Step": "", "Error": ""})
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class Machines:
    """*reload* reads the credentials again, and passes them to keep()."""

    def __init__(self, daemon: Daemon, hub_key: str, reload: Callable[[], Awaitable[None]]) -> None:
        self._daemon, self._reload = daemon, reload
        self._code_of = partial(enrollment.code_of, hub_key=hub_key)
        self._connected: dict[str, Machine] = {}
        self._files: Mapping[str, Any] = {}
        self._approvals: Mapping[str, float] = {}
        self._arrivals: dict[str, float] = {}  # by file: up to when they have used their rate
        self._changed = Notifier()

    def keep(self, credentials: Mapping[str, Any]) -> None:
        self._files, self._approvals = credentials["EnrollmentFiles"], credentials["Approvals"]
        self._arrivals = {file: at for file, at in self._arrivals.items() if file in self._files}
        self._changed.ring()

    def states(self, gateways: Mapping[str, str]) -> dict[str, dict[str, Any]]:
        """*gateways* are those of the sites. One that several have, as with VRRP, says nothing."""
        counts = Counter(gateways.values())
        sites = {one: site for site, one in gateways.items() if one and counts[one] == 1}
        return {
            id_: {"Code": self._code_of(id_), **one.facts, **one.progress}
            | {"Suggested": sites.get(one.facts["Gateway"], "")}
            for id_, one in self._connected.items()
        }

    async def greet(
        self, stream: trio.abc.Stream, action: str, request: Mapping[str, Any]
    ) -> Callable[[], Awaitable[None]] | None:
        """Answer the greeting. Return what serves the connection, if it goes on."""
        fields = Fields(request)
        try:
            id_ = enrollment.id_of(fields.text("Key"))
            if action == "package":
                digest, offset = fields.text("Digest"), fields.integer("Offset", least=0)
                if id_ not in self._approvals or not is_blob_digest(digest):
                    raise greeting.Rejected("this machine is not approved")
                return partial(self._send_package, stream, id_, digest, offset)
            facts = enrollment.read_facts_untrusted(fields.within("Facts"))
            machine = Machine(parse_token(fields.text("Token")).id, facts)
            await self._admit(id_, machine)
        except (SpecError, greeting.Rejected, ClientError) as exc:
            await greeting.send(stream, {"Error": str(exc)})
            return None
        return partial(self._serve, stream, id_, machine)

    def _is_valid(self, file: str) -> bool:
        return file in self._files and not 0 < self._files[file]["ExpiresAt"] < time.time()

    async def _admit(self, id_: str, machine: Machine) -> None:
        """Raises Rejected, ClientError."""
        if id_ in self._approvals:
            return
        if not self._is_valid(file := machine.file):
            raise greeting.Rejected(NOT_VALID)
        now = trio.current_time()
        used = max(self._arrivals.get(file, -1e9), now - ARRIVALS_BURST * ARRIVAL_SECONDS)
        others = self._connected.keys() - self._approvals.keys() - {id_}
        waiting = sum(self._connected[one].file == file for one in others)
        if used + ARRIVAL_SECONDS > now or waiting >= WAITING_MAX:
            raise greeting.Rejected(BUSY)
        self._arrivals[file] = used + ARRIVAL_SECONDS
        if self._files[file]["IsForOne"]:
            body = {"ID": id_, "Code": self._code_of(id_), "Facts": machine.facts}
            await self._daemon.ask("POST", f"/swarmlet/fleet/enrollment-files/{file}/use", body)
            await self._reload()

    async def _serve(self, stream: trio.abc.Stream, id_: str, machine: Machine) -> None:
        if old := self._connected.get(id_):
            old.scope.cancel()
        self._connected[id_] = machine
        try:
            with machine.scope, suppress(SpecError, trio.TooSlowError):
                answer: dict[str, Any] = {"Code": self._code_of(id_)}
                while id_ in self._approvals or self._is_valid(machine.file):
                    with trio.fail_after(SILENCE_SECONDS):
                        await greeting.send(stream, answer)
                        message = await greeting.receive(stream, MESSAGE_BYTES_MAX)
                    answer = await self._answer(id_, machine, message)
                    await trio.sleep(TURN_SECONDS)
        finally:
            if self._connected.get(id_) is machine:
                del self._connected[id_]

    async def _answer(self, id_: str, machine: Machine, message: dict[str, Any]) -> dict[str, Any]:
        progress, approval = enrollment.read_progress_untrusted(Fields(message)), self._approvals
        # What it says of an earlier approval must not pass for the outcome of this one.
        is_current = message.get("Approval") == approval.get(id_, 0)
        machine.progress = progress if is_current else dict.fromkeys(progress, "")
        if (state := Fields(message).child("State")) is not None:
            machine.facts = enrollment.read_facts_untrusted(state.within("Facts"))
        if is_current and id_ not in approval:
            with trio.move_on_after(HOLD_SECONDS):
                while id_ not in self._approvals and self._is_valid(machine.file):
                    await self._changed.wait()
        answer: dict[str, Any] = {"Approval": self._approvals.get(id_, 0)}
        if is_current and id_ in approval and state is not None:
            path = f"/swarmlet/fleet/machines/{id_}/order"
            try:
                answer["Order"] = await self._daemon.ask("POST", path, message["State"])
            except ClientError as exc:
                is_final = isinstance(exc, Refused) and exc.status < 500
                answer["Order"] = {"Failure": str(exc)} if is_final else {"Wait": "the hub is busy"}
        return answer

    async def _send_package(
        self, stream: trio.abc.Stream, id_: str, digest: str, offset: int
    ) -> None:
        path = f"/swarmlet/fleet/machines/{id_}/packages/{digest}"
        try:
            async with self._daemon.stream("GET", path, offset=offset) as blob:
                await greeting.send(stream, {})
                with suppress(Broken, trio.TooSlowError):
                    while piece := await blob.receive():
                        with trio.fail_after(SILENCE_SECONDS):
                            await stream.send_all(piece)
        except ClientError as exc:
            await greeting.send(stream, {"Error": str(exc)})
