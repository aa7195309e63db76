"""Gzip that spares the processor what would not get smaller."""

from __future__ import annotations

import gzip
import random
import subprocess

import pytest

from swarmlet.images.compression import GZIP_BLOCK, Gzip

NOISE = random.Random(1).randbytes(5 * GZIP_BLOCK + 7)
TEXT = b"soup of the day\n" * 100_000


@pytest.mark.parametrize(
    "data", [b"", b"a", NOISE, TEXT, TEXT + NOISE + TEXT + NOISE, bytes(GZIP_BLOCK)]
)
def test_comes_back_and_is_the_same_in_any_pieces(data: bytes) -> None:
    def packed(step: int) -> bytes:
        compressor = Gzip()
        parts = [compressor.compress(data[at : at + step]) for at in range(0, len(data), step)]
        return b"".join([*parts, compressor.flush()])

    found = packed(100_000)
    assert gzip.decompress(found) == data
    assert found == packed(GZIP_BLOCK + 1)
    read = subprocess.run(["gzip", "-dc"], input=found, capture_output=True, check=True)
    assert read.stdout == data
    assert len(found) < len(data) * 1.001 + 64


def test_what_can_get_smaller_does() -> None:
    compressor = Gzip()
    packed = compressor.compress(TEXT + NOISE + TEXT) + compressor.flush()
    # A block that only begins with noise is taken for noise.
    assert len(packed) < len(NOISE) + GZIP_BLOCK + len(TEXT) // 50
