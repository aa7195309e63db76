"""Health checks that connect instead of running a command, from within the container's network."""

from __future__ import annotations

import errno
import os
from contextlib import aclosing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from swarmlet.agent.errors import UnusableTemplate
from swarmlet.agent.health import Health, Verdict, watch_health
from swarmlet.agent.healthcheck import address_of
from swarmlet.model import Healthcheck
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from tests.lab import eventually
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
    with pytest.raises(UnusableTemplate, match=line):
        address_of(("CMD-SHELL", line))


async def verdict(supervisor: Supervisor, lab: Lab, line: str) -> Verdict:
    check = Healthcheck(
        test=("CMD-SHELL", line), interval=0.05, timeout=10, retries=1, start_interval=0.05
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
            for _ in range(100):
                found = await verdict(supervisor, lab, "http://:80/")
                if found.output == "HTTP/1.1 503 Busy":
                    break
            assert found == Verdict(Health.UNHEALTHY, "HTTP/1.1 503 Busy")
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


async def test_a_check_that_cannot_be_made_has_failed_and_no_more() -> None:
    async def exec_(container: str, process: Process) -> Session:
        raise OSError(errno.EMFILE, "Too many open files")

    spec = ContainerSpec(process=Process(args=("httpd",)), root=Root(layers=("/nowhere",)))
    supervisor: Any = SimpleNamespace(exec=exec_, state_of=lambda _: None)
    check = Healthcheck(test=("CMD", "true"), interval=0.01, timeout=10, retries=1)
    async with aclosing(watch_health(supervisor, "c", spec, check)) as verdicts:
        found = await anext(verdicts)
    assert found == Verdict(Health.UNHEALTHY, "[Errno 24] Too many open files")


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
        check = Healthcheck(test=("CMD-SHELL", line), interval=0.01, timeout=10, retries=1)
        async with aclosing(watch_health(supervisor, "c", spec, check)) as verdicts:
            found = await anext(verdicts)
        nursery.cancel_scope.cancel()
    assert found == Verdict(Health.UNHEALTHY, f"127.0.0.1:{port}: Connection reset by peer")


async def healthy(supervisor: Supervisor, lab: Lab, line: str) -> Verdict:
    """Ask until it is: between two answers this server listens to nobody."""
    for _ in range(200):
        found = await verdict(supervisor, lab, line)
        if found.health is Health.HEALTHY:
            break
    return found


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
