"""Lines of logs as the API sends them. Pure."""

from __future__ import annotations

from swarmlet.docker.multiplexing import STDOUT, FrameReader
from swarmlet.util.numerals import SHORT_ID

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

#: Of the details that name service, task and node of a line.
PREFIX = "com.docker.swarm."
#: In the details of a line: the companion that wrote it.
CONTAINER = "swarmlet.container"
#: The manager's warnings among the lines of a task, each with a place for its node.
WAITING, NOT_WHOLE = "warning: waiting for the log on {}", "warning: the log on {} is not whole"
#: And its warning about a service with more tasks than it reads at once.
LEFT_OUT = "warning: only the newest {} of {} tasks are shown"
#: More than a time of the log changes as a float.
ROUNDING_SECONDS = 1e-5
#: Of the query's `places`: more than a thousand, and well within the head of a request.
PLACES_CHARACTERS_MAX = 40_000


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


def source_name(task: str, companion: str) -> str:
    """What `places` calls the log of one container of a task."""
    return task[:SHORT_ID] + companion


def write_places(seconds: Mapping[str, int]) -> str:
    """Name the second from which each log goes on, the latest first, as many as there is room for.

    A follower that asks again says so; for all other logs the query's `since` holds.
    """
    places, room = [], PLACES_CHARACTERS_MAX
    for name in sorted(seconds, key=seconds.__getitem__, reverse=True):
        place = f"{name}.{seconds[name]}"
        if (room := room - len(place) - 1) < 0:
            break
        places.append(place)
    return "~".join(places)


def read_places(text: str) -> dict[str, int]:
    """The reverse of write_places(). Raises ValueError."""
    places = (place.rpartition(".") for place in text.split("~") if place)
    return {name: int(second) for name, _, second in places}
