"""A node behind a router listens on the NAT tunnel once the host has its address there."""

import errno
from unittest.mock import AsyncMock

import trio

from swarmlet.daemon import listeners


async def test_only_a_long_wait_is_worth_a_warning(autojump_clock, nursery, monkeypatch, caplog):
    missing = AsyncMock(side_effect=OSError(errno.EADDRNOTAVAIL, "not yet"))
    monkeypatch.setattr(listeners, "open_node_port", missing)
    nursery.start_soon(listeners.follow_nat_tunnel, "10.0.0.1", 1, lambda: "255.0.0.1", AsyncMock())
    await trio.sleep(10)
    assert not caplog.records
    await trio.sleep(100)
    assert len(caplog.records) == 1
