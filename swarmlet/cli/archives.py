"""Archives that go to the daemon, and those that come from it."""

from __future__ import annotations

import io
import os
import sys
from contextlib import ExitStack, contextmanager, suppress
lazy import tempfile
lazy import threading

from swarmlet.cli.app import App, Failure
from swarmlet.cli.terminal import Meter
from swarmlet.client.plainhttp import PIECE_BYTES
from swarmlet.util.plainjson import loads

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from tarfile import TarInfo
    from typing import IO, Any


@contextmanager
def _open_input(path: str) -> Iterator[IO[bytes]]:
    """The file, or standard input for `-`. Raises Failure."""
    if path == "-":
        if sys.stdin.isatty():
            raise Failure("no archive on standard input; name a file, or send one: … < FILE.tar")
        yield sys.stdin.buffer
        return
    try:
        file = open(path, "rb")  # noqa: SIM115 (closed below)
    except OSError as exc:
        raise Failure(f"{path}: {exc.strerror}; name an archive that can be read") from None
    with file:
        yield file


#: Seconds for a thread to notice that nobody reads what it writes.
FEED_TIMEOUT = 1.0


def send_archive(app: App, path: str, target: str, query: dict[str, Any]) -> list[dict[str, Any]]:
    """Send the archive and return what the daemon says of it, line by line. Raises Failure."""
    with _open_input(path) as file, Meter(path if path != "-" else "standard input") as meter:
        size = os.fstat(file.fileno()).st_size if path != "-" else 0
        pieces = app.client.stream(
            "POST",
            target,
            body=meter.count(iter(lambda: file.read(PIECE_BYTES), b""), size),
            query=query,
            headers={"Content-Type": "application/x-tar"},
        )
        return read_answer(pieces)


def read_answer(pieces: Iterable[bytes]) -> list[dict[str, Any]]:
    """Return the lines of the daemon's answer. Raises Failure if one is an error."""
    lines = [loads(line) for line in _lines(pieces)]
    for line in lines:
        if "error" in line:
            raise Failure(str(line["error"]))
    return lines


def _lines(pieces: Iterable[bytes]) -> Iterator[bytes]:
    whole = io.BytesIO(b"".join(pieces))
    return (line for line in whole if line.strip())


def write_archive(output: str, ask: Callable[[], Iterable[bytes]]) -> None:
    """Write what *ask* gets from the daemon to the file *output*, "-" being standard output.

    Raises:
        Failure: that is a terminal, or the file cannot be written. Half an archive is removed.
    """
    if output == "-":
        if sys.stdout.isatty():
            raise Failure("an archive cannot be shown on a terminal; use --output, or a pipe")
        sys.stdout.buffer.writelines(ask())
        return
    pieces = ask()  # before the file is touched: a refusal leaves an old one as it was
    with Meter(output) as meter:
        _write_file(output, meter.count(pieces))


def _write_file(output: str, pieces: Iterable[bytes]) -> None:
    """Raises Failure."""
    try:
        if os.path.exists(output) and not os.path.isfile(output):
            with open(output, "wb") as out:  # a pipe or a device
                out.writelines(pieces)
            return
        place = os.path.realpath(output)
        with ExitStack() as failed:
            # For its owner alone: it holds what only the container's or the image's users may read.
            file, path = tempfile.mkstemp(prefix=".", dir=os.path.dirname(place))
            failed.callback(os.unlink, path)
            with open(file, "wb") as out:
                out.writelines(pieces)
            os.replace(path, place)
            failed.pop_all()
    except OSError as exc:
        raise Failure(f"{output}: {exc.strerror}") from None


@contextmanager
def reading(pieces: Iterable[bytes]) -> Iterator[IO[bytes]]:
    """The pieces as a file."""
    with fed(lambda out: out.writelines(pieces)) as file:
        yield file
        while file.read(1 << 16):
            pass  # padding behind the archive's end


@contextmanager
def fed(write: Callable[[IO[bytes]], object]) -> Iterator[IO[bytes]]:
    """Give a file of what *write* writes meanwhile, in a thread.

    Raises what *write* did: that explains whatever else went wrong.
    """
    reader, writer = os.pipe()
    failures: list[Exception] = []

    def feed() -> None:
        try:
            with suppress(BrokenPipeError), os.fdopen(writer, "wb") as out:
                write(out)
        except Exception as exc:
            failures.append(exc)

    thread = threading.Thread(target=feed, daemon=True)
    thread.start()
    try:
        with os.fdopen(reader, "rb") as file:
            yield file
    finally:
        thread.join(FEED_TIMEOUT)
        if failures:
            raise failures[0]


def tar_member(header: TarInfo, content: Iterable[bytes]) -> Iterator[bytes]:
    """Yield one member of a tar archive."""
    yield header.tobuf()
    yield from content
    yield bytes(-header.size % 512)
