"""Waits until the daemon can listen: DHCP may be late, the cable out, or the port taken."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable

import trio

logger = logging.getLogger(__name__)

#: Seconds between two tries.
LISTEN_RETRY = 1.0


async def retry_listening[T](
    setting: str, listen: Callable[[], Awaitable[T]], *, quiet_seconds: float = 0.0
) -> T:
    """Call *listen* until it raises no OSError. Warn once, after *quiet_seconds*."""
    warns_at = trio.current_time() + quiet_seconds
    while True:
        try:
            return await listen()
        except OSError as exc:
            if trio.current_time() >= warns_at:
                logger.warning("%s is tried again every second reason=%s", setting, exc)
                warns_at = math.inf
        await trio.sleep(LISTEN_RETRY)
