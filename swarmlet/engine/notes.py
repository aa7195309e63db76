"""Notes: small records that a daemon leaves for the next one, which can do without them.

They hold what neither the runtime nor the journal can tell about a container, and most containers
need none. Nothing is forced to the disk, and a note that is missing or damaged is not an error.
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
        with suppress(OSError):  # its directory is gone, or there is no room
            write_atomically(path, pack(record), sync=False)
            return
    with suppress(OSError):
        path.unlink()


def read_note[R](path: Path, cls: type[R]) -> R | None:
    with suppress(OSError, BadMessage):
        return unpack_untrusted(cls, path.read_bytes())
    return None


@dataclass(frozen=True, slots=True)
class Note[R]:
    """One kind of note about a container, in a file of this *name*. It goes with the container.

    One that *outlives_boot* lies beside the log. The others are in the run directory, where they
    cost the disk nothing. All methods block.
    """

    name: str
    kind: type[R]
    outlives_boot: bool

    def path(self, supervisor: Supervisor, container: str) -> Path:
        place = supervisor.table.place_of(container)
        return Path(place.state if self.outlives_boot else place.run, self.name)

    def leave(self, supervisor: Supervisor, container: str, record: R | None) -> None:
        leave_note(self.path(supervisor, container), record)

    def read(self, supervisor: Supervisor, container: str) -> R | None:
        return read_note(self.path(supervisor, container), self.kind)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """Why a container was ended, which its exit status does not tell."""

    fault: str = ""
    by_hand: bool = False
    with_host: bool = False


CAUSE = Note("cause", Cause, outlives_boot=True)
NO_CAUSE, WITH_HOST = Cause(), Cause(with_host=True)


async def leave_cause(supervisor: Supervisor, container: str, cause: Cause) -> None:
    await trio.to_thread.run_sync(CAUSE.leave, supervisor, container, cause)


def read_cause(supervisor: Supervisor, container: str) -> Cause | None:
    return CAUSE.read(supervisor, container)
