"""Encodes the header of a tar member. Pure."""

from __future__ import annotations

import struct
import tarfile
import zlib

#: POSIX ustar: name; mode, owners, size, time; checksum; type; link; magic; and what stays empty.
_USTAR = struct.Struct("100s48s8sc100s8s247x")
_NUMBERS = b"%07o\0%07o\0%07o\0%011o\0%011o\0"
_CHECKSUM = slice(148, 156)


def encode_head(entry: tarfile.TarInfo) -> bytes:
    """Return the bytes that tarfile gives *entry* in the pax format.

    It takes as long for them as to read a small file does, so the usual header is written here.
    """
    name = entry.name
    if entry.type == tarfile.DIRTYPE and not name.endswith("/"):
        name += "/"
    if not _is_usual(entry, name):
        return entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    numbers = _NUMBERS % (entry.mode & 0o7777, entry.uid, entry.gid, entry.size, entry.mtime)
    link = entry.linkname.encode()
    head = _USTAR.pack(name.encode(), numbers, b" " * 8, entry.type, link, tarfile.POSIX_MAGIC)
    # The lower half of Adler-32 is one more than the sum of the bytes, which stays below 65,521.
    total = (zlib.adler32(head) & 0xFFFF) - 1
    return b"%b%06o\0 %b" % (head[: _CHECKSUM.start], total, head[_CHECKSUM.stop :])


def _is_usual(entry: tarfile.TarInfo, name: str) -> bool:
    """Whether it needs no extended header, and none of the fields that are left empty here."""
    link = entry.linkname
    return (
        not (entry.pax_headers or entry.uname or entry.gname)
        and entry.type not in (tarfile.CHRTYPE, tarfile.BLKTYPE)
        and len(name) <= tarfile.LENGTH_NAME
        and len(link) <= tarfile.LENGTH_LINK
        and (name + link).isascii()
        and isinstance(entry.mtime, int)
        and 0 <= entry.uid | entry.gid < 8**7
        and 0 <= entry.size | entry.mtime < 8**11
    )
