"""The zygote is killed before each call that it makes of the kernel: what was answered holds.

A few of the calls, chosen by the run's seed; SWARMLET_STEPS=0-999 takes every one of them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from swarmlet.runtime import client
from swarmlet.runtime.failures import ZygoteLost
from swarmlet.runtime.spec import Namespaces, Resources
from swarmlet.runtime.state import Status
from swarmlet.runtime.supervisor import Supervisor
from tests.lab import eventually
from tests.runtime.dying import BOOTSTRAP
from tests.runtime.lab import Lab, host_picture, own_descriptors, wait_for_output
from tests.runtime.test_adoption import groups_of, wait_for
from tests.seeds import some_of

pytestmark = pytest.mark.level4
FEW = 10
ECHO = "while read line; do echo $line; done"


async def scenario(supervisor: Supervisor, lab: Lab, users: str, done: dict[str, Any]) -> None:
    """A container comes, is entered and goes; *done* says how far it came."""
    spec = lab.spec(
        "sh",
        "-c",
        ECHO,
        stdin=True,
        resources=Resources(pids_max=20),
        namespaces=Namespaces(user=users),
    )
    await supervisor.create("c", spec)
    await supervisor.start("c")
    done["pid"] = supervisor.containers["c"].pid
    async with await supervisor.exec("c", lab.spec("sh", "-c", "exit 3").process) as session:
        status = await session.wait()
        assert status.lost or status.code == 3
    done["stopping"] = True
    await supervisor.stop("c", grace=0)
    done["stopped"] = True
    await supervisor.remove("c")
    done["removed"] = True


async def answers_hold(supervisor: Supervisor, done: dict[str, Any]) -> None:
    state = supervisor.containers.get("c")
    if "removed" in done:
        assert state is None
    if "pid" in done and "stopping" not in done:
        assert state is not None
        assert (state.status, state.pid) == (Status.RUNNING, done["pid"])
        async with await supervisor.attach("c") as session:
            assert session.stdin is not None
            await session.stdin.send_all(b"still here\n")
            await wait_for_output(supervisor, "c", "still here")


def picture(lab: Lab) -> dict[str, list[str]]:
    # The groups' common parent comes and goes.
    return host_picture(lab) | {"cgroups": groups_of(lab, "c"), "open": own_descriptors()}


@pytest.mark.parametrize("users", ["host", "private"])
async def test_what_was_answered_holds(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, users: str
) -> None:
    monkeypatch.setattr(client, "_BOOTSTRAP", BOOTSTRAP)
    armed = lab.run_dir / "armed"
    async with lab.supervisor() as supervisor:
        await scenario(supervisor, lab, users, {})
        armed.write_text("-1")
        await scenario(supervisor, lab, users, {})
        armed.unlink()
        count = (lab.run_dir / "calls").stat().st_size
        assert count > 50, "it asks more than that"
        before = picture(lab)
        for call in some_of(count, FEW):
            print(f"killed before call {call} of {count}")
            zygote, done = supervisor.table.zygote_pid, dict[str, Any]()
            armed.write_text(str(call))
            with suppress(ZygoteLost):
                await scenario(supervisor, lab, users, done)
            # The zygote may still be at the last request: who removes the file decides.
            with suppress(FileNotFoundError):
                armed.unlink()
                continue  # it got by with fewer calls this time
            await wait_for(lambda old=zygote: supervisor.table.zygote_pid != old)
            lab.zygotes.add(supervisor.table.zygote_pid)
            await answers_hold(supervisor, done)
            await supervisor.remove("c", force=True)
            # The daemon may still be looking for what the lost zygote left: it opens files for it.
            await eventually(lambda: picture(lab), until=lambda found: found == before)
