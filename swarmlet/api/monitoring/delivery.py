"""Hands a message to a process of its own (addons/alerts), so the daemon never loads Apprise."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

import trio

from swarmlet.model.alerts import SEND_SECONDS
from swarmlet.util.texts import shortened

ERROR_CHARACTERS_MAX = 300


async def deliver(url: str, message: Mapping[str, Any] | None) -> str:
    """Return why *message* was not delivered, or "". Without one, only check the URL."""
    try:
        with trio.fail_after(SEND_SECONDS):
            done = await trio.run_process(
                [sys.executable, "-Pm", "swarmlet.addons.alerts"],
                stdin=json.dumps({"URL": url, "Message": message}).encode(),
                capture_stdout=True,
                stderr=subprocess.DEVNULL,  # a traceback could quote the URL
                check=False,
                start_new_session=True,
            )
    except trio.TooSlowError:
        return f"the receiver has not answered within {SEND_SECONDS} seconds"
    except OSError as exc:
        return f"the sender cannot be started: {exc}"
    if not done.returncode:
        return ""
    error = " ".join(done.stdout.decode(errors="replace").split())
    return shortened(
        error or f"the sender has ended with code {done.returncode}", ERROR_CHARACTERS_MAX
    )
