"""Hands a message to a process of its own (addons/alerts), so the daemon never loads Apprise."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from swarmlet.model.alerts import SEND_SECONDS
from swarmlet.util.modules import ModuleFailed, run_module
from swarmlet.util.texts import shortened

ERROR_CHARACTERS_MAX = 300


async def deliver(url: str, message: Mapping[str, Any] | None) -> str:
    """Return why *message* was not delivered, or "". Without one, only check the URL."""
    order = json.dumps({"URL": url, "Message": message}).encode()
    try:  # its standard error is not shown: a traceback could quote the URL
        done = await run_module("swarmlet.addons.alerts", stdin=order, seconds=SEND_SECONDS)
    except ModuleFailed as exc:
        return f"the receiver was not reached: {exc}"
    if not done.code:
        return ""
    error = " ".join(done.stdout.decode(errors="replace").split())
    return shortened(error or f"the sender has ended with code {done.code}", ERROR_CHARACTERS_MAX)
