"""Health checks that connect instead of running a command, from within the container's network."""

from __future__ import annotations

import errno
import os
import subprocess
import time
from contextlib import aclosing, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.engine.health import checker
from swarmlet.engine.health.checker import Verdict, watch_health
from swarmlet.engine.health.config import address_of, ends_with_its_program
from swarmlet.engine.health.probes import Gate, Probes
from swarmlet.engine.hooks import run_hooks
from swarmlet.engine.records import Health
from swarmlet.model import ContainerTemplate, Healthcheck, Hook
from swarmlet.model.specs import INITIAL_DELAY
from swarmlet.runtime.pids import start_ticks
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.runtime.validation import validate_process
from swarmlet.util.unusable import UnusableTemplate
from tests.lab import eventually
from tests.lab.kernel import children_of
from tests.runtime.lab import Lab, make_layer, wait_for_output

SERVE = """
while :; do
  printf 'HTTP/1.1 %s\\r\\nContent-Length: 0\\r\\n\\r\\n' "$(cat /status)" | nc -l -p 80
done
"""


@pytest.mark.parametrize(
    ("line", "parts"),
    [
        ("http://:8080/ready?x=1", ("http", "127.0.0.1", 8080, "/ready?x=1")),
        ("http://localhost", ("http", "127.0.0.1", 80, "/")),
        ("https://", ("https", "127.0.0.1", 443, "/")),
        ("grpc://:9/a.B", ("grpc", "127.0.0.1", 9, "/a.B")),
        ("tcp://10.0.0.1:5432", ("tcp", "10.0.0.1", 5432, "/")),
        ("curl -f http://localhost/", None),
        ("http://:8080/ || exit 1", None),
    ],
)
def test_a_line_that_is_a_url_is_one(line: str, parts: tuple[str, str, int, str] | None) -> None:
    found = address_of(("CMD-SHELL", line))
    assert (found and (found.scheme, found.host, found.port, found.path)) == parts


@pytest.mark.parametrize(
    "line",
    [
        "http://example.com/",
        "grpc://localhost",
        "tcp://:70000",
        "tcp://localhost",
        "tcp://300.1.1.1:5",
    ],
)
def test_a_url_that_cannot_be_asked_is_refused(line: str) -> None:
    with pytest.raises(UnusableTemplate, match="the URL"):
        address_of(("CMD-SHELL", line))


async def verdict(supervisor: Supervisor, lab: Lab, line: str) -> Verdict:
    check = Healthcheck(
        test=("CMD-SHELL", line), interval=0.05, timeout=60, retries=1, start_interval=0.05
    )
    watching = watch_health(supervisor, "c", lab.spec("true"), check)
    async with aclosing(watching) as verdicts:
        return await anext(verdicts)


@pytest.mark.level4
async def test_containers_are_asked_in_their_own_network(tmp_path: Path) -> None:
    lab = Lab(tmp_path, make_layer(tmp_path / "layer"))
    try:
        async with lab.supervisor() as supervisor:
            script = f"echo '200 OK' > /status; echo ready; {SERVE}"
            await supervisor.create("c", lab.spec("sh", "-c", script), start=True)
            await wait_for_output(supervisor, "c", "ready")
            refused = await verdict(supervisor, lab, "tcp://:81")
            assert refused == Verdict(Health.UNHEALTHY, "127.0.0.1:81: Connection refused")
            of_image = await verdict(supervisor, lab, "tcp://:70000")
            assert of_image.health is Health.UNHEALTHY
            assert "needs a port" in of_image.output
            assert (await healthy(supervisor, lab, "http://:80/")).health is Health.HEALTHY
            assert (await healthy(supervisor, lab, "tcp://localhost:80")).health is Health.HEALTHY
            session = await supervisor.exec(
                "c", lab.spec("sh", "-c", "echo '503 Busy' > /status").process
            )
            async with session:
                await session.wait()
            # The answer that is under way may be the one before.
            found = await eventually(
                lambda: verdict(supervisor, lab, "http://:80/"),
                until=lambda found: found.output == "HTTP/1.1 503 Busy",
            )
            assert found == Verdict(Health.UNHEALTHY, "HTTP/1.1 503 Busy")
            assert checker.reason_of(1, found.output) == "HTTP/1.1 503"
            await supervisor.remove("c", force=True)
    finally:
        lab.clean()


