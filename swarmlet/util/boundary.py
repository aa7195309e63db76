"""A boundary round every object: what goes wrong with one is its own failure, and no other's.

The problem. A daemon handles the services, tasks, containers and networks of many people. One of
them may meet a fault in swarmlet, or in a library below it. An exception can be caught, and becomes
that object's failed state. A crash of the process cannot: the next daemon would try the same object
again at once, and end again.

How it is used
    try:
        with boundary.handling("task/ID"):           marked as in hand, in a file
            ...parse it, plan it, call libraries...
    except Exception as exc:
        status = boundary.explain("task/ID", exc)    words for `ps`; the traceback once in the log
and before that
    if why := boundary.why_held("task/ID"):          it was in hand when the last daemon ended
        status = why                                 say so, and try again later
and for a loop that runs beside the others
    nursery.start_soon(boundary.keep_up, loop)       it begins again after a fault

What lifts a hold: its time (a minute, longer after each further end), another key (put an object's
version into its key where a change is to lift it), release(), and a reboot of the host, for the
files are in the run directory.

Which objects are held: if an exception ended the daemon, the one that raised it. After a fatal
signal (a crash in a library, a loop that the watchdog ended) all that were in hand, and their holds
end one after the other, so that the next end has one suspect. SIGKILL comes from outside, mostly:
what was in hand is held only if it was in hand the last time too.

Nothing here raises because the run directory is full or read-only: then nothing is marked.
"""

from __future__ import annotations

import faulthandler
import json
import logging
import mmap
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import IO, Final

import trio

from swarmlet.files.durable import write_atomically
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Objects that can be marked at a time; what is beyond is handled without a mark.
SLOTS: Final = 32
SLOT_BYTES: Final = 512
#: Seconds of the first hold, how much longer each further one is, and the longest.
HOLD_FIRST: Final = 60.0
HOLD_FACTOR: Final = 4.0
HOLD_MAX: Final = 3600.0
#: Seconds between the ends of holds that began together.
HOLDS_APART: Final = 15.0
#: Seconds after which an end of the daemon does not count any more.
FORGOTTEN_AFTER: Final = 2 * HOLD_MAX
#: Seconds after which a loop that has failed begins again.
LOOP_PAUSE: Final = 5.0
#: Reasons that are remembered so that a traceback is logged once.
TOLD_MAX: Final = 1000
REASON_CHARACTERS_MAX: Final = 300
#: The attribute of an exception that names the object in hand when it was raised.
_IN_HAND: Final = "in_hand"


@dataclass(frozen=True, slots=True)
class _End:
    """An end of the daemon with one object in hand."""

    at: float  # on the clock of this boot, as are all times here
    times: int  # in a row
    until: float  # held so long; 0: it is only a suspect
    reason: str


class Handling:
    """One object in hand: its mark is in the file while the block runs."""

    __slots__ = ("_at", "_free", "_key", "_slots")

    def __init__(self, key: str, slots: mmap.mmap | None, free: list[int]) -> None:
        self._key, self._slots, self._free = key, slots, free
        self._at = -1

    def __enter__(self) -> None:
        if self._slots is not None and self._free:
            at = self._at = self._free.pop()
            body = self._key.encode(errors="replace")[: SLOT_BYTES - 1] + b"\0"
            self._slots[at : at + len(body)] = body

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> None:
        if failure is not None and not hasattr(failure, _IN_HAND):
            with suppress(AttributeError):
                setattr(failure, _IN_HAND, self._key)
        if self._slots is not None and self._at >= 0:
            self._slots[self._at] = 0
            self._free.append(self._at)


