"""A copy into a container at rest whose client sends nothing."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.containers.files import _receive_giving_way
from swarmlet.engine.container import Container
from swarmlet.http.exchange import ApiError, Body
from swarmlet.http.serving import BODY_SECONDS


@pytest.mark.parametrize("start_at", [5, 600])
async def test_it_gives_way_to_a_start(start_at: int, autojump_clock: trio.abc.Clock) -> None:
    container = Container(Mock(), lambda _: None)
    visitor = container.admit(writes=True)

    async def copy() -> None:
        with pytest.raises(ApiError, match="incomplete"):
            await _receive_giving_way(Body(trio.sleep_forever), container)
        container.part(visitor)

    with trio.fail_after(1000):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(copy)
            await trio.sleep(start_at)
            assert container.visitors
            async with container.held(at_rest=True):
                assert trio.current_time() == pytest.approx(max(start_at, BODY_SECONDS), abs=2)
    assert not container.is_held_up
