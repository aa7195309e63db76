"""Each function that the zygote calls for a container fails once: the others notice nothing.

A few of them, chosen by the run's seed; SWARMLET_STEPS=0-999 takes every one.
"""

from __future__ import annotations

import pytest
import trio

from swarmlet.runtime import client
from swarmlet.runtime.failures import RuntimeFailure, ZygoteLost
from swarmlet.runtime.state import Status
from swarmlet.runtime.supervisor import Supervisor
from tests.faults import KINDS
from tests.lab import eventually
from tests.runtime.failing import BOOTSTRAP
from tests.runtime.lab import Lab, wait_for_output
from tests.runtime.test_dying_zygote import ECHO, picture
from tests.seeds import some_of

pytestmark = pytest.mark.level4
FEW = 12
#: Seconds for a life that takes a tenth of one.
TIMEOUT = 60.0
#: They are the boundary.
BOUNDARY = (
    "swarmlet.runtime.logs.pump:Poller.contain",
    "swarmlet.runtime.logs.pump:Poller.report",
    "swarmlet.runtime.zygote:Zygote._end_surely",
)
#: Where these fail, the daemon is hung up on, and connects again.
CONVERSATION = ("swarmlet.runtime.server:", "swarmlet.runtime.children:Reply.")


async def life(supervisor: Supervisor, lab: Lab) -> None:
    """A container runs, says something, is entered and ends."""
    with trio.fail_after(TIMEOUT):
        await supervisor.create("c", lab.spec("sh", "-c", f"echo hello; {ECHO}", stdin=True))
        await supervisor.start("c")
        async with await supervisor.exec("c", lab.spec("true").process) as session:
            await session.wait()
        await supervisor.stop("c", grace=0)
        await supervisor.remove("c")


async def says_back(supervisor: Supervisor, text: str) -> None:
    async with await supervisor.attach("neighbour") as session:
        assert session.stdin is not None
        line = f"{text}\n"  # with its end: "after 1" is also in an earlier "after 12"
        await session.stdin.send_all(line.encode())
        await wait_for_output(supervisor, "neighbour", line)


async def test_a_fault_is_one_containers(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "_BOOTSTRAP", BOOTSTRAP)
    armed = lab.run_dir / "armed"
    async with lab.supervisor() as supervisor:
        await supervisor.create("neighbour", lab.spec("sh", "-c", ECHO, stdin=True))
        await supervisor.start("neighbour")
        zygote, pid = supervisor.table.zygote_pid, supervisor.containers["neighbour"].pid
        await life(supervisor, lab)
        armed.write_text("-")
        await life(supervisor, lab)
        armed.unlink()
        steps = [s for s in (lab.run_dir / "called").read_text().split() if s not in BOUNDARY]
        assert len(steps) > 50, steps
        before = picture(lab)
        for number in some_of(len(steps), FEW):
            kind = list(KINDS)[number % len(KINDS)]
            print(f"step {number} of {len(steps)}: {steps[number]} raises {kind}", flush=True)
            armed.write_text(f"{steps[number]} {kind}")
            lost = False
            try:
                await life(supervisor, lab)
            except RuntimeFailure as failure:
                lost = isinstance(failure, ZygoteLost)
            assert not lost or steps[number].startswith(CONVERSATION)
            armed.unlink(missing_ok=True)
            with trio.fail_after(TIMEOUT):
                await supervisor.remove("c", force=True)
            await says_back(supervisor, f"after {number}")
            found = supervisor.containers["neighbour"]
            assert (found.status, found.pid) == (Status.RUNNING, pid)
            assert supervisor.table.zygote_pid == zygote
            await eventually(lambda: picture(lab), until=lambda found: found == before)
