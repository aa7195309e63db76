"""Small records that a daemon leaves for the next one, such as why it ended a container.

Sync. Nothing is forced to the disk, and a note that is missing or damaged is not an error.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.files.durable import write_atomically
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass


def leave_note(path: Path, record: object | None) -> None:
    """With None, or if it cannot be written, no older note stays there."""
    if record is not None:
        with suppress(OSError):  # its folder is gone, or there is no room
            write_atomically(path, pack(record), sync=False)
            return
    with suppress(OSError):
        path.unlink()


def read_note[R](path: Path, cls: type[R]) -> R | None:
    with suppress(OSError, BadMessage):
        return unpack_untrusted(cls, path.read_bytes())
    return None


# Why a container was ended, which its exit status does not tell. Kept for the next daemon.


#: Beside the log of a container that did not end by itself, and kept as long.
CAUSE_NOTE = "cause"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """The fields are those of lifecycle.Exit."""

    fault: str = ""
    by_hand: bool = False
    with_host: bool = False


NO_CAUSE, WITH_HOST = Cause(), Cause(with_host=True)


async def leave_cause(supervisor: Supervisor, container: str, cause: Cause) -> None:
    await trio.to_thread.run_sync(leave_note, _note(supervisor, container), cause)


def read_cause(supervisor: Supervisor, container: str) -> Cause | None:
    return read_note(_note(supervisor, container), Cause)


def _note(supervisor: Supervisor, container: str) -> Path:
    return Path(supervisor.table.place_of(container).state, CAUSE_NOTE)
