"""Runs a module as a short helper process, because what it imports is too big for the daemon."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import trio

#: Seconds that one may take.
TIMEOUT = 60.0


class HelperFailed(Exception):
    """With the last line that the process wrote to its standard error."""


async def run_helper(module: str, *arguments: str, stdin: bytes = b"") -> str:
    """Return what `python -m module` prints. Raises HelperFailed."""
    with trio.move_on_after(TIMEOUT):
        try:
            done = await trio.run_process(
                [sys.executable, "-m", module, *arguments],
                stdin=stdin,
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                cwd=Path(__file__).parents[2],
                env={"PATH": f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/bin:/sbin:/bin"},
            )
        except OSError as exc:
            raise HelperFailed(f"Python cannot be started: {exc.strerror}") from exc
        if not done.returncode:
            return done.stdout.decode(errors="replace")
        lines = done.stderr.decode(errors="replace").strip().splitlines()
        raise HelperFailed(lines[-1] if lines else "no reason given")
    raise HelperFailed(f"it took longer than {TIMEOUT:g} s")
