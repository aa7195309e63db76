"""Reads the Container Device Interface's files in /etc/cdi and /var/run/cdi.

Sync: call it in a worker thread.
"""

from __future__ import annotations

import logging
import mmap
import os
import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

lazy import yaml

from swarmlet.engine.cdi import Edits, Registry, read_document, with_libraries
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json

logger = logging.getLogger(__name__)

# The name that a shared library has in itself (DT_SONAME), by which programs look for it.
#
# ldconfig makes links of these names. Only files of 64 bits in little-endian order are read.


MAGIC = b"\x7fELF\x02\x01"
_HEADER = struct.Struct("<16xHHIQQQIHHHHHH")
_PART = struct.Struct("<IIQQQQQQ")
_ENTRY = struct.Struct("<qQ")
_LOAD, _DYNAMIC = 1, 2
_END, _STRINGS, _SONAME = 0, 5, 14


def soname(data: bytes | mmap.mmap) -> str:
    """ "" if it has none, or is not a library that can be read."""
    try:
        return _soname(data)
    except struct.error, ValueError:
        return ""


def _soname(data: bytes | mmap.mmap) -> str:
    if data[: len(MAGIC)] != MAGIC:
        return ""
    _, _, _, _, start, _, _, _, size, count, *_ = _HEADER.unpack_from(data)
    parts = [_PART.unpack_from(data, start + number * size) for number in range(count)]
    values = {}
    for kind, _, offset, _, _, length, *_ in parts:
        if kind != _DYNAMIC:
            continue
        for place in range(offset, offset + length, _ENTRY.size):
            tag, value = _ENTRY.unpack_from(data, place)
            if tag == _END:
                break
            values[tag] = value
    if not {_STRINGS, _SONAME} <= values.keys():
        return ""
    address = values[_STRINGS]
    for kind, _, offset, loaded, _, length, *_ in parts:
        if kind == _LOAD and loaded <= address < loaded + length:
            begin = offset + address - loaded + values[_SONAME]
            text = data[begin : begin + 256].partition(b"\0")[0].decode("ascii")
            return text if "/" not in text else ""
    return ""


#: The second is for what was found at this start of the host, and comes first.
FOLDERS = (Path("/etc/cdi"), Path("/var/run/cdi"))
KINDS = (".json", ".yaml", ".yml")
#: NVIDIA's has 50 KB for eight devices.
FILE_BYTES_MAX = 4 << 20


def read_registry(folders: Sequence[Path] = FOLDERS) -> Registry:
    """All that there is now. A file that cannot be read takes away its own devices alone."""
    return _read(tuple(_files(folders)))


def _files(folders: Sequence[Path]) -> Iterator[tuple[str, int, int]]:
    """Path, time and size of each: they are read again only when one has changed."""
    for folder in folders:
        try:
            names = sorted(os.listdir(folder))
        except OSError:
            continue
        for name in names:
            if name.endswith(KINDS):
                try:
                    found = os.stat(folder / name)
                except OSError:
                    continue
                yield str(folder / name), found.st_mtime_ns, found.st_size


@lru_cache(1)
def _read(files: tuple[tuple[str, int, int], ...]) -> Registry:
    kinds: dict[str, dict[str, Edits]] = {}
    faults = {}
    for path, _, size in files:
        try:
            if size > FILE_BYTES_MAX:
                raise ValueError(f"it has more than {FILE_BYTES_MAX >> 20} MB")
            kind, devices = read_document(_load(path))
        except (OSError, ValueError, SpecError) as exc:
            faults[path] = str(exc).partition("\n")[0]
            logger.warning("devices not read file=%s reason=%s", path, faults[path])
        else:
            kinds[kind] = kinds.get(kind, {}) | devices
    return Registry(kinds, faults)


def _load(path: str) -> Any:
    """Raises OSError, ValueError."""
    text = Path(path).read_bytes()
    if path.endswith(".json"):
        return parse_json(text)
    try:
        return yaml.safe_load(text)
    except yaml.YAMLError as exc:
        raise ValueError(str(exc)) from None
    except RecursionError:
        raise ValueError("it is nested too deep") from None


def complete(edits: Edits) -> Edits:
    """With its libraries under all their names."""
    names = {
        one.source: _soname_of(one.source)
        for one in edits.mounts
        if os.path.dirname(one.target) in edits.folders and ".so" in os.path.basename(one.source)
    }
    return with_libraries(edits, names)


def _soname_of(path: str) -> str:
    try:
        with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            return soname(data)
    except OSError, ValueError:
        return ""
