"""Zeros in a blob are not written to the disk."""

from __future__ import annotations

import io
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.images.archive import load_archive
from swarmlet.images.blobs import Blobs
from swarmlet.images.errors import NoSpace
from swarmlet.images.reference import digest_of
from tests.images.making import tar_of


@pytest.fixture
def blobs(tmp_path: Path) -> Blobs:
    made = Blobs(tmp_path, free_bytes_min=0)
    made.recover()
    return made


def test_a_blob_has_holes_and_can_be_resumed_in_one(blobs: Blobs) -> None:
    half = (bytes(300_000) + b"data").ljust(1 << 20, b"\0")
    digest = digest_of(half * 2)
    with blobs.write(digest) as writer:
        writer.write(half)
    with blobs.write(digest) as writer:
        writer.write(half)
        writer.commit()
    assert blobs.verify(digest)
    with blobs.open(digest) as file:
        assert os.fstat(file.fileno()).st_blocks * 512 < 200_000


def test_an_archive_must_fit_with_its_holes(blobs: Blobs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "statvfs", lambda _: Mock(f_bavail=2, f_frsize=1 << 20))
    data = tar_of(*((name, bytes(1 << 20)) for name in "abc"))
    with pytest.raises(NoSpace):
        load_archive(io.BytesIO(data), blobs, blobs.hold)