@pytest.mark.level4
@pytest.mark.parametrize("runtime", ["", "/usr/sbin/runc", "/usr/bin/crun"])
async def test_a_check_that_hangs_leaves_nothing_in_the_container(
    tmp_path: Path, runtime: str
) -> None:
    lab = Lab(tmp_path, make_layer(tmp_path / "layer"))
    try:
        async with lab.supervisor() as supervisor:
            await supervisor.create("c", lab.spec("sleep", "1000", runtime=runtime), start=True)
            # The shorter ones are over while the runtime still makes the process.
            for timeout in (0.2, 0.15, 0.1, 0.08, 0.06, 0.04, 0.02):
                check = Healthcheck(
                    test=("CMD-SHELL", "sleep 1000 || exit 1"),
                    interval=0.01,
                    timeout=timeout,
                    retries=3,
                )
                watching = watch_health(supervisor, "c", lab.spec("true"), check)
                async with aclosing(watching) as verdicts:
                    assert (
                        await anext(verdicts)
                    ).output == f"Health check exceeded timeout ({round(timeout * 1000)}ms)"
            await eventually(
                lambda: trio.to_thread.run_sync(supervisor.driver.processes, "c"),
                until=lambda found: len(found) == 1,
            )
            await supervisor.remove("c", force=True)
    finally:
        lab.clean()


@pytest.mark.level4
async def test_the_end_of_a_container_fails_no_check(tmp_path: Path) -> None:
    lab = Lab(tmp_path, make_layer(tmp_path / "layer"))
    spec = lab.spec("sh", "-c", "until [ -e /done ]; do sleep 0.02; done")
    try:
        async with lab.supervisor() as supervisor:
            await supervisor.create("c", spec, start=True)
            for line, answer in (("kill -9 $$", (137, "")), ("touch /done; sleep 100", None)):
                check = Healthcheck(test=("CMD-SHELL", line), timeout=60)
                assert await checker.ask_unless_paused(supervisor, "c", spec, check) == answer
            await supervisor.remove("c", force=True)
    finally:
        lab.clean()


@pytest.mark.parametrize("is_gone", [False, True])
async def test_no_check_fails_while_the_last_output_is_logged(is_gone, monkeypatch) -> None:
    pid = 1 << 23 if is_gone else os.getpid()  # beyond the largest that Linux gives
    state = Mock(status=Status.RUNNING, pauses=0, pid=pid, start_ticks=start_ticks(os.getpid()))
    monkeypatch.setattr(checker, "ask", AsyncMock(return_value=(1, "No such process")))
    answer = await checker.ask_unless_paused(Mock(state_of=lambda _: state), "c", Mock(), Mock())
    assert (answer is None) == is_gone


async def test_a_check_that_cannot_be_made_has_failed_and_no_more() -> None:
    async def exec_(container: str, process: Process) -> Session:
        raise OSError(errno.EMFILE, "Too many open files")

    spec = ContainerSpec(process=Process(args=("httpd",)), root=Root(layers=("/nowhere",)))
    supervisor: Any = SimpleNamespace(enter=exec_, state_of=lambda _: None)
    check = Healthcheck(test=("CMD", "true"), interval=0.01, timeout=10, retries=1)
    async with aclosing(watch_health(supervisor, "c", spec, check)) as verdicts:
        found = await anext(verdicts)
    assert found == Verdict(Health.UNHEALTHY, "[Errno 24] Too many open files")


@pytest.mark.level4
@pytest.mark.parametrize(
    ("line", "time_limit"),
    [
        ("sleep 1000 || exit 7", "REAPING_SECONDS"),
        ("until test -e /done; do sleep 0.1; done; exit 7", "FINISHING_SECONDS"),
    ],
)
async def test_the_first_process_gets_no_killed_child_of_a_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, time_limit: str
) -> None:
    monkeypatch.setattr(checker, time_limit, 60)
    lab = Lab(tmp_path, make_layer(tmp_path / "layer"))
    try:
        async with lab.supervisor() as supervisor:
            # It reaps nothing, so what falls to it stays.
            await supervisor.create("c", lab.spec("sleep", "1000"), start=True)
            check = Healthcheck(test=("CMD-SHELL", line), timeout=1000)
            shells: list[Session] = []

            async def exec_(container: str, process: Process) -> Session:
                shells.append(await supervisor.enter(container, process))
                return shells[0]

            watched: Any = SimpleNamespace(enter=exec_)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(checker.ask, watched, "c", lab.spec("true"), check)
                await eventually(lambda: any(children_of(shell.pid) for shell in shells))
                nursery.cancel_scope.cancel()  # as when the daemon stops
                Path(f"/proc/{supervisor.containers['c'].pid}/root/done").touch()  # noqa: ASYNC240
            assert (await shells[0].wait()).code == 7
            assert children_of(supervisor.containers["c"].pid) == []
            await supervisor.remove("c", force=True)
    finally:
        lab.clean()


