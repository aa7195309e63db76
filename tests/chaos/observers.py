"""What watches a site from outside, and writes it into the timeline."""

from __future__ import annotations

import itertools
import json
import random
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import h11
import trio

from tests.chaos.shop import HOST_NAME
from tests.chaos.timeline import Event, Request, Status, Timeline
from tests.lab import Dialer, Host

REQUEST_EVERY, REQUEST_SECONDS = 0.5, 6.0
STATUS_EVERY, STATUS_SECONDS = 2.0, 12.0
#: The share of messages that the receiver takes without saying so, so that they are repeated.
UNACKNOWLEDGED = 0.3


class Recorder:
    def __init__(self) -> None:
        self.timeline = Timeline()
        #: The warnings and critical conditions of each node's last answer.
        self.problems: dict[str, list[Mapping[str, str]]] = {}
        self._start = time.monotonic()

    def now(self) -> float:
        self.timeline.now = time.monotonic() - self._start
        return self.timeline.now

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {self.now():5.0f} s  {text}", flush=True)

    async def watch_status(self, host: Host) -> None:
        while True:
            with suppress(OSError, AssertionError):  # the host or its daemon is down
                answer = await host.api("GET", "/swarmlet/status", within=STATUS_SECONDS)
                if answer.status == 200:
                    self._note_status(host.name, json.loads(answer.body))
            await trio.sleep(STATUS_EVERY)

    def _note_status(self, node: str, status: Mapping[str, Any]) -> None:
        problems = [one for one in status["Conditions"] if one["Severity"] != "note"]
        ids = frozenset(one["ID"] for one in problems)
        if ids != {one["ID"] for one in self.problems.get(node, ())}:
            self.say(f"    {node} says {status['Verdict']}: {' '.join(sorted(ids))}")
        self.problems[node] = problems
        has_leader, is_well = status["Source"] == "leader", status["Verdict"] == "well"
        self.timeline.statuses.append(Status(self.now(), node, has_leader, ids, is_well))

    async def receive_alerts(self, listener: trio.SocketListener, rng: random.Random) -> None:
        """The path of an alert's URL names its receiver."""
        refused = set()

        async def receive(stream: trio.SocketStream) -> None:
            with trio.move_on_after(30), suppress(trio.BrokenResourceError, h11.ProtocolError):
                request, body = await _read(stream, h11.Connection(h11.SERVER))
                receiver, message = request.target.decode().strip("/"), json.loads(body)
                for one in message["Events"]:
                    state = one["Severity"] if one["Status"] == "firing" else "resolved"
                    fields = receiver, one["ID"], one["Condition"], state, message["Node"]
                    self.timeline.events.append(Event(self.now(), *fields))
                self.say(f"    alert: {message['Title']}")
                # Never twice in a row, which would make the alert a problem itself.
                if receiver not in refused and rng.random() < UNACKNOWLEDGED:
                    refused.add(receiver)
                    return
                refused.discard(receiver)
                await stream.send_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")

        await trio.serve_listeners(receive, [listener])


class Client:
    """A machine on the site's LAN that knows only the floating IP and the site's root."""

    def __init__(self, recorder: Recorder, dialer: Dialer, address: str, root: str) -> None:
        self._recorder, self._door, self._address = recorder, dialer, address
        self._context = ssl.create_default_context(cadata=root)

    async def ask(self, query: object) -> str:
        """Return the body of an answer with status 200. Raises OSError."""
        connection = h11.Connection(h11.CLIENT)
        target, headers = f"/cgi-bin/shop?{query}", [("Host", HOST_NAME), ("Content-Length", "0")]
        request = connection.send(h11.Request(method="POST", target=target, headers=headers))
        try:
            with trio.fail_after(REQUEST_SECONDS):
                async with await self._door.connect(self._address, 443) as plain:
                    stream = trio.SSLStream(plain, self._context, server_hostname=HOST_NAME)
                    await stream.send_all(request)
                    response, body = await _read(stream, connection)
        except (trio.TooSlowError, trio.BrokenResourceError, h11.ProtocolError) as error:
            raise OSError(repr(error)) from error
        if response.status_code != 200:
            raise OSError(f"status {response.status_code}: {' '.join(body.decode().split())[:120]}")
        return body.decode()

    async def write_rows(self) -> None:
        """A request that hangs holds up no other."""
        async with trio.open_nursery() as nursery:
            for row in itertools.count():
                nursery.start_soon(self._write, row)
                await trio.sleep(REQUEST_EVERY)

    async def _write(self, row: int) -> None:
        recorder, error = self._recorder, ""
        began, requests = recorder.now(), recorder.timeline.requests
        try:
            await self.ask(row)
        except OSError as exc:
            error = str(exc)
        newest = max(requests[-20:], key=lambda one: one.row, default=None)
        if newest is not None and newest.row < row and bool(newest.error) != bool(error):
            recorder.say(f"    the client, at {began:.0f} s: {error or 'works'}")
        requests.append(Request(began, recorder.now(), row, error))


async def _read(stream: trio.abc.ReceiveStream, connection: h11.Connection) -> tuple[Any, bytes]:
    head, body = None, b""
    while not isinstance(event := connection.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            connection.receive_data(await stream.receive_some())
        elif isinstance(event, h11.Data):
            body += event.data
        elif isinstance(event, h11.ConnectionClosed):
            raise trio.BrokenResourceError("closed without a message")
        else:
            head = event
    return head, body
