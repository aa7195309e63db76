"""The build's own process: does what worker.py asks for, each call in a thread.

Sync; without Trio, so that it is there soon. Work on files holds Python's lock, and the daemon has
containers and a cluster to look after meanwhile. It ends with a build that fails, when no next
one comes soon, and with the daemon.
"""

from __future__ import annotations

import os
import pickle
import struct
import threading
import traceback
from contextlib import suppress
from typing import IO, Any

from swarmlet import VERSION
from swarmlet.build import fileops
from swarmlet.build.errors import BuildError
from swarmlet.engine.errors import LocalError
from swarmlet.files.durable import is_disk_full
from swarmlet.images.errors import ImageError, NoSpace

#: The length of what follows; then the number of the call, and what is pickled of it.
HEAD = struct.Struct("!I")
SERIAL = struct.Struct("!I")


def main(version: str) -> None:
    """*version* is the daemon's: what came with an upgrade may not understand it."""
    # What steps and libraries print must not get between the answers.
    source, target = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    writing = threading.Lock()
    while head := source.read(HEAD.size):
        data = source.read(HEAD.unpack(head)[0])
        if version != VERSION:
            text = "swarmlet was upgraded: restart its daemon, and build again"
            _send(target, writing, SERIAL.unpack_from(data)[0], None, BuildError(text))
            continue
        arguments = (target, writing, *SERIAL.unpack_from(data), data[SERIAL.size :])
        threading.Thread(target=_answer, args=arguments).start()
    os._exit(0)  # without waiting for threads that still run


def _answer(target: IO[bytes], writing: threading.Lock, serial: int, data: bytes) -> None:
    result: Any = None
    failure: Exception | None = None
    try:
        name, arguments = pickle.loads(data)
        result = getattr(fileops, name)(*arguments)
    except (BuildError, ImageError) as error:
        failure = error
    except LocalError as error:  # such as files that a layer cannot hold
        failure = BuildError(str(error))
    except OSError as error:
        where = f"{error.filename}: " if isinstance(error.filename, str) else ""
        failure = BuildError(f"{where}{error.strerror or error}")
        if is_disk_full(error):
            failure = NoSpace("the disk is full; free space, for example by `image prune`")
    except BaseException:
        failure = RuntimeError(traceback.format_exc())
    _send(target, writing, serial, result, failure)


def _send(
    target: IO[bytes], writing: threading.Lock, serial: int, result: Any, failure: Exception | None
) -> None:
    data = pickle.dumps((serial, result, failure))
    with writing, suppress(BrokenPipeError):  # the daemon has ended, and this process will
        target.write(HEAD.pack(len(data)) + data)
        target.flush()
