"""An answer after which the connection is closed says so."""

from __future__ import annotations

import pytest
import trio

from swarmlet.http.exchange import Answer, Request, Response
from tests.api.test_http import Wire, echo


@pytest.mark.parametrize("header", [b"Expect: 100-continue\r\n", b""])
async def test_a_short_body_that_never_came(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock, header: bytes
) -> None:
    async def refuse(request: Request) -> Answer:
        return Response(404)

    wire = Wire(nursery, refuse if header else echo)
    await wire.send(b"PUT / HTTP/1.1\r\nHost: d\r\nContent-Length: 9\r\n%s\r\n" % header)
    await wire.ended.wait()
    assert b"Connection: close" in await wire.read_all()
