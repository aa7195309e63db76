"""rpm's database of packages, in each of its three forms.

SQLite since 2020 (Fedora 33, RHEL 9), rpm's own "ndb" (SUSE), and Berkeley DB before (RHEL 8). All
hold the same: for each package a header, tags and their values, as the package itself has it.
"""

from __future__ import annotations

import sqlite3
import struct
import tempfile
from collections.abc import Iterator
from contextlib import closing

from swarmlet.util.records import dataclass

DATABASES = (b"rpmdb.sqlite", b"Packages.db", b"Packages")

# The header of a package: big-endian counts, an index, the values.
_INDEX = struct.Struct(">iIiI")
NAME, VERSION, RELEASE, EPOCH = 1000, 1001, 1002, 1003
LICENSE, ARCHITECTURE, SOURCE = 1014, 1022, 1044
TAGS = {NAME, VERSION, RELEASE, EPOCH, LICENSE, ARCHITECTURE, SOURCE}
INT32 = 4

# ndb: slots of 16 bytes from the third on, which say in blocks of 16 bytes where a package is.
NDB_MAGIC, SLOT_MAGIC, BLOB_MAGIC = b"RpmP", b"Slot", b"BlbS"
BLOCK = PAGE_SLOT = 16
PAGE = 4096

# Berkeley DB's hash tables (db_page.h), on machines with the lowest byte first.
HASH_MAGIC = 0x061561
_PAGE_HEADER = struct.Struct("<8xIIIHHBB")
HASH_PAGES = {2, 13}
IN_PLACE, ON_PAGES = 1, 3


@dataclass(frozen=True, slots=True)
class Header:
    name: str
    version: str  # with its epoch and release
    architecture: str
    license: str
    source: str
    source_version: str


def read_database(data: bytes) -> Iterator[Header]:
    """Yield what the database *data* holds. Raises ValueError if it is not one, or damaged."""
    try:
        if data.startswith(b"SQLite format 3"):
            blobs = _of_sqlite(data)
        elif data.startswith(NDB_MAGIC):
            blobs = _of_ndb(data)
        elif data[12:16] == HASH_MAGIC.to_bytes(4, "little"):
            blobs = _of_berkeley(data)
        else:
            raise ValueError("it is not one of rpm's databases")
        yield from map(_read_header, blobs)
    except (struct.error, IndexError, sqlite3.Error) as error:
        raise ValueError(f"rpm's database is damaged: {error}") from error


def _read_header(blob: bytes) -> Header:
    count, _ = struct.unpack_from(">II", blob)
    values = 8 + count * _INDEX.size
    found: dict[int, str] = {}
    for tag, kind, offset, _ in _INDEX.iter_unpack(blob[8:values]):
        if tag in TAGS:
            at = values + offset
            if kind == INT32:
                found[tag] = str(int.from_bytes(blob[at : at + 4], "big"))
            else:
                found[tag] = blob[at : blob.index(b"\0", at)].decode(errors="replace")
    epoch = f"{found[EPOCH]}:" if found.get(EPOCH, "0") != "0" else ""
    version = f"{epoch}{found[VERSION]}-{found[RELEASE]}"
    # "bash-5.1.8-6.el9.src.rpm"
    source = found.get(SOURCE, "").removesuffix(".rpm").rpartition(".")[0].rsplit("-", 2)
    is_named = len(source) == 3
    return Header(
        found[NAME],
        version,
        found.get(ARCHITECTURE, ""),
        found.get(LICENSE, ""),
        source[0] if is_named else found[NAME],
        f"{epoch}{source[1]}-{source[2]}" if is_named else version,
    )


def _of_sqlite(data: bytes) -> Iterator[bytes]:
    # Through a file: not every build of sqlite3 can open a database from bytes.
    with tempfile.NamedTemporaryFile(suffix=".sqlite") as file:
        file.write(data)
        file.flush()
        # A database that was in use says that a log lies beside it, which images leave empty.
        where = f"file:{file.name}?mode=ro&immutable=1"
        with closing(sqlite3.connect(where, uri=True)) as database:
            yield from (blob for (blob,) in database.execute("SELECT blob FROM Packages"))


def _of_ndb(data: bytes) -> Iterator[bytes]:
    pages = int.from_bytes(data[12:16], "little")
    for at in range(2 * PAGE_SLOT, pages * PAGE, PAGE_SLOT):
        magic, _, block, _ = struct.unpack_from("<4sIII", data, at)
        if magic != SLOT_MAGIC:
            raise ValueError("rpm's database is damaged: a slot is none")
        if block:
            magic, _, _, length = struct.unpack_from("<4sIII", data, block * BLOCK)
            if magic != BLOB_MAGIC:
                raise ValueError("rpm's database is damaged: a package is none")
            yield data[(block + 1) * BLOCK : (block + 1) * BLOCK + length]


def _of_berkeley(data: bytes) -> Iterator[bytes]:
    size = int.from_bytes(data[20:24], "little")
    if not 512 <= size <= 65536:
        raise ValueError(f"rpm's database is damaged: pages of {size} bytes")
    for start in range(size, len(data), size):
        page = data[start : start + size]
        *_, entries, _, _, kind = _PAGE_HEADER.unpack_from(page)
        if kind not in HASH_PAGES:
            continue
        places = struct.unpack_from(f"<{entries}H", page, _PAGE_HEADER.size)
        ends = (size, *places)  # they are filled from the end of the page
        for number in range(1, entries, 2):  # keys and values take turns
            item = page[places[number] : ends[number]]
            if item[0] == IN_PLACE:
                value = item[1:]
            elif item[0] == ON_PAGES:
                first, length = struct.unpack_from("<II", item, 4)
                value = _chain(data, size, first, length)
            else:
                continue
            if len(value) > 8:  # the first record counts them
                yield value


def _chain(data: bytes, size: int, number: int, length: int) -> bytes:
    """A value that is too large for a page has pages of its own."""
    value = bytearray()
    while number and len(value) < length:
        start = number * size
        _, _, number, _, used, _, _ = _PAGE_HEADER.unpack_from(data, start)
        if not used:
            break
        value += data[start + _PAGE_HEADER.size : start + _PAGE_HEADER.size + used]
    if len(value) < length:
        raise ValueError("rpm's database is damaged: a package ends too early")
    return bytes(value[:length])
