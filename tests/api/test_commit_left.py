"""A commit whose client does not wait for it."""

from __future__ import annotations

from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from swarmlet.api.containers import files
from swarmlet.http import exchange


async def test_it_is_given_up_and_the_container_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "LEFT_SECONDS", 0)
    monkeypatch.setattr(files, "find_container", MagicMock())
    monkeypatch.setattr(files, "read_asked_name", lambda _: "")
    monkeypatch.setattr(files, "complete_image", AsyncMock())
    ours, client = trio.socket.socketpair()

    async def commit(*_: object, **__: object) -> None:
        client.close()
        await trio.sleep_forever()

    call = MagicMock()
    call.request.body = exchange.Body(AsyncMock(return_value=b""), trio.SocketStream(ours))
    call.node.engine.commit = commit
    with ours, trio.fail_after(30):
        await files.commit_container(call)
    call.node.engine.still.return_value.__aexit__.assert_awaited_once()
