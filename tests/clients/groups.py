"""Running groups of checks: what went wrong in each is printed, and the next one begins."""

from __future__ import annotations

import sys
import time
import traceback
from collections.abc import Callable, Iterable
from typing import Any

#: Seconds after which a busy machine does not answer any more.
TIMEOUT = 120


def eventually(look: Callable[[], Any], until: Callable[[Any], object] = bool) -> Any:
    """Look until what is seen is right, and return that."""
    last: Any = None
    end = time.monotonic() + TIMEOUT
    while time.monotonic() < end:
        try:
            last = look()
            if until(last):
                return last
        except (OSError, LookupError) as exc:  # it is not up yet
            last = exc
        time.sleep(0.2)
    raise AssertionError(last)


def remove_containers(client: Any) -> None:
    """All that *client*, a docker-py, can see; one may go by itself meanwhile."""
    for box in client.api.containers(all=True):
        try:
            client.api.remove_container(box["Id"], force=True)
        except Exception as exc:
            if getattr(exc, "status_code", 0) not in (404, 409):
                raise


def run_groups(groups: Iterable[Callable[[], None]], clean: Callable[[], None]) -> None:
    """*clean* removes what a group that failed left behind."""
    failed = False
    for group in groups:
        began = time.monotonic()
        try:
            group()
        except Exception:
            failed = True
            print(f"-- {group.__name__}\n{traceback.format_exc()}")
            clean()
        print(f"{group.__name__}: {time.monotonic() - began:.1f} s", file=sys.stderr)
    sys.exit(failed)
