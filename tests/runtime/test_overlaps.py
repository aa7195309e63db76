"""Calls that meet another call on the same container, or a pause."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.spec import Process
from tests.runtime.lab import Lab, host_picture

pytestmark = pytest.mark.level4


async def test_no_exec_is_born_frozen(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would keep all that the zygote has open: its socket, and other containers' streams."""
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "1000"), start=True)
        request, freeze = supervisor.table.request, supervisor.driver.freeze

        async def request_late(operation: str, *args: Any, **fields: Any) -> Any:
            nursery.start_soon(supervisor.pause, "c")
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert not supervisor.driver.is_frozen("c")
            return await request(operation, *args, **fields)

        with monkeypatch.context() as patch:
            patch.setattr(supervisor.table, "request", request_late)
            async with trio.open_nursery() as nursery:
                await (await supervisor.enter("c", Process(args=("true",)))).aclose()
        await supervisor.unpause("c")

        async def enter() -> None:
            with trio.fail_after(30), pytest.raises(RuntimeFailure, match="is paused"):
                await supervisor.enter("c", Process(args=("true",)))

        def freeze_slowly(container_id: str, *, frozen: bool) -> None:
            freeze(container_id, frozen=frozen)
            trio.from_thread.run_sync(nursery.start_soon, enter)
            trio.from_thread.run(trio.testing.wait_all_tasks_blocked)

        monkeypatch.setattr(supervisor.driver, "freeze", freeze_slowly)
        async with trio.open_nursery() as nursery:
            await supervisor.pause("c")


async def test_a_log_is_not_kept_of_what_was_just_removed(lab: Lab) -> None:
    """A user removes a task's container while its agent puts it away."""
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("true"), start=True)
        await supervisor.wait("c")

        async def keep_log() -> None:
            with pytest.raises(RuntimeFailure, match="is removing"):
                await supervisor.keep_log("c")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_log)
            await supervisor.remove("c")
        assert host_picture(lab)["containers"] == []
