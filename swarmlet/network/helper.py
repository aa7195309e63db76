"""Runs a module as a short helper process, because what it imports is too big for the daemon."""

from __future__ import annotations

import os
from pathlib import Path

from swarmlet.util.modules import ModuleFailed, run_module

#: Seconds that one may take.
TIMEOUT = 60.0


class HelperFailed(Exception):
    """With the last line that the process wrote to its standard error."""


async def run_helper(module: str, *arguments: str, stdin: bytes = b"") -> str:
    """Return what `python -m module` prints. Raises HelperFailed."""
    env = {"PATH": f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/bin:/sbin:/bin"}
    env["PYTHONPATH"] = str(Path(__file__).parents[2])
    try:
        done = await run_module(module, *arguments, stdin=stdin, seconds=TIMEOUT, env=env)
    except ModuleFailed as exc:
        raise HelperFailed(str(exc)) from exc
    if done.code:
        raise HelperFailed(done.last_error or "no reason given")
    return done.stdout.decode(errors="replace")
