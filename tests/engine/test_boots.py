"""What containers run by hand find when their host boots, or its daemon starts again."""

from __future__ import annotations

import signal
from functools import partial

import pytest

from tests.engine.box import LIBRARIES, box
from tests.lab import eventually

pytestmark = pytest.mark.level5

STUBBORN = "trap '' TERM; echo ran; sleep 1000"
IDLE = ("busybox", "sleep", "1000")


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


async def test_after_a_shutdown_no_job_runs_again_and_named_bridges_come_first():
    async with box() as b:
        run = partial(b.docker, "run", "-d", "--stop-timeout=1")
        await run("--name=own", "--restart=always", "busybox", "sleep", "1000")
        await run("--name=job", "--pid=container:own", "busybox", "sh", "-c", STUBBORN)
        named = "--opt=com.docker.network.bridge.name=br-x", "--subnet=172.28.0.0/24"
        await b.docker("network", "create", *named, "named")
        serve = "busybox", "httpd", "-f", "-p", "172.28.0.1:6102"
        await run("--name=at-gateway", "--restart=always", "--network=host", *serve)
        await b.swarmlet("init")  # a node's network comes later than its containers
        await b.host.shut_down()
        await b.host.boot()
        await b.start_daemon()
        await b.wait_state("own", "running")
        await eventually(partial(b.host.run, "curl", "-s", "172.28.0.1:6102"))
        assert (await b.inspect("at-gateway"))["RestartCount"] == 0
        assert (await b.state("job"), await b.out("logs", "job")) == ("exited", "ran")


async def test_at_boot_a_range_leaves_others_their_fixed_ports():
    async with box() as b:
        run = partial(b.docker, "run", "-d", "--restart=always")
        for name in "abcdef":
            await b.docker(
                "create", "--name", name * 2, "--restart=always", "-p", "9101-9120:80", *IDLE
            )
        for port in range(9101, 9107):
            await run(f"--name=at{port}", "-p", f"{port}:80", *IDLE)
        await b.docker("start", *(name * 2 for name in "abcdef"))
        before = await b.names()
        await b.host.reboot()
        await b.start_daemon()
        await eventually(partial(b.names, "--filter=status=running"), until=before.__eq__)
