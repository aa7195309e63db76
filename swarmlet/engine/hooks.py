"""Commands that a container's owner wants run in it: once it has started, and before it stops."""

from __future__ import annotations

import logging
import posixpath
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from swarmlet.engine.health.checker import OwnWords, is_ending, log_output, reason_of, run_inside
from swarmlet.engine.health.config import address_of
from swarmlet.engine.runrecords import RunRecords
from swarmlet.engine.spec import merge_env
from swarmlet.model import Hook
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure
from swarmlet.runtime.linux import program_name
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.numerals import is_number
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import wait_any
lazy from swarmlet.engine.health.urls import call_url

logger = logging.getLogger(__name__)

#: Seconds for all that is run after a start.
START_SECONDS = 300.0
#: A container is given so long in any case to heed its stop signal.
STOP_SECONDS_MIN = 1.0
#: The stop signal is recorded if a container outlasts it by so many seconds. Most do not.
NOTE_AFTER = 0.25


async def run_hooks(
    supervisor: Supervisor,
    container: str,
    hooks: Iterable[Hook],
    seconds: float,
    *,
    is_start: bool = False,
) -> str:
    """Run them one after the other; return why one failed, after which no other is run."""
    deadline = trio.current_time() + seconds
    for hook in hooks:
        state = supervisor.state_of(container)
        if state is None or not state.status.running:
            return "the container does not run"
        left = max(0.0, deadline - trio.current_time())
        code, output = await _run(supervisor, state, hook, left, is_start)
        if code:
            log_output(container, output)
            reason = f"no answer within {left:g} s" if code == -1 else reason_of(code, output)
            return f"{program_name(hook.command[0])[:100]!r} failed: {reason[-200:]}"
    return ""


def _is_url(hook: Hook) -> bool:
    return bool(hook.command) and hook.command[0].startswith(("http://", "https://"))


async def _run(
    supervisor: Supervisor, state: ContainerState, hook: Hook, seconds: float, is_start: bool
) -> tuple[int, str]:
    """Return a code and the output, as run_inside() does."""
    match hook.command:
        case ("sleep", text) if is_number(text):  # Kubernetes needs no such program for it
            with trio.move_on_after(min(int(text), seconds)), suppress(NoSuchContainer):
                await supervisor.wait(state.id)
            return 0, ""
    try:
        asked = address_of(("CMD-SHELL", *hook.command)) if _is_url(hook) else None
    except UnusableTemplate as refused:
        return 1, OwnWords(refused)
    if asked is not None:
        with trio.move_on_after(seconds):
            code, said = await call_url(state.pid, asked, waits=is_start)
            return code, OwnWords(said)
        return -1, ""
    own = state.spec.process
    process = replace(
        own,
        args=hook.command,
        env=merge_env((*own.env, *hook.env)),
        cwd=posixpath.normpath(hook.directory or own.cwd),
        user=runtime.User.parse(hook.user) if hook.user else own.user,
        terminal=False,
        stdin=False,
    )
    return await run_inside(supervisor, state.id, process, seconds)


async def run_after_start(supervisor: Supervisor, container: str, hooks: Iterable[Hook]) -> str:
    """Return what has failed; "" also if the container has ended, as a short job does."""
    reason = await run_hooks(supervisor, container, hooks, START_SECONDS, is_start=True)
    if not reason or await is_ending(supervisor, container):
        return ""
    return f"after its start {reason}"


async def stop_gracefully(
    supervisor: Supervisor, records: RunRecords, container: str, hooks: Iterable[Hook], grace: float
) -> None:
    """Run what is to be run before the stop signal, within the *grace* of both.

    One that has its signal from an earlier daemon is left alone for the rest of its grace: many
    programs take a second signal as the order to drop their work.
    """
    state = supervisor.state_of(container)
    if state is not None and (grace_ends := records.of(container).grace_ends) is not None:
        with trio.move_on_after(max(0.0, grace_ends - state.seconds_up)):
            await supervisor.wait(container)
        await supervisor.stop(container, grace=0)
        return
    if hooks and state is not None and state.status is Status.PAUSED:
        with suppress(RuntimeFailure):  # then the hook fails, and says why
            await supervisor.unpause(container)
    began = trio.current_time()
    if reason := await run_hooks(supervisor, container, hooks, grace):
        logger.warning("hook before a stop failed id=%s reason=%r", container, reason)
    left = max(grace - (trio.current_time() - began), min(grace, STOP_SECONDS_MIN))

    async def note_signal() -> None:
        await trio.sleep(NOTE_AFTER)
        if state is not None:
            records.note(container, grace_ends=state.seconds_up + left - NOTE_AFTER)
        await trio.sleep_forever()

    await wait_any([partial(supervisor.stop, container, grace=left), note_signal])
