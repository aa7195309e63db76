"""Nothing is lost and nothing is left: restarts of the daemon, the death of the zygote, crashes."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarmlet.runtime import client, exits, makers, server, syscalls, table, zygote, zygoteprotocol
from swarmlet.runtime.failures import RuntimeFailure, ZygoteLost
from swarmlet.runtime.logs.pump import Poller
from swarmlet.runtime.plan import Plan, plan
from swarmlet.runtime.spec import Namespaces, Resources
from swarmlet.runtime.state import ContainerState, Status, write_state
from swarmlet.runtime.steps import ChildStep, EnterFolder, OpenStdio, PivotRoot
from swarmlet.runtime.supervisor import Supervisor
from tests.lab import eventually
from tests.runtime.lab import (
    Lab,
    cgroup_roots,
    host_picture,
    kill_zygote,
    output,
    own_descriptors,
    run,
    wait_for_output,
)

pytestmark = pytest.mark.level4
ROOT = Path(__file__).parents[2]
LIMITS = Resources(memory_bytes=64 << 20, pids_max=50)


async def test_containers_do_not_notice_a_new_daemon(lab: Lab) -> None:
    spec = lab.spec("sh", "-c", "echo one; read line; echo got $line; exit 5", stdin=True)
    async with lab.supervisor() as first:
        await first.create("c", spec)
        await first.start("c")
        await wait_for_output(first, "c", "one")
        before, zygote = first.containers["c"], first.table.zygote_pid
    for _ in range(5):
        async with lab.supervisor() as other:
            assert (other.containers["c"], other.table.zygote_pid) == (before, zygote)
            assert before.status is Status.RUNNING
    async with lab.supervisor() as last:
        async with await last.attach("c") as session:
            assert session.stdin is not None
            await session.stdin.send_all(b"word\n")
            assert (await last.wait("c")).code == 5
        assert await output(last, "c") == "one\ngot word\n"


async def test_a_new_daemon_keeps_once_what_containers_repeat(lab):
    spec = replace(lab.spec("true"), annotations={"a": "long"})
    async with lab.supervisor() as first:
        for name in ("one", "two"):
            await first.create(name, spec, start=True)
    async with lab.supervisor() as second:
        one, two = (state.spec for state in second.containers.values())
    assert one.annotations["a"] is two.annotations["a"]
    assert one.process.env[0] is two.process.env[0]


async def test_exit_while_no_daemon_runs_is_kept(lab: Lab) -> None:
    async with lab.supervisor() as first:
        await first.create("c", lab.spec("sh", "-c", "read line; exit 6", stdin=True))
        await first.start("c")
        way_in = trio.Path(f"/proc/{first.containers['c'].pid}/fd/0")
    await way_in.write_bytes(b"go\n")
    left = lab.state_dir / "containers/c/exit.json"
    await wait_for(left.exists)
    async with lab.supervisor() as second:
        assert second.containers["c"].status is Status.EXITED
        assert (await second.wait("c")).code == 6


async def test_created_and_paused_are_found_again(lab: Lab) -> None:
    async with lab.supervisor() as first:
        await first.create("waiting", lab.spec("echo", "at last"))
        await first.create("frozen", lab.spec("sleep", "100"))
        await first.start("frozen")
        await first.pause("frozen")
    async with lab.supervisor() as second:
        statuses = {i: state.status for i, state in second.containers.items()}
        assert statuses == {"waiting": Status.CREATED, "frozen": Status.PAUSED}
        await second.start("waiting")
        assert (await second.wait("waiting")).code == 0
        assert await output(second, "waiting") == "at last\n"
        await second.unpause("frozen")
        assert (await second.stop("frozen", grace=0)).signal == signal.SIGKILL


async def test_a_pause_that_was_cut_off_is_undone(lab: Lab) -> None:
    """A daemon that dies leaves no container frozen that nobody has been told of."""
    async with lab.supervisor() as first:
        for name in ("half", "copied", "going-on"):
            await first.create(name, lab.spec("sleep", "100"), start=True)
        first.driver.freeze("half", frozen=True)
        await first.pause("copied", passing=True)
        await first.pause("going-on")
        first.driver.freeze("going-on", frozen=False)
    async with lab.supervisor() as second:
        for name, state in second.containers.items():
            assert state.status is Status.RUNNING, name
            assert not second.driver.is_frozen(name)
            await second.remove(name, force=True)


async def test_killed_zygote_is_replaced_and_containers_run_on(lab: Lab) -> None:
    """Output during the gap waits in the FIFO; the exit code is read by the new zygote."""
    script = "i=0; while read line; do i=$((i+1)); echo $i $line; done; exit 9"
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", "-c", script, stdin=True, resources=LIMITS))
        await supervisor.start("c")
        way_in = os.open(f"/proc/{supervisor.containers['c'].pid}/fd/0", os.O_WRONLY)
        os.write(way_in, b"before\n")
        await wait_for_output(supervisor, "c", "1 before")
        pid, zygote = supervisor.containers["c"].pid, supervisor.table.zygote_pid
        kill_zygote(zygote)
        os.write(way_in, b"between\n")
        await wait_for(lambda: supervisor.table.zygote_pid != zygote)
        lab.zygotes.add(supervisor.table.zygote_pid)
        os.write(way_in, b"after\n")
        await wait_for_output(supervisor, "c", "3 after")
        state = supervisor.containers["c"]
        assert (state.status, state.pid) == (Status.RUNNING, pid)
        assert await output(supervisor, "c") == "1 before\n2 between\n3 after\n"
        # Everything works on an adopted one.
        (reading,) = await supervisor.stats()
        assert reading.group.pids == 1
        async with await supervisor.exec("c", lab.spec("true").process) as session:
            assert (await session.wait()).code == 0
        await supervisor.pause("c")
        await supervisor.unpause("c")
        async with await supervisor.attach("c") as session:
            await session.close_stdin()
        os.close(way_in)
        assert (await supervisor.wait("c")).code == 9
        await supervisor.remove("c")
    assert host_picture(lab)["cgroups"] == []


@pytest.mark.parametrize("operation", ["start", "attach"])
async def test_a_request_that_waits_for_the_next_zygote_learns_what_the_last_took_with_it(
    lab, operation
):
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "100"))
        kill_zygote(supervisor.table.zygote_pid)
        await wait_for(lambda: supervisor.table.client is None)
        with pytest.raises(ZygoteLost, match="ended while the zygote was gone"):
            await getattr(supervisor, operation)("c")
        lab.zygotes.add(supervisor.table.zygote_pid)
        assert supervisor.containers["c"].status is Status.EXITED
        await supervisor.remove("c")


async def test_an_exec_and_a_terminal_outlive_their_zygote(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", terminal=True, stdin=True), start=True)
        process = lab.spec("sh", "-c", "read line; exit 5").process
        async with await supervisor.exec("c", process) as entered:
            zygote = supervisor.table.zygote_pid
            kill_zygote(zygote)
            await wait_for(lambda: supervisor.table.zygote_pid != zygote)
            lab.zygotes.add(supervisor.table.zygote_pid)
            # Served when all are adopted; what ends before that nobody can know.
            async with await supervisor.exec("c", lab.spec("true").process) as other:
                assert (await other.wait()).code == 0
            assert entered.stdin is not None
            await entered.stdin.send_all(b"word\n")
            assert (await entered.wait()).code == 5
        async with await supervisor.attach("c") as session:
            assert session.stdin is not None
            await session.stdin.send_all(b"echo still $((40 + 2)); exit 3\n")
            assert (await supervisor.wait("c")).code == 3
        assert "still 42" in await output(supervisor, "c")
        await supervisor.remove("c")


@pytest.mark.parametrize(
    ("what", "next_"), [("VERSION", zygoteprotocol.VERSION + 1), ("PYTHON", "4.0")]
)
async def test_zygote_of_another_version_is_replaced(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, what: str, next_: object
) -> None:
    """An upgrade: the old zygote ends, the new one adopts, the containers do not notice."""
    async with lab.supervisor() as first:
        script = "printf begun; sleep 1000; exit 5"
        await first.create("c", lab.spec("sh", "-c", script, terminal=True))
        async with await first.attach("c") as session:
            await first.start("c")
            assert await session.stdout.receive_some() == b"begun"
        pid = first.containers["c"].pid
    monkeypatch.setattr(client, what, next_)

    async def greet_once(connection, rescue):
        try:
            return await real_greet(connection, rescue)
        finally:
            monkeypatch.setattr(client, what, getattr(zygote, what))

    real_greet = client.greet
    monkeypatch.setattr(table, "greet", greet_once)
    async with lab.supervisor() as second:
        assert second.table.zygote_pid != first.table.zygote_pid
        state = second.containers["c"]
        assert (state.status, state.pid) == (Status.RUNNING, pid)
        assert await output(second, "c") == "begun"
        assert (await second.stop("c", grace=0)).signal == signal.SIGKILL
        await second.remove("c")


async def test_daemon_and_zygote_both_killed(lab: Lab) -> None:
    async with lab.supervisor() as first:
        for name, command in (("lives", "sleep 100"), ("ends", "read x || exit 4")):
            await first.create(name, lab.spec("sh", "-c", command, stdin=True))
            await first.start(name)
        pids = {i: state.pid for i, state in first.containers.items()}
    way_in = os.open(f"/proc/{pids['ends']}/fd/0", os.O_WRONLY)
    kill_zygote(first.table.zygote_pid)
    # Nobody of ours is there to see this end.
    pidfd = syscalls.pidfd_open(pids["ends"])
    os.close(way_in)
    with trio.fail_after(60):
        await trio.lowlevel.wait_readable(pidfd)
    os.close(pidfd)
    async with lab.supervisor() as second:
        lives = second.containers["lives"]
        assert (lives.status, lives.pid) == (Status.RUNNING, pids["lives"])
        # Known if nobody has reaped it yet (or the kernel keeps it), else said to be lost.
        end = await second.wait("ends")
        assert end.code == 4 or (end.lost and end.unseen and end.code == 255)
        await second.remove("lives", force=True)


async def test_kernels_before_6_15_tell_the_exit_of_an_adopted_process_as_well(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exits, "_told_by_pidfd", lambda _: None)
    heard = exits.Exits(Poller(), connected=True)
    reader, writer = os.pipe()
    script = "exec 3<&0; sh -c 'read line <&3; exit 7' >/dev/null & echo $!"
    done = await trio.run_process(["sh", "-c", script], stdin=reader, capture_stdout=True)
    pid = int(done.stdout)
    pidfd = syscalls.pidfd_open(pid)
    heard.watch(pid)
    assert heard.take(pid, pidfd) is None
    before = own_descriptors()
    os.close(reader)
    os.close(writer)
    await wait_for(lambda: not Path(f"/proc/{pid}").exists())
    await wait_for(lambda: heard.take(pid, pidfd) == 7 << 8)
    assert len(own_descriptors()) == len(before) - 3, "both ends of the pipe, and the connector"
    os.close(pidfd)


async def test_a_second_zygote_finds_the_first(lab: Lab) -> None:
    async with lab.supervisor() as first, lab.supervisor() as second:
        assert first.table.zygote_pid == second.table.zygote_pid


async def test_zygote_is_small_and_has_no_container_process(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "100"))
        await supervisor.start("c")
        zygote = supervisor.table.zygote_pid
        children = trio.Path(f"/proc/{zygote}/task/{zygote}/children")
        assert (await children.read_text()).split() == [str(supervisor.containers["c"].pid)]
        modules = "import sys; sys.path.insert(0, sys.argv[1]); import swarmlet.runtime.zygote; "
        heavy = "print([m for m in ('typing', 'dataclasses', 'trio', 're') if m in sys.modules])"
        command = [sys.executable, "-I", "-S", "-c", modules + heavy, str(ROOT)]
        result = await trio.run_process(command, capture_stdout=True)
        assert result.stdout.split() == [b"['re']"], "json needs re; nothing else may be loaded"
        await supervisor.remove("c", force=True)


async def test_what_needs_no_answer_gets_none(lab: Lab) -> None:
    async with lab.supervisor():
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with connection, contextlib.chdir(lab.run_dir):  # the path is too long for an address
            connection.connect(zygoteprotocol.SOCKET)
            for request in (
                {"op": "forget", "seq": server.UNANSWERED, "id": "c"},
                {"op": "hello", "seq": 7},
            ):
                connection.send(json.dumps(request).encode())
            assert json.loads(connection.recv(4096))["seq"] == 7


async def test_remains_without_a_state_file_are_removed(lab: Lab) -> None:
    folder = lab.state_dir / "containers/torn"
    folder.mkdir(parents=True)
    (folder / "state.json").write_text('{"swarmlet-container": 1, "id"')
    (folder / "upper").mkdir()
    folder.with_name("lost+found").mkdir()
    async with lab.supervisor() as supervisor:
        assert supervisor.containers == {}
    assert os.listdir(folder.parent) == ["lost+found"]


async def test_another_boot_makes_running_ones_lost(lab: Lab) -> None:
    async with lab.supervisor() as first:
        await first.create("c", lab.spec("sh", "-c", "echo said; exec sleep 100"))
        await first.start("c")
        await wait_for_output(first, "c", "said")
    kill_zygote(first.table.zygote_pid)
    file = lab.state_dir / "containers/c/state.json"
    state = json.loads(file.read_text())
    state["boot_id"] = "another"
    file.write_text(json.dumps(state))
    async with lab.supervisor() as second:
        status = second.containers["c"].exit
        assert status is not None
        assert status.lost
        assert not status.unseen
        assert await output(second, "c") == "said\n", "the last lines stay until removal"
        await second.remove("c")


@pytest.mark.parametrize("users", ["host", "private"])
async def test_daemon_killed_at_every_step_on_the_host(lab: Lab, users: str) -> None:
    """Whatever step of creation or removal the daemon dies before, the next leaves nothing."""
    namespaces = Namespaces(user=users)
    spec = lab.spec("true", hostname="box", resources=LIMITS, namespaces=namespaces)
    command = [sys.executable, "-m", "tests.runtime.crashing", str(lab.run_dir)]
    command += [str(lab.state_dir), lab.parent, json.dumps(spec.to_json())]
    result = await trio.run_process(
        command, check=False, capture_stdout=True, capture_stderr=True, cwd=ROOT
    )
    lines = result.stdout.decode().splitlines()
    lab.zygotes.update(int(line.split()[1]) for line in lines if line.startswith("zygote"))
    assert result.returncode == 0, result.stderr.decode()
    assert not [line for line in lines if line.startswith("step") and not line.endswith("left []")]
    assert "found creating" not in lines
    assert len([line for line in lines if line.startswith("step")]) > 15


@pytest.mark.parametrize("users", ["host", "private"])
@pytest.mark.parametrize("phase", ["birth", "launch"])
async def test_zygote_killed_at_every_step_of_the_child(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phase: str, users: str
) -> None:
    """The child is held at each step, the zygote killed: create or start fails, nothing is left."""
    before = host_picture(lab)
    here, inside = tmp_path / "held", lab.layer / "held"
    workshop = lab.run_dir / "mnt"
    workshop.mkdir(parents=True, mode=0o711)
    for fifo in (here, inside, workshop / "held"):
        fifo.unlink(missing_ok=True)
        os.mkfifo(fifo)
        fifo.chmod(0o666)
    held_at = 0
    steps_count = 1

    def held_plan(*arguments: Any) -> Plan:
        nonlocal steps_count
        made = plan(*arguments)
        steps: tuple[ChildStep, ...] = getattr(made, phase)
        steps_count = len(steps)
        pivoted = phase == "launch" or any(isinstance(s, PivotRoot) for s in steps[:held_at])
        # Opening a FIFO waits for its other end.
        # Relative where the child is nobody on the host: the folder is the workshop.
        entered = any(isinstance(s, EnterFolder) for s in steps[:held_at])
        where = "held" if entered else str(here)
        hold = OpenStdio("/held" if pivoted else where, "/dev/null", "/dev/null")
        held: dict[str, Any] = {phase: (*steps[:held_at], hold, *steps[held_at:])}
        return replace(made, **held)

    monkeypatch.setattr(makers, "plan", held_plan)
    async with lab.supervisor() as supervisor:
        while held_at < steps_count:
            zygote = supervisor.table.zygote_pid
            async with trio.open_nursery() as nursery:
                nursery.start_soon(expect_lost, supervisor, lab, users)
                await wait_for(lambda: is_held(supervisor))
                kill_zygote(zygote)
            await wait_for(lambda old=zygote: supervisor.table.zygote_pid != old)
            lab.zygotes.add(supervisor.table.zygote_pid)
            with trio.fail_after(60):
                await supervisor.remove("c", force=True)
            # The parents of the groups stay as long as the daemon.
            assert {**host_picture(lab), "cgroups": groups_of(lab, "c")} == before, held_at
            held_at += 1
        monkeypatch.setattr(makers, "plan", plan)
        assert await run(supervisor, lab.spec("echo", "fine")) == (0, "fine\n")
    inside.unlink()
    assert host_picture(lab) == before


def groups_of(lab: Lab, container_id: str) -> list[str]:
    return [root for root in cgroup_roots() if Path(root, lab.parent, container_id).exists()]


async def expect_lost(supervisor: Supervisor, lab: Lab, users: str) -> None:
    namespaces = Namespaces(user=users)
    spec = lab.spec("true", hostname="box", resources=LIMITS, namespaces=namespaces)
    with pytest.raises(ZygoteLost):  # noqa: PT012 (either of the two)
        await supervisor.create("c", spec)
        await supervisor.start("c")


def is_held(supervisor: Supervisor) -> bool:
    for pid in supervisor.driver.processes("c"):
        try:
            if (
                "fifo" in Path(f"/proc/{pid}/wchan").read_text()
                or "wait_for_partner" in Path(f"/proc/{pid}/wchan").read_text()
            ):
                return True
        except OSError:
            continue
    return False


async def test_cancelled_creation_leaves_nothing(lab: Lab) -> None:
    before = host_picture(lab)
    async with lab.supervisor() as supervisor:
        for _ in range(10):
            with trio.CancelScope() as scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(supervisor.create, "c", lab.spec("true"))
                    for _ in range(3):
                        await trio.lowlevel.checkpoint()
                    scope.cancel()
            assert supervisor.containers == {}
    assert host_picture(lab) == before


async def test_an_input_that_ends_while_the_daemon_takes_hold_of_it_has_ended(lab: Lab) -> None:
    state = ContainerState(
        id="c",
        spec=lab.spec("cat", stdin=True),
        status=Status.RUNNING,
        created_at=0.0,
        boot_id="",
    )
    record = table.Record(state)
    reader, writer = os.pipe()

    async def request(*_: str, **__: str) -> client.Answer:
        record.let_go()
        return client.Answer({}, [writer])

    async with lab.supervisor() as supervisor:
        await supervisor.table.hold(cast(Any, SimpleNamespace(request=request)), record)
    os.close(reader)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.close(writer)


async def test_remains_that_cannot_be_removed_keep_no_daemon_from_its_work(lab: Lab) -> None:
    folders = [lab.state_dir / "containers" / name for name in ("half-made", "half-removed")]
    busy = [folder / "busy" for folder in folders]
    for mount in busy:
        mount.mkdir(parents=True)
        await trio.run_process(["mount", "-t", "tmpfs", "busy", mount])
    state = ContainerState(
        id="half-made",
        spec=lab.spec("true"),
        status=Status.CREATING,
        created_at=0.0,
        boot_id="",
    )
    write_state(str(folders[0]), state)
    try:
        async with lab.supervisor() as supervisor:
            assert await run(supervisor, lab.spec("echo", "fine")) == (0, "fine\n")
    finally:
        for mount in busy:
            await trio.run_process(["umount", mount])
    async with lab.supervisor() as supervisor:
        assert supervisor.containers == {}
        assert not any(folder.exists() for folder in folders)


async def test_operations_name_the_state_they_found(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "100"))
        with pytest.raises(RuntimeFailure, match="created, not running"):
            await supervisor.exec("c", lab.spec("true").process)
        await supervisor.start("c")
        with pytest.raises(RuntimeFailure, match="only a created one"):
            await supervisor.start("c")
        with pytest.raises(RuntimeFailure, match="is running; stop it first"):
            await supervisor.remove("c")
        with pytest.raises(RuntimeFailure, match="no such container: d"):
            await supervisor.start("d")
        await supervisor.stop("c", grace=0)
        with pytest.raises(RuntimeFailure, match="the container is exited"):
            await supervisor.kill("c", "TERM")


async def wait_for(condition: Callable[[], bool]) -> None:
    """Wait until *condition* holds; only for what gives no event."""
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.002)


async def test_sockets_are_kept_for_the_next_daemon_and_the_next_zygote(lab: Lab) -> None:
    ours, theirs = socket.socketpair()
    async with lab.supervisor() as first:
        await first.table.deposit.keep("one", [ours])
        ours.close()
        theirs.send(b"said while no daemon ran")
    async with lab.supervisor() as second:
        assert list(await second.table.deposit.names()) == ["one"]
        (taken,) = await second.table.deposit.take("one")
        kill_zygote(second.table.zygote_pid)
        lost = second.table.zygote_pid
        await eventually(lambda: second.table.zygote_pid, until=lambda pid: pid != lost)
        await eventually(second.table.deposit.names)
        lab.zygotes.add(second.table.zygote_pid)
        assert taken.recv(100) == b"said while no daemon ran"
        taken.close()
        await second.table.deposit.keep("one", [])
        assert not await second.table.deposit.names()
    assert theirs.recv(1) == b""  # nobody has the other end any more
    theirs.close()


async def test_the_end_of_a_removed_container_is_not_that_of_the_next_with_its_id(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "100"), start=True)
        old = supervisor.containers["c"].pid
        await supervisor.remove("c", force=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.create, "c", lab.spec("sleep", "100"))
            while "c" not in supervisor.containers:
                await trio.lowlevel.checkpoint()
            # What a new zygote says that adopted the old one just as it was removed.
            late = {"id": "c", "exec": "", "pid": old, "wait_status": 9, "exited_at": 1.0}
            await supervisor.table._hear(late)
        assert supervisor.containers["c"].status is Status.CREATED
        await supervisor.remove("c", force=True)
