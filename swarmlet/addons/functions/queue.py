"""Asynchronous calls: the managers store them until they are answered and their callback is sent.

Each is a config of the swarm, so a majority of the managers has it before the caller is told 202.
That config is written once. Its labels say whose call it is, and how large:

    com.openfaas.call         the function
    com.openfaas.call.bytes   the size of its data

What changes from try to try is in a second, small config, the call's lease:

    com.openfaas.call.lease   the id of the call's config
    com.openfaas.call.due     from when on a gateway may take the call, in seconds since 1970
    com.openfaas.call.tries   how often it was begun

Release 0.2.0 has the last two on the call itself, where they still count.

A gateway takes a call by creating its lease or by putting off its time. Only one of them can, since
names are unique and a change names the version that it changes. If that gateway is lost, the call
is due again for the others. So a call is made at least once, and may be made twice.
"""

from __future__ import annotations

import base64
import logging
import secrets
import time
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgpack
import trio

from swarmlet.addons.functions.callbacks import CALLBACK_SECONDS, Callbacks, Outcome
from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invocation import answer_of
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.spec import Retrying, annotations_of
from swarmlet.addons.proxy.bridge import OwnRequest
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.http.exchange import ApiError, Headers, values_of
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

CALL, DUE, TRIES = "com.openfaas.call", "com.openfaas.call.due", "com.openfaas.call.tries"
BYTES, LEASE = "com.openfaas.call.bytes", "com.openfaas.call.lease"
#: What the names of calls and of their leases begin with.
PREFIX = "call-"
#: Every release takes a config of 500 KiB, and the call has its headers.
BODY_BYTES_MAX = 400 * 1024
#: Calls that wait, in all, and their bytes: the managers hold them in memory and in their logs.
#: One function may use half of what the others leave free.
WAITING_MAX, WAITING_BYTES_MAX = 2000, 32 << 20
#: Calls that this gateway makes at the same time, of all functions and of one.
RUNNING_MAX, RUNNING_OF_ONE_MAX = 64, 16
#: Of an answer that goes to a callback.
ANSWER_BYTES_MAX = 10 << 20
#: Memory for callbacks that are under way, and what each takes besides its answer. A callback
#: that finds no room there keeps the slot of its call, so that the memory stays bounded.
CALLBACKS_BYTES_MAX, CALLBACK_BYTES = 64 << 20, 64 << 10
#: From one look for calls of lost gateways, and for those to be repeated, to the next.
LOOK_SECONDS = 5.0
#: Beyond a call's own time, until another gateway may take it.
SPARE_SECONDS = 30.0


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


@dataclass(frozen=True, slots=True)
class _Entry:
    """What a gateway knows of a waiting call without reading it."""

    function: str
    size: int
    due: float = 0.0
    tries: int = 0


