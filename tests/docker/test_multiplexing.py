"""Where a reader of a log goes on after a break."""

from __future__ import annotations

from itertools import accumulate

import pytest

from swarmlet.docker.multiplexing import (
    KEPT_BYTES,
    STDERR,
    STDOUT,
    FrameReader,
    LogPlace,
    encode_frame,
    encode_frames,
)


def read(place: LogPlace, *times: str) -> str:
    """Return which of the lines are new, as their numbers."""
    return "".join(str(n) for n, at in enumerate(times) if place.is_new(at))


def test_no_line_is_lost_or_told_twice_where_some_share_a_time() -> None:
    place = LogPlace()
    assert read(place, "1", "2", "2") == "012"
    place.resume()
    assert read(place, "1", "2", "2", "2", "3") == "34"
    place.resume()
    assert read(place, "3") == ""
    place.resume()
    assert read(place, "3", "3", "4") == "12"


def test_what_a_tail_left_out_of_one_time_is_not_told_later() -> None:
    place = LogPlace(tail=2)
    assert read(place, "1", "1") == "01"
    place.resume()
    assert read(place, "1", "1", "1", "1", "2", "2") == "45"
    place.resume()
    assert read(place, "2", "2", "2") == "2"
    place = LogPlace(tail=2)
    assert place.are_new(["1", "2"], [1, 2])
    place.resume()
    assert read(place, "2", "2", "2") == "2"


def test_the_last_line_is_not_told_again_when_its_task_is_the_slower_to_go_on() -> None:
    place = LogPlace()
    assert read(place, "1", "2") == "01"
    place.resume()
    assert read(place, "4") == "0"
    assert not place.are_new(["2", "2", "3"], [1, 1, 1])
    assert read(place, "2", "2", "3") == "12"
    assert place.are_new(["2", "5"], [1, 1])


def test_lines_of_several_tasks_may_come_a_little_late() -> None:
    place = LogPlace()
    assert read(place, "2", "1", "3") == "012"
    place.resume()
    assert read(place, "1", "2", "3", "3", "2") == "34"


def test_frames_of_many_lines_are_those_of_each() -> None:
    lines = [b"", b"a\n", bytes(KEPT_BYTES), b"b\n", bytes(70_000)]
    for stream in (STDOUT, STDERR):
        assert encode_frames(stream, lines) == b"".join(encode_frame(stream, x) for x in lines)


def test_many_lines_are_taken_as_each_would_be() -> None:
    place = LogPlace()
    assert place.are_new(["1", "3", "2", "3"], [1, 2, 5, 1])
    assert place.are_new(["3", "2"], [1, 1])
    assert place.are_new([], [])
    place.resume()
    assert not place.are_new(["3"], [6])
    assert place.known("3", 6) == 4
    assert place.are_new(["4"], [1])


@pytest.mark.parametrize("size", [1, 7, 8, 9, 50])
def test_frames_come_as_soon_as_they_are_whole(size: int) -> None:
    lines = [b"", b"a", bytes(20), b""]
    text, reader = encode_frames(STDERR, lines), FrameReader()
    ends = list(accumulate(8 + len(line) for line in lines))
    found: list[tuple[int, bytes]] = []
    for start in range(0, len(text), size):
        found += reader.feed(text[start : start + size])
        assert len(found) == sum(end <= start + size for end in ends)
    assert found == [(STDERR, line) for line in lines]


def test_lines_of_one_time_are_known_in_part() -> None:
    place = LogPlace()
    assert [place.known("1", 2), place.known("2", 3)] == [0, 0]
    place.resume()
    again = [("1", 2), ("2", 2), ("2", 4), ("2", 1), ("3", 1)]
    assert [place.known(at, count) for at, count in again] == [2, 2, 1, 0, 0]
