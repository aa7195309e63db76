"""The log of one container in Docker's json-file format, rotated and bounded.

Stdlib only and sync: the zygote writes with it. A line of the file is

    {"log":"text\\n","stream":"stdout","time":"2026-01-02T03:04:05.123456789Z"}

with `"attrs":{"name":"value"}` before the time if the container's entries bear attributes.
A line of output longer than LINE_BYTES_MAX is cut into entries without "\\n", as Docker does.
Files are `<path>`, `<path>.1` (older), … up to *files_max*; older ones may be compressed, as
`<path>.1.gz`, by a child of the zygote (compression.py), for the zygote itself must not be busy for
so long. Nothing is fsynced: a log is not worth the wear of an SD card. A disk that refuses a write
loses the entry, not the container.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from json.encoder import encode_basestring

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

#: Docker's own bound (daemon/logger/copier.go).
LINE_BYTES_MAX = 16 * 1024
#: The most that is written at once.
BATCH_BYTES = 64 * 1024
#: What an empty line becomes.
ENTRY_BYTES_MIN = 70
#: A few milliseconds of work, for which all containers wait.
RENAMES_AT_ONCE = 200
#: The bytes that JSON escapes, but for the end of a line.
_ESCAPES = {
    bytes([byte]): encode_basestring(chr(byte))[1:-1].encode()
    for byte in (*range(32), *b'\\"')
    if byte != ord("\n")
}
_PLAIN = bytes(range(256)).translate(None, b"".join(_ESCAPES))


class JsonFileLog:
    """Append entries to *path*; keep at most *files_max* files of about *file_bytes_max*.

    *compress* is called with this log after each rotation, when there is something to compress.
    """

    def __init__(
        self,
        path: str,
        file_bytes_max: int,
        files_max: int,
        compress: Callable[[JsonFileLog], None] | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        self.path = path
        self.file_bytes_max = file_bytes_max
        self.files_max = files_max
        self._compress = compress
        pairs = ",".join(
            f"{encode_basestring(key)}:{encode_basestring(value)}"
            for key, value in sorted((attributes or {}).items())
        )
        self._attributes = f'"attrs":{{{pairs}}},' if pairs else ""
        self.dropped = 0  # entries that the disk refused
        self._fd = _open(path)
        self._size = os.fstat(self._fd).st_size
        # A write that was cut off by a crash left a line without its end: do not glue to it.
        self._torn = self._size > 0 and not self._ends_with_newline()

    def append(self, stream: str, lines: list[bytes], at_ns: int) -> None:
        """Write *lines*, as LineSplitter gives them, at *at_ns*, Unix time in nanoseconds.

        Each line becomes an entry of *stream*.
        """
        tail = f'","stream":"{stream}",{self._attributes}"time":"{timestamp(at_ns)}"}}\n'.encode()
        for text in lines:
            data = _entries(text, tail)
            start = 0
            while start < len(data):
                # Not right after a write: where the file starts over, that would be erased unread.
                if self._size >= self.file_bytes_max:
                    self._rotate()
                room = max(self.file_bytes_max - self._size, 1)
                end = data.find(b"\n", start + min(room, BATCH_BYTES) - 1) + 1 or len(data)
                self._write(data[start:end])
                start = end

    @property
    def chunk_bytes(self) -> int:
        """How much output, in the shortest lines, makes it rename about RENAMES_AT_ONCE files."""
        return RENAMES_AT_ONCE * self.file_bytes_max // (self.files_max * ENTRY_BYTES_MIN)

    def close(self) -> None:
        os.close(self._fd)

    def _write(self, data: bytes) -> None:
        """Write whole entries."""
        if self._torn:
            data = b"\n" + data
        try:
            written = os.write(self._fd, data)
        except OSError:
            self.dropped += data.count(b"\n") - self._torn
            return
        self._torn = written < len(data)
        self._size += written

    def _rotate(self) -> None:
        try:
            if self.files_max == 1:
                fd = self._replace()
            else:
                self._shift()
                fd = _open(self.path)
            os.close(self._fd)
            self._fd = fd
            if self._compress is not None:
                self._compress(self)
        except OSError:
            # No room for a new file: start over in this one rather than grow for ever.
            os.ftruncate(self._fd, 0)
        self._size = os.fstat(self._fd).st_size
        self._torn = False

    def _shift(self) -> None:
        """Give each file the next number, the oldest first. One that had that number goes.

        All containers wait meanwhile, and there may be a thousand files: one system call for each.
        """
        path, name = os.path.split(self.path)
        folder = os.open(path or ".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            there = set(os.listdir(folder))
            for number in range(self.files_max - 1, 0, -1):
                newer, older = name if number == 1 else f"{name}.{number - 1}", f"{name}.{number}"
                for suffix, other in (("", ".gz"), (".gz", "")):
                    if (source := newer + suffix) not in there:
                        continue
                    with suppress(FileNotFoundError):  # somebody is clearing old logs away
                        os.replace(source, older + suffix, src_dir_fd=folder, dst_dir_fd=folder)
                        there.remove(source)
                        there.add(older + suffix)
                        if older + other in there:
                            os.unlink(older + other, dir_fd=folder)
        finally:
            os.close(folder)

    def _replace(self) -> int:
        """Put an empty file in the place of the only one, which followers can read to its end."""
        fresh = f"{self.path}.new"
        fd = _open(fresh)
        try:
            os.replace(fresh, self.path)  # in one step: followers end when there is no file
        except OSError:
            os.close(fd)
            raise
        return fd

    def _ends_with_newline(self) -> bool:
        return os.pread(self._fd, 1, self._size - 1) == b"\n"


def _open(path: str) -> int:
    return os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o640)


class LineSplitter:
    """Cut a stream of bytes into lines of at most LINE_BYTES_MAX; the rest waits for its end.

    Lines that come together stay together, since what is done for each of them is what a flood of
    short ones costs: a text has any number of whole lines, or is a piece of a longer one.
    """

    def __init__(self) -> None:
        self._rest = b""

    @property
    def rest(self) -> bytes:
        """The line that is begun, and not in the log yet."""
        return self._rest

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the texts that *chunk* completes."""
        text = self._rest + chunk
        texts = []
        start = 0
        while len(text) - start > LINE_BYTES_MAX:
            end = text.rfind(b"\n", start, start + LINE_BYTES_MAX) + 1
            if not end:
                end = _bound(text, start)
            texts.append(text[start:end])
            start = end
        end = text.rfind(b"\n", start) + 1
        if end:
            texts.append(text[start:end])
            start = end
        self._rest = text[start:]
        return texts

    def finish(self) -> list[bytes]:
        """Return the last, unended line, if any: the stream is over."""
        rest, self._rest = self._rest, b""
        return [rest] if rest else []


