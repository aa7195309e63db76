"""What the runtime interface does when something breaks or many ask, with a daemon in memory."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
import trio
from trio.testing import MockClock

from swarmlet.addons.cri import convert, runtime
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.streaming import Offer, Streaming
from swarmlet.client.sync import Refused, Unreachable
from tests.addons.cri.test_logs import FIRST, Ended
from tests.addons.cri.test_runtime import Node


@pytest.fixture(autouse=True)
def own_score_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "find_lowest_oom_score", lambda: 0)


def runtime_of(daemon: Any, logs: Logs | None = None) -> runtime.Runtime:
    return runtime.Runtime(daemon, logs or AsyncMock(), Streaming(daemon))


@pytest.mark.parametrize("kind", ["exec", "attach"])
async def test_a_client_is_told_that_the_daemon_broke_off(kind: str) -> None:
    daemon, channels = AsyncMock(), AsyncMock(receive=trio.sleep_forever)
    daemon.upgrade.return_value.receive_some.side_effect = trio.BrokenResourceError
    daemon.ask.return_value = {"Id": "c", "Running": False, "ExitCode": None}
    daemon.ask.return_value |= {"State": {"Pid": 7}, "Config": {"Tty": False}}
    await Streaming(daemon)._serve(Offer(kind, "c", MESSAGES["ExecRequest"](), 0), channels)
    assert b'"Failure"' in channels.send.call_args.args[1]


async def test_the_first_pods_share_one_image() -> None:
    async def ask(method: str, path: str, *_: Any, **query: Any) -> Any:
        has_image = daemon.send.called
        await trio.lowlevel.checkpoint()
        if not has_image:
            raise Refused(404, "no such image")
        return {"Id": "pod"}

    daemon = AsyncMock(ask=ask)
    run = runtime_of(daemon).handlers["RunPodSandbox"]
    async with trio.open_nursery() as nursery:
        for name in "abc":
            config = {"metadata": {"name": name}}
            nursery.start_soon(run, MESSAGES["RunPodSandboxRequest"](config=config))
    assert daemon.send.call_count == 1


async def test_a_pod_without_a_folder_for_logs_is_not_left_running() -> None:
    daemon = AsyncMock()
    config = {"metadata": {"name": "web"}, "log_directory": f"{__file__}/logs"}
    run = runtime_of(daemon).handlers["RunPodSandbox"]
    with pytest.raises(NotADirectoryError):
        await run(MESSAGES["RunPodSandboxRequest"](config=config))
    daemon.ask.assert_not_called()


class Starting(Ended):
    """Its container is listed before its start has come to an end."""

    async def ask(self, method: str, path: str, **query: Any) -> Any:
        found = await super().ask(method, path, **query)
        return [found[0] | {"State": "created"}] if path == "/containers/json" else found


@pytest.mark.parametrize("state", ["running", "exited"])
async def test_a_start_that_outlasts_a_restart_has_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    monkeypatch.setattr(convert, "read_container_status", lambda *_: None)
    daemon = Starting(tmp_path / "0.log", FIRST + b" a\n")
    async with trio.open_nursery() as nursery:
        logs = daemon.logs(nursery)
        await logs.go_on()
        for status in ("created", state):
            assert not daemon.log.exists()
            found = {"Id": "c", "Image": "i", "State": {"Status": status}}
            await runtime_of(daemon, logs)._read_status(found)
    assert daemon.log.read_bytes() == FIRST + b" stdout F a\n"


async def test_a_log_that_cannot_be_looked_at_does_not_end_the_program(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        await Ended(tmp_path / ("long" * 100)).logs(nursery).go_on()


@pytest.mark.parametrize("terminal", [False, True])
@pytest.mark.parametrize("then", ["exited", "removed", "runs", "no daemon"])
async def test_an_attach_succeeds_if_the_container_ended_or_the_client_detached(
    autojump_clock: MockClock, then: str, terminal: bool
) -> None:
    async def ask(method: str, path: str, **query: Any) -> Any:
        if receive.called and then == "no daemon":
            raise Unreachable(then)
        if receive.called and then == "removed" and path.startswith("/containers"):
            raise Refused(404, then)
        if path.endswith("/wait") and then == "runs":
            await trio.sleep_forever()
        return {"State": {"Pid": 7}, "Config": {"Tty": terminal}}

    daemon, channels = AsyncMock(ask=ask), AsyncMock(receive=trio.sleep_forever)
    receive = daemon.upgrade.return_value.receive_some = AsyncMock(return_value=b"")
    offer = Offer("attach", "c", MESSAGES["AttachRequest"](stdin=True), 0)
    await Streaming(daemon)._serve(offer, channels)
    fails = then == "no daemon" or (then == "runs" and not terminal)
    assert (b'"Failure"' if fails else b'"Success"') in channels.send.call_args.args[1]


async def test_statistics_size_only_what_is_asked_for_and_in_one_list() -> None:
    node = Node()
    pods = [await node.pod() for _ in range(3)]
    ids = [await node.container(pod) for pod in pods]
    ask, sized = node.ask, []

    async def counting(method: str, path: str, **query: Any) -> Any:
        if path.endswith("/stats"):
            return {"cpu_stats": {}, "memory_stats": {}, "pids_stats": {}}
        found = await ask(method, path, **query)
        if query.get("size"):
            sized.append([row["Id"] for row in found])
        return found

    with patch.object(node, "ask", counting):
        await node.call("ContainerStats", container_id=ids[0])
        await node.call("ListContainerStats", filter={"id": ids[1][:12]})
        await node.call("ListContainerStats", filter={"pod_sandbox_id": pods[2][:12]})
        await node.call("PodSandboxStats", pod_sandbox_id=pods[0])
        await node.call("ListPodSandboxStats", filter={"id": "none"})
        stats = (await node.call("ListPodSandboxStats")).stats
    assert sized == [[ids[0]], [ids[1]], [ids[2]], [ids[0]], ids]
    assert [one.attributes.id for pod in stats for one in pod.linux.containers] == ids
