"""Reading without the disk, whatever C library the Python was built for."""

from __future__ import annotations

import os
import tempfile

import pytest

from swarmlet.files.pagecache import read_cached


@pytest.mark.parametrize("offset", [0, 5 << 30])
def test_what_was_just_written_is_read(offset):
    with tempfile.TemporaryFile(dir="/var/tmp") as file:  # /tmp may be a tmpfs, which cannot tell
        os.pwrite(file.fileno(), b"one two", offset)
        assert read_cached(file.fileno(), 3, offset) == b"one"
        assert read_cached(file.fileno(), 100, offset + 4) == b"two"
        assert read_cached(file.fileno(), 100, offset + 7) == b""
        assert read_cached(file.fileno(), 0, offset) == b""


def test_a_read_that_fails_gives_nothing(tmp_path):
    with open(tmp_path / "log", "wb", buffering=0) as file:
        file.write(b"one")
        assert read_cached(file.fileno(), 3, 0) == b""
