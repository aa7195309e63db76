"""Files in memory, also for a Python that was built for an older C library."""

from __future__ import annotations

import os

import pytest

from swarmlet.files.memfd import memory_file


@pytest.mark.parametrize("is_newer", [True, False])
def test_a_file_in_memory(monkeypatch: pytest.MonkeyPatch, is_newer: bool) -> None:
    if not is_newer:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    file = memory_file("plan")
    try:
        os.write(file, b"text")
        assert os.pread(file, 9, 0) == b"text"
        assert os.readlink(f"/proc/self/fd/{file}") == "/memfd:plan (deleted)"
        assert not os.get_inheritable(file)
    finally:
        os.close(file)
