"""What a client asks of a log."""

from __future__ import annotations

import pytest

from swarmlet.api.containers.logoptions import (
    _parse_count,
    parse_log_options,
    write_entries,
    write_query,
)
from swarmlet.docker.multiplexing import FrameReader
from swarmlet.http.exchange import Query


def test_a_tail_of_millions_is_counted_and_nonsense_means_all():
    tails = [_parse_count(text) for text in ("0", "1100000", "all", "-1", "9" * 30)]
    assert tails == [0, 1_100_000, None, None, None]


@pytest.mark.parametrize(
    ("asked", "frames"),
    [
        ("", [(1, b"a\n"), (1, b"b\n"), (2, b"c")]),
        ("joined=1", [(1, b"a\nb\n"), (2, b"c")]),
        ("joined=1&timestamps=1", [(1, b"T a\nT b\n"), (2, b"U c")]),
        ("joined=1&details=1", [(1, b"k=v a\n"), (1, b"k=v b\n"), (2, b"k=v c")]),
    ],
)
def test_lines_share_a_frame_only_for_a_client_that_asks(asked, frames):
    options = parse_log_options(Query(f"stdout=1&stderr=1&{asked}"))
    entries = [("stdout", "T", [b"a\n", b"b\n"]), ("stderr", "U", [b"c"])]
    assert FrameReader().feed(write_entries(options, entries, {"k": "v"}, terminal=False)) == frames


@pytest.mark.parametrize("form", ["1798700000.{}", "2026-12-31T06:53:20.{}Z"])
@pytest.mark.parametrize("fraction", ["123456000", "123456789", "123456999", "999999999"])
def test_the_time_of_a_line_means_its_own_microsecond_on_every_node(form, fraction):
    at = form.format(fraction)
    here = parse_log_options(Query(f"stdout=1&since={at}&until={at}"))
    for options in (here, parse_log_options(Query(write_query(here)))):
        assert f"{options.since_time:%S.%f}" == f"20.{fraction[:6]}"
        assert options.until_time == options.since_time
