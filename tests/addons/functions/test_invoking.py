"""What `swarmlet function invoke` makes of a gateway's answer."""

from __future__ import annotations

import subprocess
import sys
from functools import partial

import pytest
import trio

from tests.addons.proxy.sites import saying


@pytest.mark.parametrize("status", [200, 500])
async def test_an_answer_that_is_cut_short_is_a_failure(nursery: trio.Nursery, status: int) -> None:
    server = saying(b"HTTP/1.1 %d So\r\nContent-Length: 1000\r\n\r\nhalf" % status)
    listeners = await nursery.start(partial(trio.serve_tcp, server, 0, host="127.0.0.1"))
    gateway = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    words = ["function", "invoke", "--gateway", gateway, "web"]
    done = await trio.run_process(
        [sys.executable, "-m", "swarmlet.cli.main", *words],
        stdin=subprocess.DEVNULL,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    assert done.returncode == 1
    assert b"the answer broke off" in done.stderr
