"""Asynchronous calls: the managers store them until they are answered and their callback is sent.

Each is a config of the swarm, so a majority of the managers has it before the caller is told 202.
Its labels say whose call it is, and from when on a gateway may take it:

    com.openfaas.call         the function
    com.openfaas.call.due     seconds since 1970
    com.openfaas.call.tries   how often it was begun

A gateway takes a call by putting off its time, which only one of them can, since a change names the
version that it changes. If that gateway is lost, the call is due again for the others. So a call is
made at least once, and may be made twice.
"""

from __future__ import annotations

import base64
import errno
import logging
import secrets
import socket
import time
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any, Final

import msgpack
import trio

from swarmlet.addons.functions.errors import CallFailed, why_failed
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.spec import Retrying, annotations_of
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.files.tlskeys import default_context
from swarmlet.http.exchange import Body, Headers, values_of
from swarmlet.http.upstream import Broken, end_to_end
from swarmlet.images.errors import ImageError
from swarmlet.images.http import HttpClient, Origin, split_url
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

# Where the answer to an asynchronous call may be sent.
#
# Anybody may call a function and name a callback. Programs trust requests from their own host, and
# link-local addresses lead to a cloud's metadata service, so the gateway posts to neither.


#: Linux takes 0.0.0.0 for the host itself.
THIS_NETWORK: Final = ip_network("0.0.0.0/8")
#: Any port will do for asking the kernel about a route.
DISCARD_PORT: Final = 9


async def callback_addresses(allowed: Collection[str], origin: Origin) -> list[str]:
    """Resolve *origin*, and return the addresses to connect to.

    The operator's *allowed* hosts, each with or without a port, are not checked.

    Raises:
        CallFailed: One of them is of this host, or link-local.
        OSError, UnicodeError: The name does not resolve.
    """
    rows = await trio.socket.getaddrinfo(origin.host, origin.port, type=socket.SOCK_STREAM)
    addresses = [str(row[4][0]) for row in rows]
    host = f"[{origin.host}]" if ":" in origin.host else origin.host
    if host not in allowed and f"{host}:{origin.port}" not in allowed:
        for address in addresses:
            if is_local(ip_address(address)):
                raise CallFailed(
                    400,
                    f"callbacks do not go to {host}, which is the gateway's own host or link-local;"
                    f" `swarmlet function serve --allow-callback {host}:{origin.port}` allows it",
                )
    return addresses


def is_local(address: IPv4Address | IPv6Address) -> bool:
    """Whether *address* is loopback, link-local or one that this host has now."""
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if address.is_loopback or address.is_link_local or address.is_unspecified:
        return True
    return address in THIS_NETWORK or _is_own(address)


def _is_own(address: IPv4Address | IPv6Address) -> bool:
    """Ask the kernel whether *address* is its own source. Connecting by UDP sends nothing."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:  # else a secondary address has the primary as its source
                probe.bind((str(address), 0))
            probe.connect((str(address), DISCARD_PORT))
            return ip_address(probe.getsockname()[0]) == address
    except OSError as exc:
        if exc.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EADDRINUSE):
            raise  # the kernel has not answered the question
        return False


CALL, DUE, TRIES = "com.openfaas.call", "com.openfaas.call.due", "com.openfaas.call.tries"
#: Every release takes a config of 500 KiB, and the call has its headers.
BODY_BYTES_MAX = 400 * 1024
#: Calls that wait, in all: the managers hold them in memory.
WAITING_MAX = 1000
#: Calls that this gateway makes at the same time, of all functions and of one.
RUNNING_MAX, RUNNING_OF_ONE_MAX = 64, 16
#: Of an answer that goes to a callback.
ANSWER_BYTES_MAX = 10 << 20
#: From one look for calls of lost gateways, and for those to be repeated, to the next.
LOOK_SECONDS = 5.0
#: Beyond a call's own time, until another gateway may take it.
SPARE_SECONDS = 30.0
CALLBACK_TRIES, CALLBACK_PAUSE = 5, 1.0
#: For the name of a callback, while its caller waits.
RESOLVE_SECONDS = 2.0
#: Headers of a function's answer that would change how the request to its callback is sent.
NOT_FOR_CALLBACKS = frozenset({"host", "content-length", "expect"})


@dataclass(frozen=True, slots=True)
class Waiting:
    """A call as it is kept."""

    function: str
    method: str
    target: str
    headers: Headers
    body: bytes
    callback: str = ""

    @property
    def given_id(self) -> str:
        """The id that the caller has chosen; "" if it has not."""
        return next(iter(values_of(self.headers, "x-call-id")), "")

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb(
            [self.function, self.method, self.target, self.headers, self.body, self.callback]
        )
        return packed

    @classmethod
    def unpack(cls, text: str) -> Waiting | None:
        """Return the call in a config's data; None if anybody else has written that."""
        try:
            *words, headers, body, callback = msgpack.unpackb(base64.b64decode(text))
            function, method, target = map(str, words)
            pairs = tuple((str(name), str(value)) for name, value in headers)
            return cls(function, method, target, pairs, bytes(body), str(callback))
        except ValueError, TypeError, msgpack.UnpackException:
            return None


