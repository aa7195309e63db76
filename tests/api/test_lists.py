"""Long lists hold up nobody, and take little memory."""

from __future__ import annotations

import json
from functools import partial
from operator import length_hint
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from swarmlet.http import exchange
from swarmlet.http.exchange import (
    LIST_DOCUMENTS_AT_ONCE,
    Response,
    json_list_response,
)
from swarmlet.http.serving import serve_stream


async def test_a_long_list_of_small_documents_lets_others_have_turns() -> None:
    with trio.testing.assert_checkpoints():
        answer = await json_list_response([1] * LIST_DOCUMENTS_AT_ONCE)
    assert isinstance(answer, Response)
    assert answer.body.count(b"1") == LIST_DOCUMENTS_AT_ONCE


@pytest.mark.parametrize("leaves", [False, True])
async def test_a_long_list_is_made_as_its_client_reads(leaves):
    documents = [f"{number:100000}" for number in range(50)]
    rest = iter(documents)
    ours, theirs = trio.testing.lockstep_stream_pair()
    async with trio.open_nursery() as nursery, ours:
        nursery.start_soon(serve_stream, theirs, lambda _: json_list_response(rest))
        await ours.send_all(b"GET /a HTTP/1.0\r\n\r\n")
        await ours.send_eof()  # as nc does
        await trio.testing.wait_all_tasks_blocked()
        assert length_hint(rest) > 35
        if not leaves:
            text = b"".join([piece async for piece in ours])
            assert json.loads(text.partition(b"\r\n\r\n")[2]) == documents
    assert bool(length_hint(rest)) is leaves


@pytest.mark.parametrize("path", ["/system/df?type=image&verbose=1", "/volumes", "/nodes"])
async def test_an_answer_in_pieces_is_the_same(api, monkeypatch, path):
    monkeypatch.setattr("swarmlet.api.host.volumes._all_volumes", AsyncMock(return_value={}))
    whole = await api.call("GET", path)
    monkeypatch.setattr(exchange, "WHOLE_BYTES_MAX", 5)
    monkeypatch.setattr(exchange, "LIST_BYTES_AT_ONCE", 2)
    pieces = await api.call("GET", path)
    assert (pieces.status, pieces.headers.get("transfer-encoding")) == (200, "chunked")
    assert pieces.text == whole.text == exchange.json_response(whole.json).body


async def test_a_client_that_is_known_may_list_much_in_its_query(nursery: trio.Nursery) -> None:
    ours, client = trio.testing.memory_stream_pair()
    respond = AsyncMock(return_value=Response(200))
    nursery.start_soon(partial(serve_stream, ours, respond, may_pause=True))
    await client.send_all(b"GET /a?%s HTTP/1.0\r\n\r\n" % (b"b" * 900_000))
    assert (await client.receive_some()).startswith(b"HTTP/1.1 200 ")
