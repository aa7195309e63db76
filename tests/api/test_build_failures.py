"""Which failures of a build the daemon logs as its own faults."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.api.host.buildcommon import known_failure, send_to_client


async def test_a_client_that_leaves_its_build_is_not_a_fault(
    caplog: pytest.LogCaptureFixture,
) -> None:
    call = Mock(request=Mock(method="POST", path="/build"))
    broken = trio.BrokenResourceError("Broken pipe")
    with pytest.raises(trio.BrokenResourceError) as caught:
        await send_to_client(AsyncMock(side_effect=broken), b"step")
    gone = caught.value
    for failure in gone, ExceptionGroup("nursery", [gone]):
        assert "Broken pipe" in str(known_failure(failure, call))
    assert not caplog.records
    known_failure(broken, call)  # of another stream
    assert "request failed" in caplog.text
