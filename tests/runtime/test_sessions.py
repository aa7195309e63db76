"""Exec, attach and terminals; live limits and statistics."""

from __future__ import annotations

import contextlib
import os

import pytest
import trio

from swarmlet.runtime import cgroups, syscalls
from swarmlet.runtime.cgroupvalues import weight_of_shares
from swarmlet.runtime.devices import assemble
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logs.pump import READERS_MAX
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import (
    DeviceRule,
    HugetlbLimit,
    Namespaces,
    Process,
    Resources,
    User,
)
from swarmlet.runtime.state import Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.runtime.values import changed
from tests.lab.waiting import eventually
from tests.runtime.lab import Lab, each_line, host_picture, output, own_descriptors, wait_for_output

pytestmark = pytest.mark.level4


async def read_all(stream: trio.abc.ReceiveStream | None) -> str:
    assert stream is not None
    text = b""
    while chunk := await stream.receive_some():
        text += chunk
    return text.decode()


async def read_until(session: Session, text: str) -> str:
    seen = ""
    with trio.fail_after(60):
        while text not in seen:
            chunk = await session.stdout.receive_some()
            assert chunk, f"ended before {text!r}: {seen!r}"
            seen += bytes(chunk).decode()
    return seen


async def running(supervisor: Supervisor, lab: Lab, name: str = "c", **fields: object) -> int:
    await supervisor.create(name, lab.spec("sleep", "1000", **fields))
    await supervisor.start(name)
    return supervisor.containers[name].pid


async def test_any_user_reads_dev_stdin_also_after_its_end(lab: Lab) -> None:
    """As `echo … | docker run -i … psql -f /dev/stdin` does."""
    late = Process(args=("sh", "-c", "sleep 0.3; cat /dev/stdin"), user=User(user="1000"))

    async def passed_on(session: Session) -> str:
        assert session.stdin is not None
        await session.stdin.send_all(b"hello\n")
        await session.close_stdin()
        return await read_all(session.stdout)

    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        with trio.fail_after(60):
            async with await supervisor.exec("c", late) as session:
                assert await passed_on(session) == "hello\n"
            await supervisor.create("d", lab.spec(*late.args, user=late.user, stdin=True))
            async with await supervisor.attach("d") as session:
                await supervisor.start("d")
                assert await passed_on(session) == "hello\n"
        for name in "cd":
            await supervisor.remove(name, force=True)


async def test_without_input_a_process_reads_a_null_device_that_is_not_the_hosts(lab: Lab) -> None:
    async def said(script: str) -> str:
        process = Process(args=("sh", "-c", script))
        async with await supervisor.enter("c", process) as session:
            return await read_all(session.stdout)

    show = "stat -Lc '%t:%T %d'"
    hosts = f"1:3 {os.stat('/dev/null').st_dev}\n"
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        own = await said(f"{show} /dev/null")
        assert own != hosts
        assert await said(f"{show} /proc/1/fd/0 /dev/stdin") == own * 2
        for spoil in ("touch", "mkfifo", "ln -s zero"):
            await said(f"rm /dev/null; {spoil} /dev/null")
            made = await said(f"{show} /dev/stdin")
            assert made.startswith("1:3 ")
            assert made not in (own, hosts)
        await supervisor.remove("c", force=True)


