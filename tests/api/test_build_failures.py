"""Which failures of a build the daemon logs as its own faults."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.host.buildcalls import known_failure


def test_a_client_that_leaves_its_build_is_not_a_fault(caplog: pytest.LogCaptureFixture) -> None:
    call = Mock(request=Mock(method="POST", path="/build"))
    gone = trio.BrokenResourceError("Broken pipe")
    for failure in gone, ExceptionGroup("nursery", [gone]):
        assert "Broken pipe" in str(known_failure(failure, call))
    assert not caplog.records
    known_failure(KeyError("bug"), call)
    assert "request failed" in caplog.text
