"""The Unix socket of the API, which stays the same from one daemon to the next.

Proxies and agents in containers have it mounted. A mount holds the file and not its name, so a new
socket would cut them off until they are restarted.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import trio

from swarmlet.api.calls.listening import clear_way, open_to_group, unix_listener
from swarmlet.files.trees import remove_all
from swarmlet.runtime.fdstore import DescriptorStore

#: Added to its name while no daemon serves it.
RESTING = ".resting"


@asynccontextmanager
async def lasting_listener(
    path: Path, deposit: DescriptorStore
) -> AsyncIterator[trio.SocketListener]:
    """Listen at *path*, with the last daemon's socket if that is still open. Raises OSError."""
    path = path.absolute()  # noqa: ASYNC240 (in memory)
    aside = path.with_name(path.name + RESTING)
    with ExitStack() as stack:
        if (kept := await deposit.take_listener()) is not None:
            stack.enter_context(kept)
        clear_way(path)
        if kept is not None and aside.is_socket():
            open_to_group(aside)  # which may be new
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(kept))
        else:
            remove_all(aside)  # also a folder, which `run -v` made where the socket was removed
            listener = unix_listener(path)
        stack.enter_context(listener.socket)
        try:
            await deposit.keep_listener(listener.socket.fileno, path, aside)
            yield listener
        finally:
            with suppress(OSError):  # somebody has removed it
                path.rename(aside)
