"""`top` of a container with thousands of processes."""

from __future__ import annotations

import json
from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.api.containers import usage
from swarmlet.http.exchange import Streamed


async def test_a_long_list_is_sent_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [["x" * 1000]] * 3000
    monkeypatch.setattr(usage, "find_container", Mock())
    monkeypatch.setattr(usage, "tell", Mock())
    monkeypatch.setattr(usage, "read_processes", lambda _: (["CMD"], rows))
    call = Mock(params={"id": "web"})
    call.request.query.text.return_value = ""
    answer = await usage.container_top(call)
    assert isinstance(answer, Streamed)
    await answer.produce(send := AsyncMock())
    text = b"".join(sent.args[0] for sent in send.call_args_list)
    assert json.loads(text) == {"Titles": ["CMD"], "Processes": rows}