class Boundary:
    """One for a daemon. *folder* is the run directory."""

    def __init__(self, folder: Path, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._marks = folder / "in-hand"
        self._ends_file = folder / "ends.json"
        self._fatal = folder / "fatal-signal"
        self._fatal_file: IO[str] | None = None
        self._ends = self._read_ends()
        self._learn()
        self._free = list(range(0, SLOTS * SLOT_BYTES, SLOT_BYTES))  # where a mark may begin
        self._told: dict[tuple[str, str], None] = {}
        self._slots = self._open_slots()

    def watch_signals(self) -> None:
        """Have a fatal signal leave the traceback of the process in the run directory."""
        try:
            self._fatal_file = open(self._fatal, "w", opener=_private)  # noqa: SIM115 (as long as the process)
        except OSError as exc:
            logger.warning("a crash will leave no traceback reason=%s", exc)
            return
        faulthandler.enable(self._fatal_file)

    # Before and while an object is handled.

    def why_held(self, key: str) -> str:
        """Why the object waits, in words for its user; "" if it does not."""
        end = self._ends.get(key)
        if end is None or end.until <= self._clock():
            return ""
        return f"held back for a while: the daemon ended while it worked on this ({end.reason})"

    def release(self, key: str) -> None:
        """Lift the hold on the object, at a user's request."""
        if self._ends.pop(key, None) is not None:
            self._store_ends()

    def handling(self, key: str) -> Handling:
        """Mark the object as in hand while the block runs, across awaits too. Contains nothing."""
        return Handling(key, self._slots, self._free)

    def explain(self, key: str, failure: BaseException) -> str:
        """Return why the object failed, in words for its user; log the traceback once."""
        words = _words(failure)
        if (key, words) not in self._told:
            while len(self._told) >= TOLD_MAX:
                del self._told[next(iter(self._told))]
            self._told[key, words] = None
            logger.error("%s failed reason=%s", key, words, exc_info=failure)
        return f"swarmlet failed on this: {words}; the daemon's log has the details"

    @contextmanager
    def contained(self, key: str) -> Iterator[None]:
        """What the block raises ends only the block, and is explained in the log."""
        try:
            yield
        except* Exception as failures:
            self.explain(key, failures)

    async def keep_up(self, loop: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Run *loop* until it returns; after a fault, again from its start.

        So it must begin with a look at how things are: what it was told meanwhile is lost.
        """
        while True:
            with self.contained(f"side loop {getattr(loop, '__qualname__', 'without a name')}"):
                await loop(*arguments)
                return
            await trio.sleep(LOOP_PAUSE)

    def blame(self, failure: BaseException) -> None:
        """The daemon ends with *failure*: leave a mark of the object that raised it, if one did."""
        for one in _failures_in(failure):
            key = getattr(one, _IN_HAND, None)
            if key is not None and self._free:
                Handling(f"{key}\n{_words(one)}", self._slots, self._free).__enter__()

    # The files.

    def _open_slots(self) -> mmap.mmap | None:
        """Map the file of marks: the loops pass by every object, and a write() takes ten times as
        long. All of it is written first, for a page that the file system lacks would be a SIGBUS.
        """
        try:
            with open(self._marks, "w+b", buffering=0, opener=_private) as file:
                if file.write(bytes(SLOTS * SLOT_BYTES)) < SLOTS * SLOT_BYTES:
                    return None
                return mmap.mmap(file.fileno(), SLOTS * SLOT_BYTES)
        except OSError, ValueError:
            return None

    def _learn(self) -> None:
        """Judge what the last daemon had in hand when it ended."""
        with suppress(OSError):
            self._judge(self._marks.read_bytes(), self._fatal_signal())

    def _judge(self, marks: bytes, signal: str) -> None:
        slots = [marks[at : at + SLOT_BYTES] for at in range(0, len(marks), SLOT_BYTES)]
        texts = [slot.partition(b"\0")[0].decode(errors="replace") for slot in slots]
        in_hand = dict(text.partition("\n")[::2] for text in texts if text)
        raised = {key: reason for key, reason in in_hand.items() if reason}
        now = self._clock()
        for position, (key, reason) in enumerate((raised or in_hand).items()):
            before = self._ends.get(key)
            times = before.times + 1 if before else 1
            certain = bool(reason or signal)
            hold = min(HOLD_FIRST * HOLD_FACTOR ** min(times - 1, 10), HOLD_MAX)
            until = now + hold + position * HOLDS_APART if certain or times > 1 else 0.0
            reason = reason or signal or "it was killed"
            self._ends[key] = _End(now, times, until, reason)
            if until:
                logger.error("%s is held back: the last daemon ended with it in hand", key)
        if in_hand:
            self._store_ends()

    def _fatal_signal(self) -> str:
        """What faulthandler says first of the signal that ended the last daemon, or ""."""
        try:
            trace = self._fatal.read_text(errors="replace")
        except OSError:
            return ""
        if trace:
            logger.error("the last daemon crashed\n%s", trace.rstrip())
        return trace.partition("\n")[0].removeprefix("Fatal Python error: ")

    def _read_ends(self) -> dict[str, _End]:
        try:
            ends = {
                key: _End(float(end["at"]), int(end["times"]), float(end["until"]), end["reason"])
                for key, end in json.loads(self._ends_file.read_text()).items()
            }
        except OSError, ValueError, TypeError, AttributeError, KeyError:
            return {}
        now = self._clock()
        return {key: end for key, end in ends.items() if now - end.at < FORGOTTEN_AFTER}

    def _store_ends(self) -> None:
        body = json.dumps({key: asdict(end) for key, end in self._ends.items()}).encode()
        with suppress(OSError):
            write_atomically(self._ends_file, body, sync=False)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


#: For parts that run without a daemon. It contains faults, but has no directory to mark anything
#: in.
UNMARKED: Final = Boundary(Path(os.devnull))


def _failures_in(exc: BaseException) -> Iterator[BaseException]:
    """The exceptions that *exc* is about: a cancellation and Ctrl-C are no fault of an object."""
    if isinstance(exc, BaseExceptionGroup):
        for one in exc.exceptions:
            yield from _failures_in(one)
    elif isinstance(exc, Exception | SystemExit):
        yield exc
        if exc.__cause__ is not None:
            yield from _failures_in(exc.__cause__)


def _words(failure: BaseException) -> str:
    failure = next(_failures_in(failure), failure)
    text = " ".join(str(failure).split())
    name = type(failure).__name__
    return f"{name}: {text}"[:REASON_CHARACTERS_MAX] if text else name