def timestamp(at_ns: int) -> str:
    """Return Unix time *at_ns* in nanoseconds as RFC 3339, always with nine decimals."""
    seconds, nanoseconds = divmod(at_ns, 1_000_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{nanoseconds:09d}Z"


def _entries(text: bytes, tail: bytes) -> bytes:
    """Return the entries of the lines in *text*, each with *tail* behind what was written."""
    ended = text.endswith(b"\n")
    # All lines at once, and as bytes: most need nothing but their ends replaced.
    lines = text[: len(text) - ended]
    if not lines.isascii():
        lines = lines.decode(errors="replace").encode()
    special = lines.translate(None, _PLAIN)
    while special:
        byte = b"\\" if ord("\\") in special else special[:1]  # first: the others add some
        lines, special = lines.replace(byte, _ESCAPES[byte]), special.translate(None, byte)
    last = b"\\n" if ended else b""
    between = b'\\n%b{"log":"' % tail
    return b'{"log":"%b%b%b' % (lines.replace(b"\n", between), last, tail)


def _bound(text: bytes, start: int) -> int:
    """Return where to cut the long line at *start*: never inside a character of UTF-8."""
    end = start + LINE_BYTES_MAX
    while end > start + LINE_BYTES_MAX - 3 and text[end] & 0xC0 == 0x80:
        end -= 1
    return end
