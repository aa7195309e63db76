"""Processes chunks of data in a background thread, while their producer goes on.

Sync. For what lets go of the interpreter's lock: sums, compression, files.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable

#: Pieces that wait for the thread at most. With few of them the two wait for each other on a busy
#: machine.
WAITING_MAX = 16


class BackgroundWorker:
    """Does *work* with each piece that it is given, in order. Use it in a `with`, whose end waits
    for the last one. What *work* raises comes out there, or of the next put()."""

    def __init__(self, work: Callable[[bytes], None]) -> None:
        self._work = work
        self._pieces: queue.Queue[bytes | None] = queue.Queue(WAITING_MAX)
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def put(self, piece: bytes) -> None:
        if self._failure is not None:
            raise self._failure
        self._pieces.put(piece)

    def _run(self) -> None:
        while (piece := self._pieces.get()) is not None:
            if self._failure is None:  # else what still comes is only taken, so that put() ends
                try:
                    self._work(piece)
                except BaseException as exc:
                    self._failure = exc

    def __enter__(self) -> BackgroundWorker:
        self._thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._pieces.put(None)
        self._thread.join()
        if kind is None and self._failure is not None:
            raise self._failure
