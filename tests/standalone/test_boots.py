"""What containers run by hand find when their host boots, or its daemon starts again."""

from __future__ import annotations

import signal
from functools import partial

import pytest

from tests.lab import eventually
from tests.standalone.box import LIBRARIES, box

pytestmark = pytest.mark.level5


async def test_a_container_with_the_socket_outlives_restarts_and_comes_back_at_boot():
    async with box() as b:
        await b.swarmlet("init")  # a node takes longer to start than its containers
        path = b.host.run_dir / "swarmlet.sock"
        mounts = [f"--volume={folder}:{folder}:ro" for folder in (*LIBRARIES, "/usr/lib")]
        mounts += ["--volume=/usr/bin/curl:/curl:ro", f"--volume={path}:/api"]
        options = "--name=proxy", "--restart=always", "--init", "--network=none", *mounts
        await b.docker("run", "-d", *options, "busybox", "sleep", "1000")
        ping = partial(b.out, "exec", "proxy", "/curl", "-sS", "--unix-socket", "/api", "d/_ping")
        for number in signal.SIGTERM, signal.SIGKILL:
            await b.host.stop_daemon(number)
            await eventually(partial(b.host.run, "test", "!", "-e", str(path)))
            await b.start_daemon()
            assert await ping() == "OK"
        await b.host.reboot()
        await b.start_daemon()
        await b.wait_state("proxy", "running")
        assert (await ping(), (await b.inspect("proxy"))["RestartCount"]) == ("OK", 0)
