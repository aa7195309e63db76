"""Pulls and pushes over lines that are slow, break or fall silent. The clock is a false one."""

from __future__ import annotations

import math
import random
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

import h11
import pytest
import trio
from trio.testing import MockClock, lockstep_stream_pair

from swarmlet.images.blobs import SEND_BYTES
from swarmlet.images.errors import BlobNotFound, RegistryUnavailable
from swarmlet.images.http import HttpClient, Origin, Upload, _Connection
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import digest_of, parse_reference
from swarmlet.images.registry import Registry
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import Workers

DATA = random.Random(1).randbytes(20_000)
LAYER = Descriptor(digest_of(DATA), len(DATA), OCI_LAYER)
HEAD = b"HTTP/1.1 %d -\r\nConnection: close\r\nContent-Length: %d\r\n%b\r\n"
CHALLENGE = b'WWW-Authenticate: Bearer realm="https://localhost/token"\r\n'


@dataclass
class Line:
    """A registry with tokens and one layer, in memory."""

    breaks_after: int = len(DATA)  # bytes of each answer
    falls_silent: bool = False  # then, in place of closing
    delays: list[float] = field(default_factory=list)  # of the next answers
    bytes_a_second: float = math.inf  # towards the registry

    async def serve(self, stream: trio.abc.Stream) -> None:
        protocol, events = h11.Connection(h11.SERVER), []
        async with stream:
            while not isinstance(event := protocol.next_event(), h11.EndOfMessage):
                if event is not h11.NEED_DATA:
                    events.append(event)
                elif data := await stream.receive_some(16_384):
                    protocol.receive_data(bytes(data))
                    await trio.sleep(len(data) / self.bytes_a_second)
                else:
                    return
            assert isinstance(events[0], h11.Request)
            with suppress(trio.BrokenResourceError):
                await stream.send_all(await self._answer(events[0]))
            if self.falls_silent:
                await trio.sleep_forever()

    async def _answer(self, request: h11.Request) -> bytes:
        headers = dict(request.headers)
        if request.target.startswith(b"/token"):
            return HEAD % (200, 13, b"") + b'{"token":"t"}'
        if b"authorization" not in headers:
            return HEAD % (401, 0, CHALLENGE)
        await trio.sleep(self.delays.pop(0) if self.delays else 0)
        if request.method != b"GET":
            return HEAD % (201, 0, b"")
        rest = DATA[int(headers.get(b"range", b"0").strip(b"bytes=-")) :]
        status = 206 if b"range" in headers else 200
        return HEAD % (status, len(rest), b"") + rest[: self.breaks_after]


@pytest.fixture
def line(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Line:
    async def connect(_: HttpClient, origin: Origin, **options: bool) -> _Connection:
        ours, theirs = lockstep_stream_pair()
        nursery.start_soon(made.serve, theirs)
        return _Connection(origin, ours)

    async def run(_: Workers, work: Callable[[], object]) -> object:
        return work()  # the clock would jump while a thread works

    made = Line()
    monkeypatch.setattr(Workers, "run", run)
    monkeypatch.setattr(HttpClient, "_connect", connect)
    # Else each request that fails is tried without TLS as well.
    monkeypatch.setattr("swarmlet.images.endpoint.is_loopback", lambda _: False)
    return made


def open_registry() -> Registry:
    return Registry(parse_reference("localhost/shop"), rng=random.Random(0))


async def fetch(folder: Path) -> None:
    store = ImageStore(folder)
    await store.open()
    async with open_registry() as registry:
        await store.fetch_blob(LAYER, [registry])
    assert store.has(LAYER.digest)


@pytest.mark.parametrize("falls_silent", [False, True])
async def test_a_download_goes_on_for_as_long_as_it_gets_further(
    autojump_clock: MockClock, line: Line, tmp_path: Path, falls_silent: bool
) -> None:
    line.breaks_after, line.falls_silent = 1000, falls_silent
    await fetch(tmp_path)


@pytest.mark.parametrize("falls_silent", [False, True])
async def test_a_download_that_gets_no_further_is_given_up_with_its_reason(
    autojump_clock: MockClock, line: Line, tmp_path: Path, falls_silent: bool
) -> None:
    line.breaks_after, line.falls_silent = 0, falls_silent
    with pytest.raises(BlobNotFound, match="localhost broke off"):
        await fetch(tmp_path)


@pytest.mark.parametrize("away", [30, math.inf])
async def test_a_registry_that_goes_away_midway_is_waited_for_a_while(
    autojump_clock, line, tmp_path, monkeypatch, away
):
    connect, line.breaks_after = HttpClient._connect, 15_000

    async def refusing(*given, **options):
        if 0 < trio.current_time() < away:
            raise RegistryUnavailable("Connection refused")
        return await connect(*given, **options)

    monkeypatch.setattr(HttpClient, "_connect", refusing)
    with pytest.raises(BlobNotFound, match="refused") if away > 60 else nullcontext():
        await fetch(tmp_path)
    assert 30 <= trio.current_time() < 60


async def test_a_token_that_ends_between_two_tries_is_renewed(
    autojump_clock: MockClock, line: Line, tmp_path: Path
) -> None:
    line.delays = [100, 100]
    await fetch(tmp_path)


async def test_a_registry_has_time_to_store_a_layer(autojump_clock: MockClock, line: Line) -> None:
    line.delays = [100] * 10
    async with open_registry() as registry, registry.ask("PUT", "up", {}) as response:
        assert response.status == 201


async def test_an_upload_goes_through_a_thin_line(autojump_clock: MockClock, line: Line) -> None:
    async def block() -> AsyncGenerator[bytes]:
        yield bytes(SEND_BYTES)

    line.bytes_a_second = 4000
    body = Upload(SEND_BYTES, lambda: aclosing(block()))
    async with open_registry() as registry, registry.ask("PATCH", "up", {}, body) as response:
        assert response.status == 201
