"""The server of a container's log is looked up before the zygote hears of it."""

from __future__ import annotations

import pytest

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logs.options import found_address


async def test_a_name_that_no_host_can_have() -> None:
    with pytest.raises(RuntimeFailure, match="cannot be found: no host can have that name"):
        await found_address("c", "udp://10.0..1:514")