@pytest.mark.parametrize(
    ("line", "ends"),
    {
        "pg_isready -U shop": True,
        "pg_isready 2>&1 && psql -c 'select 1' || exit 1": True,
        "curl localhost || kill 1": False,
        "sleep 5; kill 1": False,
        "curl localhost | grep -q well": False,
    }.items(),
)
def test_a_shell_outlives_its_program_only_if_it_then_does_nothing(line: str, ends: bool) -> None:
    assert ends_with_its_program(("/bin/sh", "-c", line)) is ends


@pytest.mark.level4  # it enters a network namespace, if only its own
async def test_a_server_that_hangs_up_is_unhealthy_and_no_more() -> None:
    async def hang_up(stream: trio.SocketStream) -> None:
        await stream.receive_some(1)
        await stream.aclose()  # with the rest of the request unread: a reset

    spec = ContainerSpec(process=Process(args=("httpd",)), root=Root(layers=("/nowhere",)))
    state = ContainerState(id="c", spec=spec, status=Status.RUNNING, created_at=0, pid=os.getpid())
    supervisor: Any = SimpleNamespace(state_of=lambda _: state)
    async with trio.open_nursery() as nursery:
        serve = partial(trio.serve_tcp, hang_up, 0, host="127.0.0.1")
        (listener,) = await nursery.start(serve)
        port = listener.socket.getsockname()[1]
        # Longer than the sockets' buffers, so that the request is cut off while it is sent.
        line = f"http://:{port}/{'x' * (16 << 20)}"
        check = Healthcheck(test=("CMD-SHELL", line), interval=0.01, timeout=60, retries=1)
        async with aclosing(watch_health(supervisor, "c", spec, check)) as verdicts:
            found = await anext(verdicts)
        nursery.cancel_scope.cancel()
    assert found == Verdict(Health.UNHEALTHY, f"127.0.0.1:{port}: Connection reset by peer")


async def healthy(supervisor: Supervisor, lab: Lab, line: str) -> Verdict:
    """Ask until it is: between two answers this server listens to nobody."""
    return await eventually(
        lambda: verdict(supervisor, lab, line), until=lambda found: found.health is Health.HEALTHY
    )


@pytest.mark.level4
async def test_the_start_period_counts_from_the_containers_start(tmp_path: Path) -> None:
    """Not from when somebody began to ask: a daemon that restarts would find no fault for long."""
    lab = Lab(tmp_path, make_layer(tmp_path / "layer"))
    check = Healthcheck(
        test=("CMD", "false"),
        interval=0.01,
        timeout=10,
        retries=1,
        start_period=1,
        start_interval=0.01,
    )
    try:
        async with lab.supervisor() as supervisor:
            await supervisor.create("c", lab.spec("sleep", "1000"), start=True)
            state = supervisor.containers["c"]
            await eventually(lambda: state.seconds_up, until=lambda seconds: seconds > 1)
            watching = watch_health(supervisor, "c", lab.spec("true"), check)
            async with aclosing(watching) as verdicts:
                assert (await anext(verdicts)).health is Health.UNHEALTHY
            await supervisor.remove("c", force=True)
    finally:
        lab.clean()


