"""Commands that a container's owner wants run in it: once it has started, and before it stops."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from dataclasses import replace

import trio

from swarmlet.agent.building import merge_env
from swarmlet.agent.health import reason_of, run_inside
from swarmlet.model import Hook
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.supervisor import Supervisor

#: Seconds for all that is run after a start.
START_SECONDS = 300.0
#: A container is given so long in any case to heed its stop signal.
STOP_SECONDS_MIN = 1.0


async def run_hooks(
    supervisor: Supervisor, container: str, hooks: Iterable[Hook], seconds: float
) -> str:
    """Run them one after the other; return why one failed, after which no other is run."""
    deadline = trio.current_time() + seconds
    for hook in hooks:
        state = supervisor.state_of(container)
        if state is None or not state.status.running:
            return "the container does not run"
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
        left = max(0.0, deadline - trio.current_time())
        code, output = await run_inside(supervisor, container, process, left)
        if code == -1:
            output = f"no answer within {left:g} s"
        if code:
            return f"{' '.join(hook.command)[:100]!r} failed: {reason_of(code, output)[-200:]}"
    return ""


async def stop_politely(
    supervisor: Supervisor, container: str, hooks: Iterable[Hook], grace: float
) -> None:
    """Run what is to be run before the stop signal, within the *grace* of both."""
    began = trio.current_time()
    if hooks:
        await run_hooks(supervisor, container, hooks, grace)
    left = grace - (trio.current_time() - began)
    await supervisor.stop(container, grace=max(left, min(grace, STOP_SECONDS_MIN)))
