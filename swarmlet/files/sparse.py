"""Finds runs of zeros, which a sparse file need not store."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

#: Bytes in a piece that is left as a hole if all of them are zero.
HOLE_BYTES = 32 * 1024


def split_at_holes(data: memoryview) -> Iterator[tuple[bool, memoryview]]:
    """Yield all of *data* in runs, each with whether it is only zeros."""

    def is_hole(at: int) -> bool:
        return not data[at] and data[at : at + HOLE_BYTES].tobytes() == bytes(HOLE_BYTES)

    for found, run in itertools.groupby(range(0, len(data), HOLE_BYTES), is_hole):
        starts = list(run)
        yield found, data[starts[0] : starts[-1] + HOLE_BYTES]
