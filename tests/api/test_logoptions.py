"""What a client asks of a log."""

from __future__ import annotations

from swarmlet.api.containers.logoptions import _parse_count


def test_a_tail_of_millions_is_counted_and_nonsense_means_all():
    tails = [_parse_count(text) for text in ("0", "1100000", "all", "-1", "9" * 30)]
    assert tails == [0, 1_100_000, None, None, None]
