"""Lines of logs as the API sends them. Pure."""

from __future__ import annotations

from swarmlet.docker.multiplexing import STDOUT, FrameReader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


def read_frames(pieces: Iterable[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    """Yield stream and text of the lines that each of the pieces of an answer completes."""
    return map(FrameReader().feed, pieces)


def split_details(line: bytes, *, timestamps: bool) -> tuple[str, dict[str, str], bytes]:
    """Split a line with details into its time, the details and the text."""
    time_text = b""
    if timestamps:
        time_text, _, line = line.partition(b" ")
    details, _, text = line.partition(b" ")
    return time_text.decode("ascii", "replace"), read_details(details), text


def read_details(text: bytes) -> dict[str, str]:
    from urllib.parse import parse_qsl  # `run` comes here for a constant

    return dict(parse_qsl(text.decode(errors="replace"), keep_blank_values=True, separator=","))


def read_unframed(pieces: Iterable[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    """As read_frames(), for the log of a terminal: one stream, and only newlines between lines."""
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(b"\n")
        yield [(STDOUT, line + b"\n") for line in lines]
    if rest:
        yield [(STDOUT, rest)]
