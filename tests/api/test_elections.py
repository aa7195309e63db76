"""A call that comes while the managers elect a leader."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.backend import ELECTION_SECONDS
from swarmlet.api.calls.proxy import RETRY_SECONDS
from tests.api.fake import H1, H2
from tests.api.serving import Api


@pytest.mark.parametrize(
    ("has_majority", "seconds", "status"),
    [
        (True, RETRY_SECONDS + 2, 200),
        (True, ELECTION_SECONDS + 2, 503),
        (False, RETRY_SECONDS + 2, 503),
    ],
)
async def test_a_slow_election_is_waited_for_if_it_can_end(
    api: Api, autojump_clock: MockClock, has_majority: bool, seconds: float, status: int
) -> None:
    node = api.fake.nodes[H2]
    node.status = replace(node.status, has_majority=has_majority)
    api.fake.unreachable.add(H1)

    async def elect() -> None:
        await trio.sleep(seconds)
        api.fake.unreachable.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(elect)
        assert (await api.call("GET", "/services", node=H2)).status == status