class Queue:
    """Keeps calls with the managers, and makes those that are due."""

    def __init__(self, daemon: Daemon, calls: Calls, allowed: Collection[str] = ()) -> None:
        """Callbacks may go to the *allowed* hosts although they are local."""
        self.callbacks = Callbacks(allowed)
        self._daemon = daemon
        self._calls = calls
        self._entries: dict[str, _Entry] = {}  # by the id of the call's config
        self._adding: dict[str, _Entry] = {}  # those that the managers have not confirmed yet
        self._at_work: set[str] = set()  # being made, or their callback is being sent
        self._slots: dict[str, str] = {}  # the function of each call that holds a slot
        self._callback_bytes = 0
        self._odd: set[str] = set()  # configs that are not calls
        self._notifier = trio.Event()

    async def add(self, call: Waiting) -> str:
        """Keep *call*, and return its id. Raises CallFailed, ClientError."""
        id_, data = secrets.token_hex(16), call.pack()
        entry = _Entry(call.function, len(data))
        self._check_share(entry)
        document = {
            "Name": PREFIX + id_,
            "Labels": {CALL: call.function, BYTES: str(len(data)), DUE: "0", TRIES: "0"},
            "Data": base64.b64encode(data).decode(),
        }
        self._adding[id_] = entry
        try:
            made = await self._daemon.ask("POST", "/configs/create", document)
        finally:
            del self._adding[id_]
        self._entries[made["ID"]] = entry
        self._ring()
        return call.given_id or id_

    def _check_share(self, new: _Entry) -> None:
        """Raise CallFailed unless the queue has room for *new* and its function's calls twice."""
        waiting = (new, *self._entries.values(), *self._adding.values())
        own = [entry for entry in waiting if entry.function == new.function]
        counted = (*waiting, *own)
        if len(counted) > WAITING_MAX or sum(entry.size for entry in counted) > WAITING_BYTES_MAX:
            text = f"the queue has no room for more calls of {new.function}; try again later"
            raise CallFailed(429, text)

    def _ring(self) -> None:
        self._notifier.set()
        self._notifier = trio.Event()

    async def work(self) -> None:
        """Make the calls that are due, until cancelled."""
        async with trio.open_nursery() as nursery:
            looked_at = -LOOK_SECONDS
            while True:
                if trio.current_time() - looked_at >= LOOK_SECONDS:
                    await self._look()
                    looked_at = trio.current_time()
                now, running = time.time(), Counter(self._slots.values())
                for config, entry in self._entries.items():
                    if len(self._slots) >= RUNNING_MAX:
                        break
                    is_due = entry.due <= now and config not in self._at_work
                    if is_due and running[entry.function] < RUNNING_OF_ONE_MAX:
                        self._at_work.add(config)
                        self._slots[config] = entry.function
                        running[entry.function] += 1
                        nursery.start_soon(self._make, config, entry)
                pauses = [entry.due - now for entry in self._entries.values() if entry.due > now]
                with trio.move_on_after(min([LOOK_SECONDS, *pauses])):
                    await self._notifier.wait()

    async def _look(self) -> None:
        """Learn which calls all gateways have taken in, and remove leases that have no call."""
        before = set(self._entries)
        try:
            filters = {"name": [PREFIX]}
            found = await self._daemon.ask("GET", "/configs", filters=filters, brief=True)
            labels = {config["ID"]: config["Spec"]["Labels"] for config in found}
            leases = {of[LEASE]: of for of in labels.values() if LEASE in of}
            entries = {
                id_: _with_progress(_Entry(of[CALL], _number(of, BYTES)), of, leases.get(id_, {}))
                for id_, of in labels.items()
                if CALL in of and id_ not in self._odd
            }
            added = {id_: entry for id_, entry in self._entries.items() if id_ not in before}
            self._entries = entries | added
            for id_, of in labels.items():
                if LEASE in of and of[LEASE] not in labels:
                    await self._remove(f"/configs/{id_}")
        except ClientError as exc:
            logger.warning("calls not looked for: %s", exc)

    async def _make(self, config: str, entry: _Entry) -> None:
        try:
            await self._take(config, entry)
        except ClientError as exc:  # the managers have it, and it will be due again
            if not (isinstance(exc, Refused) and (exc.status in (404, 409) or exc.is_overtaken)):
                logger.warning("call put off function=%s: %s", entry.function, exc)
            if (known := self._entries.get(config)) is not None:
                due = max(known.due, time.time() + LOOK_SECONDS)
                self._entries[config] = replace(known, due=due)
        except Exception as exc:  # a bug, which stays with this call
            logger.error("call failed function=%s", entry.function, exc_info=exc)
            self._odd.add(config)
            self._entries.pop(config, None)
        finally:
            self._at_work.discard(config)
            self._slots.pop(config, None)
            self._ring()

    async def _take(self, config: str, entry: _Entry) -> None:
        """Make the call. Raises Refused if another gateway was first, or has made it already."""
        lease = await self._read_lease(config)
        entry = _with_progress(entry, lease["Spec"]["Labels"] if lease else {})
        if entry.due > time.time():
            self._entries[config] = entry
            return
        entry = replace(entry, tries=entry.tries + 1)
        await self._put_off(config, entry, self._calls.seconds + SPARE_SECONDS, lease)
        began = trio.current_time()
        # Read after the lease is taken: the last gateway has removed the call before its lease.
        spec = (await self._daemon.ask("GET", f"/configs/{config}"))["Spec"]
        if (call := Waiting.unpack(spec["Data"])) is None:
            logger.warning("config is not a call, whatever its labels say id=%s", config)
            self._odd.add(config)
            self._entries.pop(config, None)
            await self._remove(_lease_path(config))
            return
        id_, asked_at = call.given_id or spec["Name"].removeprefix(PREFIX), trio.current_time()
        status, headers, body = await self._ask(call, id_)
        outcome = Outcome(call.function, id_, trio.current_time() - asked_at, status, headers, body)
        pause = self._retrying(call.function).pause_after(status, entry.tries)
        logger.info("call made function=%s status=%d tries=%d", call.function, status, entry.tries)
        if pause is not None:
            await self._put_off(config, entry, pause, await self._read_lease(config))
            return
        if call.callback:
            if trio.current_time() + CALLBACK_SECONDS > began + self._calls.seconds + SPARE_SECONDS:
                with suppress(ClientError):  # then another gateway may make the call again
                    await self._put_off(
                        config,
                        entry,
                        CALLBACK_SECONDS + LOOK_SECONDS,
                        await self._read_lease(config),
                    )
            await self._call_back(config, call.callback, outcome)
        await self._remove(f"/configs/{config}")
        self._entries.pop(config, None)
        await self._remove(_lease_path(config))

    async def _call_back(self, config: str, url: str, outcome: Outcome) -> None:
        """A receiver that never answers must not hold up other calls, so this frees the slot."""
        size = len(outcome.body) + CALLBACK_BYTES
        self._callback_bytes += size
        try:
            if self._callback_bytes <= CALLBACKS_BYTES_MAX:
                del self._slots[config]
                self._ring()
            await self.callbacks.send(url, outcome)
        finally:
            self._callback_bytes -= size

    async def _read_lease(self, config: str) -> Any:
        """None if the call was never begun."""
        try:
            return await self._daemon.ask("GET", _lease_path(config))
        except Refused as exc:
            if exc.status != 404:
                raise
            return None

    async def _put_off(self, config: str, entry: _Entry, seconds: float, lease: Any) -> None:
        """No gateway is to make the call for so long. Raises Refused if *lease* is outdated."""
        due = time.time() + seconds
        spec = {
            "Name": _lease_name(config),
            "Labels": {LEASE: config, DUE: f"{due:.3f}", TRIES: str(entry.tries)},
            "Data": base64.b64encode(b"-").decode(),  # a config cannot be empty
        }
        if lease is None:
            await self._daemon.ask("POST", "/configs/create", spec)
        else:
            path, version = f"/configs/{lease['ID']}/update", lease["Version"]["Index"]
            await self._daemon.ask("POST", path, spec, version=version)
        self._entries[config] = replace(entry, due=due)

    async def _remove(self, path: str) -> None:
        try:
            await self._daemon.ask("DELETE", path)
        except Refused as exc:
            if exc.status != 404:
                raise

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
        headers = call.headers if call.given_id else (*call.headers, ("X-Call-Id", id_))
        try:
            answer = await answer_of(
                self._calls,
                call.function,
                OwnRequest(call.method, call.target, headers, call.body, ANSWER_BYTES_MAX),
            )
        except ApiError as exc:
            return exc.status, (), str(exc).encode()
        return answer.status, answer.headers, answer.body


def _lease_name(config: str) -> str:
    return f"{PREFIX}lease-{config}"


def _lease_path(config: str) -> str:
    return f"/configs/{_lease_name(config)}"


def _number(labels: Mapping[str, str], key: str) -> int:
    """A label's value; 0 if it is missing or not a number."""
    text = labels.get(key, "")
    return int(text) if is_number(text) else 0


def _with_progress(entry: _Entry, *labelled: Mapping[str, str]) -> _Entry:
    """Return *entry* with the latest time and the most tries that any of these labels name."""
    for labels in labelled:
        with suppress(KeyError, ValueError):
            entry = replace(entry, due=max(entry.due, float(labels[DUE])))
        entry = replace(entry, tries=max(entry.tries, _number(labels, TRIES)))
    return entry
