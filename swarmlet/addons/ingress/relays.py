"""Passes a request to a task by its route: with its cookie, its limits and its response fields."""

from __future__ import annotations

import math
import socket
import struct
from collections.abc import Callable, Sequence
from time import monotonic

from swarmlet.addons.ingress.forwardauth import Admission
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.exchange import Exchange, Fields
from swarmlet.addons.proxy.loop import Link
from swarmlet.addons.proxy.relay import Relay, Room
from swarmlet.model.routes import AuthService, Route

#: The services of `forward-auth=` that have admitted a request. Each is asked only once.
type Admissions = dict[AuthService, Admission]
type Again = Callable[[Exchange, Admissions | None], None]

#: The milliseconds since data was last sent and received, in the kernel's struct tcp_info.
_LAST_DATA = struct.Struct("44xI4xI")


def with_route_fields(route: Route, fields: Fields) -> Fields:
    """Return *fields* with those of `header=`, which replace all of their names but cookies."""
    named = {name.lower() for name, value in route.response_fields if not value}
    named |= {name.lower() for name, _ in route.response_fields} - {b"set-cookie"}
    kept = (field for field in fields if field[0].lower() not in named)
    return [*kept, *(field for field in route.response_fields if field[1])]


def too_large(route: Route) -> str:
    return f"the body of the request has more than {route.body_max:.0f} bytes"


class Routed(Relay):
    """For a route without further options, which is the case that must be cheap."""

    __slots__ = "_again", "_room", "_route", "admissions"

    def __init__(
        self, exchange: Exchange, backend: Backend, route: Route, room: Room, again: Again
    ) -> None:
        Relay.__init__(self, exchange, backend)
        self._route, self._room, self._again = route, room, again
        self.admissions: Admissions | None = None

    def again(self) -> None:
        self.ended()
        self._again(self.exchange, self.admissions)

    def ended(self) -> None:
        self._room.leave(self._route.service)

    def refuse(self, status: int, reason: str) -> None:
        failure = f"service {self._route.service} did not answer: {reason}"
        self.exchange.refuse(status, too_large(self._route) if status == 413 else failure)


class Adjusted(Routed):
    __slots__ = "_added", "_heard_at", "_tunnel", "answer_seconds", "body_max"

    def adjust(self, added: Sequence[tuple[bytes, bytes]]) -> None:
        """Call it before start(). *added* are further fields for the response."""
        route = self._route
        self._added, self._heard_at = added, math.inf
        self._tunnel: Link | None = None
        self.answer_seconds, self.body_max = route.answer_seconds, route.body_max
        if route.idle_seconds:
            self.exchange.body_seconds = route.idle_seconds

    def answering(self, fields: Fields) -> None:
        self._heard_at = monotonic()
        if self._route.response_fields:
            fields[:] = with_route_fields(self._route, fields)
        fields += self._added

    def _heard(self) -> None:
        if self.exchange.has_begun:  # until then `timeout=` applies
            self._heard_at = monotonic()

    def on_body(self, data: bytes) -> None:
        self._heard()
        super().on_body(data)

    def on_data(self, data: bytes) -> None:
        self._heard()
        super().on_data(data)

    def on_client_drained(self) -> None:
        self._heard()
        super().on_client_drained()

    def on_switched(self, fields: Fields, link: Link, data: bytes) -> None:
        super().on_switched(fields, link, data)
        if self._route.idle_seconds:
            self._tunnel = link
            link.loop.time(self)

    def check(self, now: float) -> None:
        seconds, tunnel = self._route.idle_seconds or math.inf, self._tunnel
        if tunnel is None:
            if now > self._heard_at + seconds:
                self.fail(504, f"it was silent for {seconds:g} s")
            super().check(now)
        elif tunnel.is_closed:
            tunnel.loop.timed.discard(self)
        elif now > self._heard_at + seconds:
            # A tunnel's bytes do not pass here, but the kernel knows when the last ones did.
            info = tunnel.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA.size)
            silence = min(_LAST_DATA.unpack(info)) / 1000
            self._heard_at = now - silence
            if silence >= seconds:
                tunnel.close()
