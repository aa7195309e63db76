"""Headers of tar archives are tarfile's to the byte: the digests of layers depend on them."""

from __future__ import annotations

import itertools
import tarfile
from typing import Any

import pytest

from swarmlet.files.tarheaders import encode_head

TEXTS = ["", "a/b", "a/", "\x7f" * 99, "\x7f" * 100, "x" * 101, "é", "\udcff"]
KINDS = [*(tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE), b"3", b"4", b"6"]
FIELDS: dict[str, list[Any]] = {
    "mode": [0, 0o7777, 0o100644],
    "uid": [8**7 - 1, 8**7, -1],
    "gid": [8**7 - 1, 8**7],
    "size": [8**11 - 1, 8**11],
    "mtime": [8**11 - 1, 8**11, -1, 1.5],
    "uname": ["me"],
    "gname": ["us"],
    "devmajor": [5],
    "pax_headers": [{"SCHILY.xattr.user.a": "b"}],
}


def test_every_header_is_as_tarfile_writes_it() -> None:
    values = [(field, value) for field, some in FIELDS.items() for value in some]
    for name, link, kind, (field, value) in itertools.product(TEXTS, TEXTS, KINDS, values):
        entry = tarfile.TarInfo(name)
        entry.linkname, entry.type = link, kind
        setattr(entry, field, value)
        wanted = entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
        assert encode_head(entry) == wanted, (name, link, kind, field, value)


@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE])
def test_the_usual_ones_do_without_it(kind: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(tarfile.TarInfo, "tobuf")
    entry = tarfile.TarInfo("usr/bin")
    entry.type = kind
    assert len(encode_head(entry)) == tarfile.BLOCKSIZE