async def test_exec_has_streams_and_an_exit_code(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        before = own_descriptors()
        process = Process(args=("sh", "-c", "cat; echo err >&2; exit 5"))
        async with await supervisor.exec("c", process) as session:
            assert session.stdin is not None
            await session.stdin.send_all(b"hello\n")
            await session.close_stdin()
            assert await read_all(session.stdout) == "hello\n"
            assert await read_all(session.stderr) == "err\n"
            assert (await session.wait()).code == 5
        assert own_descriptors() == before
        await supervisor.remove("c", force=True)


async def test_exec_is_in_the_container_and_as_confined(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        resources = Resources(pids_max=20, memory_bytes=1 << 26)
        pid = await running(supervisor, lab, resources=resources, oom_score_adj=300)
        script = "cat /proc/self/status; for n in /proc/self/ns/*; do readlink $n; done; echo $$"
        async with await supervisor.exec("c", Process(args=("sh", "-c", script))) as session:
            text = await read_all(session.stdout)
            await session.wait()
        status = dict(each_line(text))
        assert int(status["CapBnd"], 16) == 0xA80425FB
        assert (status["NoNewPrivs"], status["Seccomp"]) == ("1", "2")
        for name in ("cgroup", "ipc", "mnt", "net", "pid", "uts"):
            assert os.readlink(f"/proc/{pid}/ns/{name}") in text
        assert int(text.split()[-1]) < 100, "a pid of the container's own namespace"
        async with await supervisor.exec("c", Process(args=("sleep", "100"))) as session:
            for name in ("cgroup", "oom_score_adj"):
                found = await trio.Path(f"/proc/{session.pid}/{name}").read_text()
                assert found == await trio.Path(f"/proc/{pid}/{name}").read_text()
        await supervisor.remove("c", force=True)


async def test_exec_in_a_container_that_has_groups_of_its_own(lab: Lab) -> None:
    """As systemd and podman inside of it do: their processes are in leaves, below controllers."""
    script = """
        cd /sys/fs/cgroup; [ ! -d unified ] || cd unified
        mkdir leaf; echo 1 > leaf/cgroup.procs; read first others < cgroup.controllers
        echo +$first > cgroup.subtree_control && echo given; exec sleep 1000
    """
    pages = HugetlbLimit(page_size="2MB", limit_bytes=1 << 21)  # a controller that any host has
    async with lab.supervisor() as supervisor:
        spec = lab.spec(
            "sh", "-c", script, writable_system=True, resources=Resources(hugetlb=(pages,))
        )
        await supervisor.create("c", spec, start=True)
        await wait_for_output(supervisor, "c", "given")
        async with await supervisor.exec("c", Process(args=("sleep", "1000"))) as session:
            assert session.pid in supervisor.driver.processes("c")
            await supervisor.update("c", changed(spec.resources, pids_max=20))
            stats = await supervisor.stats(["c"])
            assert (stats[0].group.pids, stats[0].group.pids_limit) == (2, 20)
        # runc attaches a device program there, beside ours.
        leaf = os.open(f"{supervisor.driver.unified('c')}/leaf", os.O_RDONLY)
        program = syscalls.bpf_load_device_program(assemble([DeviceRule(allow=True)]))
        syscalls.bpf_attach_device_program(program, leaf)
        os.close(program)
        os.close(leaf)
        await supervisor.remove("c", force=True)


async def test_exec_ends_with_its_container(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        async with await supervisor.exec("c", Process(args=("sleep", "100"))) as session:
            await supervisor.stop("c", grace=0)
            assert (await session.wait()).signal == 9
            assert await read_all(session.stdout) == ""
        await supervisor.remove("c")


async def test_exec_as_a_user_in_a_folder_with_its_environment(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        process = Process(
            args=("sh", "-c", "id -u; pwd; echo $A"),
            user=User(user="app"),
            cwd="/tmp",
            env=("A=b",),
        )
        async with await supervisor.exec("c", process) as session:
            assert await read_all(session.stdout) == "1000\n/tmp\nb\n"
        # In a folder that only root can enter it starts, and has no more rights than elsewhere.
        script = "pwd -P; ls 2>/dev/null || grep CapEff /proc/self/status"
        process = Process(args=("sh", "-c", script), user=User(user="app"), cwd="/root")
        async with await supervisor.exec("c", process) as session:
            assert await read_all(session.stdout) == f"/root\nCapEff:\t{0:016x}\n"
        await supervisor.remove("c", force=True)


async def test_exec_that_cannot_be_says_why(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        before = own_descriptors()
        for process, message in (
            (Process(args=("nope",)), 'command "nope" not found in the image'),
            (Process(args=("true",), cwd="/nowhere"), "change directory /nowhere"),
            (Process(args=("true",), user=User(user="who")), "unable to find user who"),
        ):
            with pytest.raises(RuntimeFailure, match=message):
                await supervisor.exec("c", process)
        assert own_descriptors() == before
        await supervisor.remove("c", force=True)


async def test_exec_with_a_terminal(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        process = Process(args=("sh",), terminal=True, console_rows=33, console_columns=77)
        async with await supervisor.exec("c", process) as session:
            assert session.terminal
            assert session.stdin is not None
            await session.stdin.send_all(b"stty size; tty; echo en''d\n")
            text = await read_until(session, "end")
            assert "33 77" in text
            assert "/dev/pts/" in text
            session.resize(50, 132)
            await session.stdin.send_all(b"stty size; echo ag''ain\n")
            assert "50 132" in await read_until(session, "again")
            await session.stdin.send_all(b"exit 4\n")
            assert (await session.wait()).code == 4
        await supervisor.remove("c", force=True)


async def test_an_exec_may_open_its_terminal_again(lab: Lab) -> None:
    script = "exec <&- >&- 2>&-; sleep 0.2; echo again > /dev/tty"
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        process = Process(args=("sh", "-c", script), terminal=True)
        async with await supervisor.exec("c", process) as session:
            assert "again" in await read_all(session.stdout)
        await supervisor.remove("c", force=True)


async def test_container_with_a_terminal(lab: Lab) -> None:
    """Attach before the start, type, resize, and read the same in the log."""
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", terminal=True, stdin=True))
        async with await supervisor.attach("c") as session:
            assert session.terminal
            assert session.stdin is not None
            await supervisor.start("c")
            await session.stdin.send_all(b"test -t 0 && test -c /dev/console && echo tty''!\n")
            await read_until(session, "tty!")
            session.resize(11, 22)
            await session.stdin.send_all(b"stty size\n")
            await read_until(session, "11 22")
            await session.stdin.send_all(b"exit 3\n")
            await read_all(session.stdout)
            assert (await session.wait()).code == 3
        await wait_for_output(supervisor, "c", "11 22")
        await supervisor.remove("c")


async def test_a_console_that_nobody_had_open_is_still_read(lab: Lab) -> None:
    """systemd opens it for each line, and getty anew for each login."""
    script = "exec <&- >&- 2>&-; sleep 0.2; echo again > /dev/console; sleep 1000"
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", "-c", script, terminal=True), start=True)
        await wait_for_output(supervisor, "c", "again")
        await supervisor.remove("c", force=True)


async def test_attach_without_a_terminal(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        spec = lab.spec("sh", "-c", "cat; echo done >&2", stdin=True)
        await supervisor.create("c", spec)
        async with await supervisor.attach("c") as session, await supervisor.attach("c") as other:
            await supervisor.start("c")
            assert session.stdin is not None
            await session.stdin.send_all(b"typed\n")
            await read_until(session, "typed\n")
            await other.close_stdin()
            await session.close_stdin()
            assert await read_all(session.stderr) == "done\n"
            assert await read_all(other.stdout) == "typed\n"
            assert (await session.wait()).code == 0
        await supervisor.remove("c")


async def test_whoever_leaves_makes_room_also_at_a_silent_container(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        for _ in range(READERS_MAX + 1):
            async with await supervisor.attach("c"):
                pass
        async with contextlib.AsyncExitStack() as there:
            for _ in range(READERS_MAX):
                await there.enter_async_context(await supervisor.attach("c"))
            with pytest.raises(RuntimeFailure, match=f"more than {READERS_MAX} readers"):
                await supervisor.attach("c")
        await supervisor.remove("c", force=True)


async def test_without_stdin_input_is_at_its_end(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("cat"))
        async with await supervisor.attach("c") as session:
            assert session.stdin is None
            await supervisor.start("c")
            assert (await supervisor.wait("c")).code == 0
        await supervisor.remove("c")


async def test_stop_by_its_signal_then_by_force(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        polite = "trap 'exit 7' USR1; echo ready; while :; do sleep 0.05; done"
        await supervisor.create("polite", lab.spec("sh", "-c", polite, stop_signal="SIGUSR1"))
        await supervisor.start("polite")
        await wait_for_output(supervisor, "polite", "ready")
        assert (await supervisor.stop("polite", grace=30)).code == 7
        assert (await supervisor.stop("polite")).code == 7, "stopped is fine"
        await running(supervisor, lab, "deaf")
        status = await supervisor.stop("deaf", grace=0.05)
        assert (status.code, status.signal) == (137, 9)
        await supervisor.create("frozen", lab.spec("sh", "-c", polite, stop_signal="SIGUSR1"))
        await supervisor.start("frozen")
        await wait_for_output(supervisor, "frozen", "ready")
        await supervisor.pause("frozen")
        assert supervisor.containers["frozen"].status is Status.PAUSED
        with pytest.raises(RuntimeFailure, match="is paused, not running"):
            await supervisor.pause("frozen")
        assert (await supervisor.stop("frozen", grace=30)).code == 7, "as politely"
        await supervisor.create("never", lab.spec("true"))
        assert (await supervisor.stop("never")).signal == 9
        for name in list(supervisor.containers):
            await supervisor.remove(name)


async def test_stop_meets_an_end_of_its_own(lab: Lab) -> None:
    """However the two fall together, stop returns how the container ended."""
    async with lab.supervisor() as supervisor:
        for number in range(10):
            name = f"c{number}"
            await supervisor.create(name, lab.spec("true"))
            await supervisor.start(name)
            status = await supervisor.stop(name)
            assert (status.code, status.signal) in ((0, None), (143, 15))
            await supervisor.remove(name)


async def test_pause_freezes(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", "-c", "while :; do :; done"))
        await supervisor.start("c")
        await supervisor.pause("c")
        # The kernel says "frozen" a few instructions before the process leaves the processor.
        waits_in = trio.Path(f"/proc/{supervisor.containers['c'].pid}/wchan")
        await eventually(waits_in.read_text, until=lambda place: place != "0")
        (before,) = await supervisor.stats()
        for _ in range(20):
            await trio.sleep(0.005)
        (after,) = await supervisor.stats()
        assert after.group.cpu_usage_us == before.group.cpu_usage_us
        await supervisor.unpause("c")
        with trio.fail_after(60):
            used = after.group.cpu_usage_us
            while used == after.group.cpu_usage_us:
                (reading,) = await supervisor.stats()
                used = reading.group.cpu_usage_us
        await supervisor.remove("c", force=True)


@pytest.mark.parametrize("frozen", [True, False], ids=["paused", "unpaused"])
@pytest.mark.parametrize("ends_first", [True, False])
async def test_what_ends_while_it_is_paused_or_unpaused_has_ended(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, frozen: bool, ends_first: bool
) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        if not frozen:
            await supervisor.pause("c")
        freeze = supervisor.driver.freeze

        def end() -> None:
            supervisor.driver.kill("c")
            trio.from_thread.run(supervisor.wait, "c")

        def freeze_beside_its_end(container_id: str, *, frozen: bool) -> None:
            if ends_first:
                end()
            freeze(container_id, frozen=frozen)
            if not ends_first:
                end()

        monkeypatch.setattr(supervisor.driver, "freeze", freeze_beside_its_end)
        with pytest.raises(RuntimeFailure, match="the container ended before"):
            await (supervisor.pause if frozen else supervisor.unpause)("c")
        assert supervisor.containers["c"].status is Status.EXITED
        await supervisor.remove("c")


async def test_what_cannot_be_paused_goes_on(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        monkeypatch.setattr(cgroups, "_wait_for_event", lambda *_: False)
        with pytest.raises(RuntimeFailure, match="could not be paused"):
            await supervisor.pause("c")
        assert not supervisor.driver.is_frozen("c")
        assert supervisor.containers["c"].status is Status.RUNNING
        await supervisor.remove("c", force=True)


async def test_signal_kills_a_tree(lab: Lab) -> None:
    """SIGKILL takes the whole group, also where no PID namespace would."""
    async with lab.supervisor() as supervisor:
        spec = lab.spec("sh", "-c", "sleep 1000 & echo up; wait", namespaces=Namespaces(pid="host"))
        await supervisor.create("c", spec)
        await supervisor.start("c")
        await wait_for_output(supervisor, "c", "up")
        assert len(supervisor.driver.processes("c")) == 2
        await supervisor.kill("c")
        assert (await supervisor.wait("c")).signal == 9
        await supervisor.remove("c")
        assert supervisor.driver.processes("c") == []


async def test_limits_change_while_it_runs(lab: Lab) -> None:
    before = host_picture(lab)
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab)
        for resources in (
            Resources(memory_bytes=64 << 20, pids_max=30),
            Resources(memory_bytes=256 << 20, pids_max=10, cpu_quota_us=20_000),
            Resources(memory_bytes=32 << 20, cpu_shares=100, cpuset_cpus="0"),
            Resources(),
        ):
            await supervisor.update("c", resources)
            (reading,) = await supervisor.stats()
            assert reading.group.memory_limit_bytes == resources.memory_bytes
            assert reading.group.pids_limit == resources.pids_max
            assert supervisor.containers["c"].spec.resources == resources
        await supervisor.update("c", Resources(cpu_shares=512))
        weight = "cpu.weight" if not supervisor.host.hybrid else "*cpu*/cpu.shares"
        process = Process(args=("sh", "-c", f"cat /sys/fs/cgroup/{weight}"))
        async with await supervisor.exec("c", process) as session:
            assert await read_all(session.stdout) in ("512\n", f"{weight_of_shares(512)}\n")
        await supervisor.update("c", Resources(pids_max=1))
        # An exec joins the group that this update has made, and is one too many already.
        process = Process(args=("sh", "-c", "true & wait"))
        if supervisor.host.hybrid:
            async with await supervisor.exec("c", process) as session:
                assert "can't fork" in await read_all(session.stderr)
        else:  # it would be born in the group
            with pytest.raises(RuntimeFailure, match="as many processes as it may"):
                await supervisor.exec("c", process)
        await supervisor.remove("c", force=True)
    assert host_picture(lab) == before


async def test_a_container_that_began_with_fewer_groups_is_entered_and_changed(lab, monkeypatch):
    async with lab.supervisor() as supervisor:
        if not supervisor.host.hybrid:
            pytest.skip("this host has cgroup v2, and one group for all")

        async def shown() -> str:
            async with await supervisor.exec(
                "c", Process(args=("ls", "/sys/fs/cgroup"))
            ) as session:
                return await read_all(session.stdout)

        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("swarmlet.runtime.plan.USUAL", ())
            await running(supervisor, lab)
        await supervisor.update("c", Resources(memory_bytes=64 << 20))
        assert "cpuset" not in await shown()
        await supervisor.update("c", Resources(memory_bytes=64 << 20, cpuset_cpus="0"))
        assert "cpuset" in await shown()
        assert os.sched_getaffinity(supervisor.containers["c"].pid) == {0}
        await supervisor.remove("c", force=True)


async def test_statistics_of_all_in_one_call(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        for name in ("a", "b"):
            await running(supervisor, lab, name)
        await supervisor.create("c", lab.spec("true"))
        readings = {reading.id: reading for reading in await supervisor.stats()}
        assert set(readings) == {"a", "b"}
        for reading in readings.values():
            assert reading.group.memory_usage_bytes > 0
            assert reading.group.pids == 1
            assert reading.interfaces == ()
        assert [reading.id for reading in await supervisor.stats(["b", "zz"])] == ["b"]
        for name in ("a", "b", "c"):
            await supervisor.remove(name, force=True)


async def test_subscribers_see_each_container_change(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await running(supervisor, lab, "old")
        async with supervisor.subscribe() as changes:
            with trio.fail_after(60):
                container_id, state = await anext(changes)
                assert state is not None
                assert (container_id, state.status) == ("old", Status.RUNNING)
                await supervisor.create("new", lab.spec("true"))
                await supervisor.start("new")
                await supervisor.wait("new")
                container_id, state = await anext(changes)
                assert state is not None
                assert (container_id, state.status) == ("new", Status.EXITED)
                await supervisor.remove("new")
                await supervisor.remove("old", force=True)
                assert await anext(changes) == ("new", None)
                assert await anext(changes) == ("old", None)


async def test_many_containers_at_once_leave_nothing(lab: Lab) -> None:
    before = host_picture(lab)
    async with lab.supervisor() as supervisor:
        fds_before = own_descriptors()
        zygote_fds = len(os.listdir(f"/proc/{supervisor.table.zygote_pid}/fd"))

        async def one(name: str) -> None:
            await supervisor.create(name, lab.spec("sh", "-c", f"echo {name}"))
            await supervisor.start(name)
            assert (await supervisor.wait(name)).code == 0
            assert await output(supervisor, name) == f"{name}\n"
            await supervisor.remove(name)

        for _ in range(2):
            async with trio.open_nursery() as nursery:
                for number in range(15):
                    nursery.start_soon(one, f"c{number}")
        # Of the dead it is told without waiting for its answer.
        await eventually(
            lambda: len(os.listdir(f"/proc/{supervisor.table.zygote_pid}/fd")),
            until=lambda count: count == zygote_fds,
        )
        # One program of the device rules stays loaded.
        assert len(own_descriptors()) <= len(fds_before) + 1
    assert host_picture(lab) == before
