"""What the kernel or the disk refuses is named, and leaves the container as it was."""

from __future__ import annotations

import errno
import os

import pytest

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.specparts import IoLimit, LogConfig, LogServer, Process, Resources
from swarmlet.runtime.state import Status
from tests.images.registries import make_certificate
from tests.runtime.lab import Lab, kill_zygote, wait_for_output

pytestmark = pytest.mark.level4


async def test_an_update_is_made_whole_or_not_at_all(lab: Lab) -> None:
    old = Resources(memory_bytes=64 << 20, pids_max=9)
    io = (IoLimit(device="4000:77", read_bytes_per_second=1 << 20),)
    cpus = os.sched_getaffinity(0)
    new = Resources(memory_bytes=32 << 20, cpuset_cpus=str(min(cpus)), io=io)
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "1000", resources=old), start=True)
        with pytest.raises(RuntimeFailure, match="set limit"):
            await supervisor.update("c", new)
        (reading,) = await supervisor.stats()
        assert (reading.group.memory_limit_bytes, reading.group.pids_limit) == (64 << 20, 9)
        assert os.sched_getaffinity(supervisor.containers["c"].pid) >= cpus
        assert supervisor.containers["c"].spec.resources == old
        # A container that fills the disk can still be reined in.
        (lab.state_dir / "containers/c/state.json.new").symlink_to("/dev/full")
        await supervisor.update("c", Resources(pids_max=5))
        (reading,) = await supervisor.stats()
        assert reading.group.pids_limit == 5


async def test_an_earlier_kill_for_memory_is_not_why_an_exec_fails(lab: Lab) -> None:
    script = "dd if=/dev/zero of=/dev/null bs=64M count=1; echo over; sleep 1000"
    limit = Resources(memory_bytes=16 << 20, memory_swap_bytes=16 << 20)
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sh", "-c", script, resources=limit), start=True)
        await wait_for_output(supervisor, "c", "over")
        assert supervisor.driver.oom_kills("c")
        with pytest.raises(RuntimeFailure, match='command "nope" not found') as raised:
            await supervisor.enter("c", Process(args=("nope",)))
        assert raised.value.errno == errno.ENOENT


async def test_a_certificate_for_the_log_that_is_gone(lab: Lab) -> None:
    """It ends no container that runs, and one that cannot start leaves nothing open."""
    ca = make_certificate(lab.base).certificate
    server = LogServer(address=str(lab.base / "syslog"), tls={"name": "localhost", "ca": str(ca)})
    script = "trap 'echo still' USR1; echo up; while :; do sleep 1000 & wait; done"
    spec = lab.spec("sh", "-c", script, log=LogConfig(server=server))
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", spec, start=True)
        await wait_for_output(supervisor, "c", "up")
        ca.unlink()
        with pytest.raises(RuntimeFailure, match="the log driver cannot read"):
            await supervisor.create("d", spec)
        descriptors = f"/proc/{supervisor.table.zygote_pid}/fd"
        held = [os.readlink(f"{descriptors}/{fd}") for fd in os.listdir(descriptors)]
        assert not [path for path in held if "/containers/d/" in path]
    kill_zygote(supervisor.table.zygote_pid)
    async with lab.supervisor() as supervisor:
        assert supervisor.containers["c"].status is Status.RUNNING
        await supervisor.kill("c", "SIGUSR1")
        await wait_for_output(supervisor, "c", "still")
    assert "cannot read its ca file" in (lab.run_dir / "zygote.log").read_text()
