"""Telling a tar from other files, whichever program wrote it."""

from __future__ import annotations

import gzip
import io
import os
from pathlib import Path

import pytest

from swarmlet.build.copying import _is_archive
from swarmlet.cli.build_context import send_file
from tests.images.making import tar_of

TAR = tar_of(("a", b"1"))
#: A frame with one block that is stored as it is (RFC 8878).
ZSTD = b"\x28\xb5\x2f\xfd\0\x38" + (len(TAR) << 3 | 1).to_bytes(3, "little") + TAR
FORMS = {
    "pzstd": b"\x50\x2a\x4d\x18\4\0\0\0" + len(ZSTD).to_bytes(4, "little") + ZSTD,
    "short first member": gzip.compress(TAR[:100]) + gzip.compress(TAR[100:]),
}


@pytest.mark.parametrize("form", FORMS)
def test_it_is_a_context_and_add_unpacks_it(form: str, tmp_path: Path) -> None:
    assert send_file(io.BytesIO(FORMS[form]))[0] is None
    (tmp_path / "a").write_bytes(FORMS[form])
    folder = os.open(tmp_path, os.O_RDONLY)
    try:
        assert _is_archive(folder, "a")
    finally:
        os.close(folder)