class Queue:
    """Keeps calls with the managers, and makes those that are due."""

    def __init__(self, daemon: Daemon, calls: Calls, allowed: Collection[str] = ()) -> None:
        """Callbacks may go to the *allowed* hosts although they are local."""
        self._resolve = partial(callback_addresses, allowed)
        self._daemon = daemon
        self._calls = calls
        self._due: dict[str, tuple[str, float]] = {}  # id of a config -> function, time
        self._running: Counter[str] = Counter()
        self._at_work: set[str] = set()
        self._odd: set[str] = set()  # configs that are no calls
        self._bell = trio.Event()

    async def check_callback(self, url: str) -> None:
        """Raise CallFailed if no answer would be sent to *url*, so that the caller learns of it.

        A name that does not resolve now passes: each connection is checked again.
        """
        try:
            origin, _ = split_url(url)
        except ImageError as exc:
            raise CallFailed(400, f"X-Callback-Url: {exc}") from None
        with suppress(OSError, UnicodeError), trio.move_on_after(RESOLVE_SECONDS):
            await self._resolve(origin)

    async def add(self, call: Waiting) -> str:
        """Keep *call*, and return its id. Raises CallFailed, ClientError."""
        if len(self._due) >= WAITING_MAX:
            raise CallFailed(429, f"{WAITING_MAX} calls are waiting already; try again later")
        id_ = secrets.token_hex(16)
        document = {
            "Name": f"call-{id_}",
            "Labels": {CALL: call.function, DUE: "0", TRIES: "0"},
            "Data": base64.b64encode(call.pack()).decode(),
        }
        made = await self._daemon.ask("POST", "/configs/create", document)
        self._due[made["ID"]] = call.function, 0.0
        self._ring()
        return call.given_id or id_

    def _ring(self) -> None:
        self._bell.set()
        self._bell = trio.Event()

    async def work(self) -> None:
        """Make the calls that are due, until cancelled."""
        async with trio.open_nursery() as nursery:
            looked_at = -LOOK_SECONDS
            while True:
                if trio.current_time() - looked_at >= LOOK_SECONDS:
                    await self._look()
                    looked_at = trio.current_time()
                now = time.time()
                for config, (function, due) in tuple(self._due.items()):
                    if due <= now and config not in self._at_work and self._has_room(function):
                        self._at_work.add(config)
                        self._running[function] += 1
                        nursery.start_soon(self._make, config, function)
                pauses = [due - now for _, due in self._due.values() if due > now]
                with trio.move_on_after(min([LOOK_SECONDS, *pauses])):
                    await self._bell.wait()

    def _has_room(self, function: str) -> bool:
        return len(self._at_work) < RUNNING_MAX and self._running[function] < RUNNING_OF_ONE_MAX

    async def _look(self) -> None:
        """Learn which calls all gateways have taken in."""
        before = set(self._due)
        try:
            found = await self._daemon.ask("GET", "/configs", filters={"label": [CALL]}, brief=True)
        except ClientError as exc:
            logger.warning("calls not looked for: %s", exc)
            return
        added = {id_: of for id_, of in self._due.items() if id_ not in before}
        calls = {config["ID"]: _due_of(config) for config in found if config["ID"] not in self._odd}
        self._due = {id_: call for id_, call in calls.items() if call is not None} | added

    async def _make(self, config: str, function: str) -> None:
        try:
            await self._take(config)
        except ClientError as exc:  # the managers have it, and it will be due again
            logger.warning("call put off function=%s: %s", function, exc)
            if config in self._due:
                _, due = self._due[config]
                self._due[config] = function, max(due, time.time() + LOOK_SECONDS)
        except Exception as exc:  # a bug, which stays with this call
            logger.error("call failed function=%s", function, exc_info=exc)
            self._odd.add(config)
            self._due.pop(config, None)
        finally:
            self._at_work.discard(config)
            self._running[function] -= 1
            self._ring()

    async def _take(self, config: str) -> None:
        """Make the call, if no other gateway has it."""
        try:
            kept = await self._daemon.ask("GET", f"/configs/{config}")
            found, call = _due_of(kept), Waiting.unpack(kept["Spec"]["Data"])
            if found is None or call is None:
                logger.warning("config is not a call, whatever its labels say id=%s", config)
                self._odd.add(config)
                self._due.pop(config, None)
                return
            if found[1] > time.time():
                self._due[config] = found
                return
            tries = int(kept["Spec"]["Labels"][TRIES]) + 1
            await self._put_off(kept, self._calls.seconds + SPARE_SECONDS, tries)
        except Refused as exc:
            if exc.status != 404 and not exc.is_overtaken:
                raise
            self._due.pop(config, None)  # another one has it
            return
        id_ = call.given_id or kept["Spec"]["Name"].removeprefix("call-")
        began = trio.current_time()
        status, headers, body = await self._ask(call, id_)
        seconds = trio.current_time() - began
        pause = self._retrying(call.function).pause_after(status, tries)
        logger.info("call made function=%s status=%d tries=%d", call.function, status, tries)
        if pause is not None:
            kept = await self._daemon.ask("GET", f"/configs/{config}")
            await self._put_off(kept, pause, tries)
            return
        if call.callback:
            await self._tell(call, id_, status, seconds, headers, body)
        await self._daemon.ask("DELETE", f"/configs/{config}")
        self._due.pop(config, None)

    async def _put_off(self, kept: dict[str, Any], seconds: float, tries: int) -> None:
        """Nobody is to make the call for so long."""
        spec, id_ = kept["Spec"], kept["ID"]
        due = time.time() + seconds
        spec["Labels"] |= {DUE: f"{due:.3f}", TRIES: str(tries)}
        path, version = f"/configs/{id_}/update", kept["Version"]["Index"]
        await self._daemon.ask("POST", path, spec, version=version)
        self._due[id_] = spec["Labels"][CALL], due

    def _retrying(self, name: str) -> Retrying:
        function = self._calls.functions.get(name)
        service = function.service if function is not None else {}
        labels = (service.get("Spec") or {}).get("Labels") or {}
        try:
            return Retrying.read(annotations_of(labels))
        except SpecError:  # by `service update`
            return Retrying()

    async def _ask(self, call: Waiting, id_: str) -> tuple[int, Headers, bytes]:
        """Return status, headers and body of the function's answer, or why there is none."""
        text = f"function {call.function} did not answer within {self._calls.seconds:g} s"
        status, body = 504, b""
        headers = call.headers if call.given_id else (*call.headers, ("X-Call-Id", id_))
        with trio.move_on_after(self._calls.seconds):
            try:
                async with self._calls.reach(call.function) as upstream:
                    head = await upstream.request(
                        call.method,
                        call.target,
                        headers=headers,
                        body=Body.of(call.body),
                        length=len(call.body),
                    )
                    while piece := await upstream.receive():
                        body += piece
                        if len(body) > ANSWER_BYTES_MAX:
                            text = f"its answer has more than {ANSWER_BYTES_MAX} bytes"
                            return 413, (), text.encode()
                    return head.status, head.headers, body
            except (CallFailed, ClientError, Broken) as exc:
                status, text = why_failed(call.function, exc)
        return status, (), text.encode()

    async def _tell(
        self, call: Waiting, id_: str, status: int, seconds: float, headers: Headers, body: bytes
    ) -> None:
        """Send the answer to the call's callback."""
        answered = {
            name.lower(): ", ".join(values_of(headers, name.lower()))
            for name, _ in end_to_end(headers)
            if name.lower() not in NOT_FOR_CALLBACKS
        }
        sent: Mapping[str, str] = {
            "content-type": "text/plain",
            **{name: value for name, value in answered.items() if value.isascii()},
            "x-call-id": id_,
            "x-duration-seconds": f"{seconds:.6f}",
            "x-function-name": call.function,
            "x-function-status": str(status),
        }
        client = HttpClient(
            lambda _: default_context(), advice="correct it there", resolve=self._resolve
        )
        try:
            for number in range(CALLBACK_TRIES):
                try:
                    async with client.request("POST", call.callback, sent, body) as answer:
                        if answer.status < 500:
                            return
                        reason = f"status {answer.status}"
                except CallFailed as exc:
                    reason = str(exc)
                    break
                except ImageError as exc:
                    reason = str(exc)
                await trio.sleep(CALLBACK_PAUSE * 2**number)
            logger.warning("callback given up function=%s call=%s: %s", call.function, id_, reason)
        finally:
            await client.aclose()


def _due_of(config: Mapping[str, Any]) -> tuple[str, float] | None:
    """Return whose call it is, and when it is due; None if its labels are not ours."""
    labels = config["Spec"]["Labels"]
    if not is_number(labels.get(TRIES, "")):
        return None
    try:
        return labels[CALL], float(labels[DUE])
    except KeyError, ValueError:
        return None
