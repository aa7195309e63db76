"""Calls that a kubelet gives up, or makes at the same time, with a real daemon."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.addons.cri import convert, runtime, streaming
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.server import code_of
from swarmlet.addons.cri.streaming import Offer, Streaming
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.grpc.connection import Code, Status
from tests.addons.cri.test_runtime import POD
from tests.engine.box import box
from tests.lab import eventually, silent
from tests.lab.host import enter

pytestmark = pytest.mark.level5


class Node(Daemon):
    """The runtime service, and its client of the daemon."""

    def __init__(self, host, nursery, folder):
        super().__init__(f"unix://{host.socket}")
        self.host = host
        self.streaming = Streaming(self)
        self.config = POD | {"log_directory": str(folder)}
        self._runtime = runtime.Runtime(self, Logs(self, nursery), self.streaming)
        self._scopes = {}

    async def _begin(self, method, path, *more, **how):
        begun = await super()._begin(method, path, *more, **how)
        if scope := self._scopes.pop(path.rpartition("/")[2], None):
            scope.cancel()
        return begun

    def given_up_at(self, verb):
        """A scope that is cancelled when the daemon has taken a call of *verb*."""
        return self._scopes.setdefault(verb, trio.CancelScope())

    async def call(self, name, **fields):
        return await self._runtime.handlers[name](MESSAGES[f"{name}Request"](**fields))

    async def pod(self):
        return (await self.call("RunPodSandbox", config=self.config)).pod_sandbox_id

    async def container(self, pod, name="main", **more):
        config = {"metadata": {"name": name}, "image": {"image": "busybox"}, "log_path": "log"}
        config |= {"command": ["sh", "-c", "echo hello; exec sleep 999"], **more}
        fields = {"pod_sandbox_id": pod, "config": config, "sandbox_config": self.config}
        return (await self.call("CreateContainer", **fields)).container_id


def kill_in(host, group, _container):
    """The daemon's pids are those of its host: out here they name other processes."""
    subprocess.run([*enter(host.pid), "sh", "-c", f"kill -9 -{group}"], check=False)


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(runtime, "find_lowest_oom_score", lambda: 1000)
    async with box() as b, trio.open_nursery() as nursery:
        monkeypatch.setattr(streaming, "kill", partial(kill_in, b.host))
        yield Node(b.host, nursery, tmp_path)
        nursery.cancel_scope.cancel()


def test_a_stranger_with_the_pid_of_a_probe_is_not_killed():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as stranger:
        streaming.kill(stranger.pid, "c" * 64)
    assert stranger.returncode == 0


async def test_a_probe_whose_exit_code_is_not_known_does_not_pass():
    daemon = AsyncMock()
    daemon.upgrade.return_value.receive_some.return_value = b""
    daemon.ask.return_value = {"Id": "probe", "ExitCode": None, "Running": False}
    with pytest.raises(ClientError, match="ended before the command did"):
        await streaming.run_command(daemon, streaming.Command("main", ("true",)), AsyncMock())


async def together(*calls) -> int:
    """Return how many of them were not refused."""
    done = []

    async def one(call):
        with suppress(Status):
            done.append(await call())

    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(one, call)
    return len(done)


async def test_calls_that_are_given_up_leave_nothing_half_done(node, tmp_path):
    await node.call("RemovePodSandbox", pod_sandbox_id=await node.pod())  # makes the pods' image
    with node.given_up_at("create"):
        await node.pod()
    main = await node.container(await node.pod())

    with node.given_up_at("start"):
        await node.call("StartContainer", container_id=main)
    await eventually((tmp_path / "log").read_text, until=lambda text: "hello" in text)

    for _ in range(5):
        with node.given_up_at("start"):
            await node.call("ExecSync", container_id=main, cmd=["sleep", "777"])
    listed = partial(node.call, "ExecSync", container_id=main, cmd=["ps"])
    await eventually(listed, until=lambda done: b"sleep 777" not in done.stdout, within=10)


async def test_calls_that_meet_keep_their_promises(node):
    pod = await node.pod()
    main = await node.container(pod)
    found = await node.ask("GET", f"/containers/{main}/json")
    found["State"]["Status"] = "removing"
    assert convert.read_container_status(found, {}).reason == "StartError", "it never ran"

    for code, call in (
        (Code.ALREADY_EXISTS, partial(node.container, pod)),
        (Code.FAILED_PRECONDITION, partial(node.ask, "POST", f"/containers/{main}/kill")),
    ):
        with pytest.raises(Refused) as refusal:
            await call()
        assert code_of(refusal.value) == code

    start = partial(node.call, "StartContainer", container_id=main)
    assert await together(start, start) == 1

    # It ends between the kubelet's call for an address and the client's connection.
    await node.call("StopContainer", container_id=main)
    channels = AsyncMock(receive=trio.sleep_forever)
    with trio.fail_after(10):
        await node.streaming._serve(Offer("attach", main, MESSAGES["AttachRequest"](), 0), channels)
    assert b"is not running" in channels.send.call_args.args[1]

    await node.call("RemoveContainer", container_id=main)
    remove = partial(node.call, "RemovePodSandbox", pod_sandbox_id=pod)
    await together(partial(node.container, pod), remove)
    assert await node.ask("GET", "/containers/json", all=True) == []


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="this kernel has no FUSE")
async def test_a_stop_ends_a_start_that_waits_for_a_server(node, monkeypatch):
    monkeypatch.setattr(runtime, "START_SECONDS", 0.2)
    server = await node.host.popen(sys.executable, "-P", silent.__file__, "/mnt", "fuse.sshfs")
    await eventually(node.host.outside("/mnt").is_mount, until=bool)
    pod = await node.pod()
    mounts = [{"host_path": "/mnt", "container_path": "/data"}]
    first, second = [await node.container(pod, name, mounts=mounts) for name in "ab"]
    server.send(signal.SIGSTOP)

    async def start(id_):
        with pytest.raises(ClientError):
            await node.call("StartContainer", container_id=id_)

    def waits():
        return node.host.run("pgrep", "-f", "volumes.mounthelper", check=False)

    for id_, stop in (
        (first, partial(node.call, "RemoveContainer", container_id=first)),
        (second, partial(node.call, "StopPodSandbox", pod_sandbox_id=pod)),
    ):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start, id_)
            await eventually(waits, until=lambda done: done.stdout)
            with trio.fail_after(20):
                await stop()
    rows = await node.ask("GET", "/containers/json", all=True)
    assert {row["Id"]: row["State"] for row in rows} == {pod: "exited", second: "created"}