class Pausing:
    """A supervisor of one container, whose checks take ten seconds and give *codes*."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *codes: int) -> None:
        spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/nowhere",)))
        now = int(time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK"))
        self.state = ContainerState(
            id="c", spec=spec, status=Status.RUNNING, created_at=0, start_ticks=now
        )
        self.codes = iter(codes)
        monkeypatch.setattr(checker, "run_inside", self.run_inside)

    def state_of(self, _: str) -> ContainerState:
        return self.state

    async def run_inside(self, *_: object) -> tuple[int, str]:
        before = self.state
        await trio.sleep(10)
        stood_still = self.state is not before or before.status is Status.PAUSED
        return (-1 if stood_still else next(self.codes)), "said"

    async def pause(self, at: float, seconds: float) -> None:
        await trio.sleep(at)
        self.state = self.state.changed(status=Status.PAUSED)
        await trio.sleep(seconds)
        self.state = self.state.changed(status=Status.RUNNING)


@pytest.mark.parametrize(("at", "seconds"), [(1, 600), (35, 600), (35, 1)])
async def test_a_pause_fails_no_health_check(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, at: float, seconds: float
) -> None:
    supervisor: Any = Pausing(monkeypatch, 0, 1)
    check = Healthcheck(test=("CMD", "true"), interval=30, timeout=10, retries=1)
    watching = watch_health(supervisor, "c", supervisor.state.spec, check)
    async with trio.open_nursery() as nursery, aclosing(watching):
        nursery.start_soon(supervisor.pause, at, seconds)
        found = [(await anext(watching)).health for _ in range(2)]
    assert found == [Health.HEALTHY, Health.UNHEALTHY]


@pytest.mark.parametrize(("annotations", "checks"), [({}, 2), ({INITIAL_DELAY: ""}, 4)])
async def test_a_success_does_not_end_the_initial_delay_of_a_liveness_probe(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, annotations, checks: int
) -> None:
    supervisor: Any = Pausing(monkeypatch, 0, 1, 1, 1)
    monkeypatch.setattr(ContainerState, "seconds_up", 0.0)
    check = Healthcheck(
        test=("CMD", "true"), interval=30, timeout=10, retries=1, start_period=100, start_interval=5
    )
    usual = supervisor.state.spec
    spec = ContainerSpec(process=usual.process, root=usual.root, annotations=annotations)
    async with aclosing(watch_health(supervisor, "c", spec, check)) as watching:
        found = [(await anext(watching)).health for _ in range(checks)]
    assert found == [*[Health.HEALTHY] * (checks - 1), Health.UNHEALTHY]


async def test_a_pause_takes_no_time_from_the_start_check(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor: Any = Pausing(monkeypatch, 1, 0)
    check = Healthcheck(test=("CMD", "true"), interval=30, timeout=10, retries=3)

    async def follow_health() -> str:
        return "it has started"

    probes = Probes(supervisor, supervisor.state, Gate(is_closed=True), lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.pause, 1, 600)
        said = await probes.follow(ContainerTemplate(image="web", start_check=check), follow_health)
    assert said == "it has started"


@pytest.mark.parametrize(("start_period", "changed_at"), [(60, 0), (0, 300), (60, 300)])
async def test_a_pause_counts_neither_in_the_start_period_nor_after_a_change(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, start_period: int, changed_at: int
) -> None:
    supervisor: Any = Pausing(monkeypatch, 1, 0)
    monkeypatch.setattr(ContainerState, "seconds_up", property(lambda _: trio.current_time()))
    check = Healthcheck(
        test=("CMD", "true"), interval=30, timeout=10, retries=1, start_period=start_period
    )
    template, gate = ContainerTemplate(image="web", start_check=check), Gate(is_closed=True)

    async def follow_health() -> str:
        return "it has started"

    async def follow() -> str:
        probes = Probes(supervisor, supervisor.state, gate, lambda: None)
        return await probes.follow(template, follow_health)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.pause, 1, 320)
        with trio.move_on_after(changed_at):
            await follow()
        said = await follow()
    assert said == "it has started"
    assert trio.current_time() > 320 + start_period


@pytest.mark.parametrize(
    ("written", "kept"),
    [(b"", ""), (b" no\n", " no\n"), (b"a" * 4096, "a" * 4096), (b"a" * 4097, "a" * 4096 + "...")],
    ids=["silent", "spaces", "full", "more"],
)
async def test_output_is_kept_as_written_and_is_not_in_the_reason(
    written: bytes, kept: str
) -> None:
    class Ended(nullcontext[None]):
        stdout, stderr = trio.testing.MemoryReceiveStream(), None

        async def wait(self) -> SimpleNamespace:
            return SimpleNamespace(code=1)

    async def exec_(container: str, process: Process) -> Ended:
        Ended.stdout.put_data(written)
        Ended.stdout.put_eof()
        return Ended()

    supervisor: Any = SimpleNamespace(enter=exec_)
    assert await checker.run_inside(supervisor, "c", Process(args=("check",)), 60) == (1, kept)
    assert checker.reason_of(1, kept) == "exit code 1"


@pytest.mark.parametrize(
    ("making", "running", "written", "answer", "seconds"),
    [
        (15, 2, b"", (0, ""), 17),
        (15, 4, b"", (-1, "Health check exceeded timeout (3s)"), 18),
        (0, 4, b"asking db\n", (-1, "Health check exceeded timeout (3s): asking db\n"), 3),
        (600, 0, b"", (1, "the command could not be started within 63 s"), 63),
    ],
)
async def test_the_timeout_of_a_check_begins_when_its_process_is_there(
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    making: float,
    running: float,
    written: bytes,
    answer: tuple[int, str],
    seconds: float,
) -> None:
    class Running(nullcontext[None]):
        stdout, stderr = trio.testing.MemoryReceiveStream(), None
        pid = os.getpid()

        async def wait(self) -> SimpleNamespace:
            await trio.lowlevel.checkpoint()  # the second wait ends here
            self.stdout.put_data(written)
            await trio.sleep(running)
            self.stdout.put_eof()
            return SimpleNamespace(code=0)

    async def exec_(container: str, process: Process) -> Running:
        await trio.sleep(making)
        return Running()

    monkeypatch.setattr(checker, "_ended", lambda *_: nullcontext())  # there is no process to kill
    supervisor: Any = SimpleNamespace(enter=exec_)
    spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/nowhere",)))
    check = Healthcheck(test=("CMD", "true"), timeout=3)
    assert await checker.ask(supervisor, "c", spec, check) == answer
    assert trio.current_time() == seconds


@pytest.mark.parametrize(
    ("directory", "reason"),
    [("data", "process.cwd: must be an absolute path, not 'data'"), ("/", "no answer within 3 s")],
)
async def test_a_hook_that_is_invalid_or_late_has_failed_and_no_more(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, directory: str, reason: str
) -> None:
    class Hanging(nullcontext[None]):
        stdout, stderr = trio.testing.MemoryReceiveStream(), None
        wait, pid = staticmethod(trio.sleep_forever), os.getpid()

    async def exec_(container: str, process: Process) -> Hanging:
        validate_process(process)
        return Hanging()

    monkeypatch.setattr(checker, "_ended", lambda *_: nullcontext())  # there is no process to kill
    spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/nowhere",)))
    state = ContainerState(id="c", spec=spec, status=Status.RUNNING, created_at=0)
    supervisor: Any = SimpleNamespace(enter=exec_, state_of=lambda _: state)
    hook = Hook(command=("seed",), directory=directory)
    assert await run_hooks(supervisor, "c", [hook], 3) == f"'seed' failed: {reason}"


@pytest.mark.level4  # it enters a network namespace, if only its own
@pytest.mark.parametrize(
    ("bound", "asked", "status", "code"),
    [
        ("::1", "", Status.RUNNING, 0),
        ("::1", "127.0.0.1", Status.RUNNING, 1),
        ("127.0.0.11", "", Status.RUNNING, 1),
        ("127.0.0.1", "", Status.PAUSED, 1),
    ],
)
async def test_which_listener_passes_a_check(
    bound: str, asked: str, status: Status, code: int
) -> None:
    spec = ContainerSpec(process=Process(args=("httpd",)), root=Root(layers=("/nowhere",)))
    state = ContainerState(id="c", spec=spec, status=status, created_at=0, pid=os.getpid())
    supervisor: Any = SimpleNamespace(state_of=lambda _: state)
    (listener,) = await trio.open_tcp_listeners(0, host=bound)
    async with listener:
        line = f"tcp://{asked}:{listener.socket.getsockname()[1]}"
        check = Healthcheck(test=("CMD-SHELL", line), timeout=60)
        assert (await checker.ask(supervisor, "c", spec, check))[0] == code


async def test_a_slow_hook_takes_no_tries_from_the_start_check(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor: Any = Pausing(monkeypatch, 1, 1, 0)
    gate, check = Gate(is_closed=True), Healthcheck(test=("CMD", "ask"), interval=10, retries=3)
    probes = Probes(supervisor, supervisor.state, gate, lambda: None)
    await trio.sleep(100)  # as the hook runs
    with trio.move_on_after(100):
        await probes.follow(ContainerTemplate(image="web", start_check=check), trio.sleep_forever)
    assert gate.has_started


async def test_a_check_that_ended_in_time_passes_though_the_zygote_says_so_late(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checker, "_ended", lambda *_: nullcontext())
    with subprocess.Popen(["true"]) as check:  # noqa: ASYNC220 (Trio would reap it)
        os.waitid(os.P_PID, check.pid, os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222
        told_at = trio.current_time() + 20

        class Ended(nullcontext[None]):
            stdout, stderr, pid = trio.testing.MemoryReceiveStream(), None, check.pid

            async def wait(self) -> SimpleNamespace:
                await trio.sleep_until(told_at)
                return SimpleNamespace(code=0)

        supervisor: Any = SimpleNamespace(enter=AsyncMock(return_value=Ended()))
        assert await checker.run_inside(supervisor, "c", Process(args=("true",)), 3) == (0, "")
