"""`import` of an archive, also of one that the daemon fetches."""

from __future__ import annotations

import base64
import gzip
from functools import partial
from urllib.parse import quote

import pytest
import trio

from tests.api.test_node_calls import rootfs


async def answer(stream):
    request = await stream.receive_some()
    path = request.split()[1]
    body = gzip.compress(rootfs()) if path == b"/box.tgz" else rootfs()
    head = b"200 OK"
    if base64.b64encode(b"me:p@ss") not in request:
        head = b"401 Unauthorized"
    elif path == b"/latest":
        head = b"302 Found\r\nLocation: /box.tgz"
    elif path == b"/nothing":
        head = b"404 Not Found"
    size = len(body)
    body = body[:1024] if path == b"/cut.tar" else body
    async with stream:
        more = b"\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % size
        await stream.send_all(b"HTTP/1.1 " + head + more + body)


@pytest.fixture
async def take(api, nursery):
    (listener,) = await nursery.start(partial(trio.serve_tcp, answer, 0, host="127.0.0.1"))
    port = listener.socket.getsockname()[1]

    async def take(path, login="me:p%40ss"):
        url = quote(f"http://{login}@127.0.0.1:{port}{path}", safe="")
        return await api.call("POST", f"/images/create?fromSrc={url}&repo=box")

    return take


async def test_an_archive_is_fetched_through_a_redirect_with_a_login(api, take):
    reply = await take("/latest")
    image = (await api.call("GET", "/images/box/json")).json
    assert (reply.status, reply.json["status"]) == (200, image["Id"])


async def test_what_is_not_there_or_not_whole_makes_no_image(api, take):
    assert (await take("/nothing")).status == 404
    refused = await take("/box.tgz", "me:wrong")
    assert ("status 401" in refused.message, "wrong" in refused.message) == (True, False)
    assert (await take("/cut.tar")).status >= 400
    assert (await api.call("GET", "/images/json")).json == []


@pytest.mark.parametrize(("message", "shown"), [("a%20word", "a word"), ("", "Imported from -")])
async def test_the_message_is_the_comment_of_the_image_and_its_history(api, message, shown):
    await api.call("POST", f"/images/create?fromSrc=-&repo=box&message={message}", body=rootfs())
    assert (await api.call("GET", "/images/box/json")).json["Comment"] == shown
    (row,) = (await api.call("GET", "/images/box/history")).json
    assert row["Comment"] == shown
