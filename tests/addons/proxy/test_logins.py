"""A connection to a task that a client has logged in serves only that client."""

from __future__ import annotations

import re

import pytest
import trio

from tests.addons.proxy.sites import PATH, serving, until
from tests.lab.waiting import eventually


async def intranet(stream: trio.SocketStream) -> None:
    """Answers with all tokens that it has got on this connection, whatever their scheme."""
    tokens: list[bytes] = []
    while head := await until(stream, b"\r\n\r\n"):
        tokens += re.findall(rb"(?i)authorization: *\w+ (\w+)", head)
        body = b"[%b]" % b" ".join(tokens)
        await stream.send_all(
            b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
        )


async def ask(client: trio.SocketStream, *lines: bytes) -> bytes:
    first = b"GET %b HTTP/1.1" % PATH, b"Host: shop.example.com"
    await client.send_all(b"\r\n".join((*first, *lines, b"", b"")))
    return (await until(client, b"]")).rpartition(b"[")[2][:-1]


@pytest.mark.parametrize("kind", ["ingress", "functions"])
@pytest.mark.parametrize(
    "login",
    [
        b"Authorization: Negotiate ann",
        b"authorization:  ntlm ann",
        b"Authorization: \r\nAuthorization: Kerberos ann",
        b"Proxy-Authorization: NTLM ann",
    ],
)
async def test_no_other_client_gets_the_login(kind: str, login: bytes) -> None:
    async with serving(kind, intranet) as site, await site.connect() as other:
        async with await site.connect() as ann:
            assert await ask(other) == b""  # so that a connection is kept
            assert await ask(ann, login) == b"ann"
            assert await ask(other) == b""
            assert await ask(ann) == b"ann"
        assert await ask(other) == b""
        await eventually(lambda: site.open == 0)


async def test_the_steps_of_a_login_stay_on_one_connection_among_several_tasks() -> None:
    async with serving("ingress", intranet) as site, await site.connect() as ann:
        site.tell(site.service(1, 2))
        await ask(ann, b"Authorization: NTLM one")
        assert await ask(ann, b"Authorization: NTLM three") == b"one three"
        assert [await ask(ann) for _ in range(3)] == [b"one three"] * 3
        (first,) = site.accepted
        site.tell(site.service(3 - first))
        assert await ask(ann) == b""
        await eventually(lambda: site.open == 0)


async def test_the_clients_of_a_trusted_proxy_are_told_apart() -> None:
    ann, bob = b"X-Forwarded-For: 192.0.2.1", b"X-Forwarded-For: 192.0.2.2"
    async with (
        serving("ingress", intranet, trusted=("127.0.0.1",)) as site,
        await site.connect() as proxy,
    ):
        await ask(proxy, ann, b"Authorization: Negotiate ann")
        assert (await ask(proxy, bob), await ask(proxy, ann)) == (b"", b"ann")


async def test_logins_of_single_requests_still_share_connections() -> None:
    async with serving("ingress", intranet) as site:
        for login in b"Basic ann", b"Bearer ntlm":
            async with await site.connect() as client:
                said = await ask(client, b"Authorization: " + login)
        assert said == b"ann ntlm"
