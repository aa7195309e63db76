"""Reads the Go version and the modules that Go's linker records in each program.

Pure. The form is debug/buildinfo's since Go 1.18: a mark of 32 bytes, then two texts, each behind
its length. Programs of older releases point to the texts instead, and are not read.
"""

from __future__ import annotations

from collections.abc import Iterator

ELF = b"\x7fELF"
MARK = b"\xff Go buildinf:"
HEADER_BYTES = 32
#: The sixteenth byte when the texts follow the header, by the order of bytes; zeros fill it up.
INLINE = (b"\x02", b"\x03")
#: Bytes of both texts. Kubernetes' have some 20 KB.
TEXT_BYTES_MAX = 1 << 20
#: Go puts sixteen bytes before and behind the list of modules, to find it in memory.
FENCE_BYTES = 16


class BuildInfo:
    """Looks for it in a program that comes in pieces."""

    def __init__(self) -> None:
        self.found: bytes | None = None  # the list of modules, with the release of Go above it
        self._rest = b""

    def feed(self, piece: bytes) -> None:
        if self.found is not None:
            return
        data = self._rest + piece
        at = data.find(MARK)
        while at >= 0:
            # Programs that look into others have the mark as a text, too: nothing follows there.
            if (texts := _read_texts(data, at)) is not None:
                self.found = texts
                return
            if len(data) - at < HEADER_BYTES + TEXT_BYTES_MAX and _may_follow(data, at):
                self._rest = data[at:]
                return
            at = data.find(MARK, at + 1)
        self._rest = data[-len(MARK) :]


def _may_follow(data: bytes, at: int) -> bool:
    """Whether this is the header, or may be, of which the rest is to come."""
    header = data[at : at + HEADER_BYTES]
    is_inline = header[15:16] in (b"", *INLINE)
    return is_inline and not any(header[16:])


def _read_texts(data: bytes, at: int) -> bytes | None:
    if not _may_follow(data, at):
        return None
    release, at = _read_text(data, at + HEADER_BYTES)
    modules, at = _read_text(data, at)
    if release is None or modules is None or not release.startswith((b"go", b"devel")):
        return None
    return release + b"\n" + modules[FENCE_BYTES:-FENCE_BYTES]


def _read_text(data: bytes, at: int) -> tuple[bytes | None, int]:
    """A text behind its length, seven bits a byte; None if it is not whole yet."""
    length = shift = 0
    while at < len(data):
        byte = data[at]
        at += 1
        length |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            break
        if shift > 28:
            return None, len(data)
    else:
        return None, at
    if length > TEXT_BYTES_MAX or at + length > len(data):
        return None, len(data)
    return data[at : at + length], at + length


def read_modules(found: bytes) -> Iterator[tuple[str, str]]:
    """Yield path and version of each module, "stdlib" first; "" for what has no version.

    A module that was replaced by another is that one; if by a directory, it is still itself.
    """
    release, *lines = found.decode(errors="replace").splitlines()
    yield "stdlib", release.split()[0].removeprefix("go")
    modules: list[tuple[str, str]] = []
    for line in lines:
        kind, *fields = line.split("\t")
        if kind in ("mod", "dep") and len(fields) >= 2:
            modules.append((fields[0], fields[1].replace("(devel)", "")))
        elif kind == "=>" and modules and fields[1:2] not in ([], [""], ["(devel)"]):
            modules[-1] = (fields[0], fields[1])
    yield from modules
