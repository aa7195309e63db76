"""Lines of logs as the API sends them. Pure."""

from __future__ import annotations

from swarmlet.docker.multiplexing import STDOUT, FrameReader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def read_frames(pieces: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Cut (stream, line) out of the pieces of an answer, as they come."""
    reader = FrameReader()
    for piece in pieces:
        yield from reader.feed(piece)


def split_details(line: bytes, *, timestamps: bool) -> tuple[str, dict[str, str], bytes]:
    """Split a line with details into its time, the details and the text."""
    from urllib.parse import unquote  # `run` comes here for a constant

    time_text = b""
    if timestamps:
        time_text, _, line = line.partition(b" ")
    details, _, text = line.partition(b" ")
    pairs = (pair.partition("=") for pair in details.decode("utf-8", "replace").split(",") if pair)
    return time_text.decode("ascii", "replace"), {unquote(k): unquote(v) for k, _, v in pairs}, text


def read_unframed(pieces: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """As read_frames(), for the log of a terminal: one stream, and only newlines between lines."""
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(b"\n")
        yield from ((STDOUT, line + b"\n") for line in lines)
    if rest:
        yield STDOUT, rest
