"""Text as people save it: Windows' editors and PowerShell write marks, other line ends, UTF-16.

Pure. Small, because `run` reads its --env-file with it.
"""

from __future__ import annotations

UTF_16 = (b"\xff\xfe", b"\xfe\xff")
MARK = "\ufeff"


class NotText(ValueError):
    """Names the line that is not text, and what to do."""

    def __init__(self, line: int) -> None:
        super().__init__(
            f"line {line} is not in UTF-8; save the file as UTF-8, in Notepad by Save as, Encoding"
        )
        self.line = line


def certificates(data: bytes) -> str | bytes:
    """Return the file of a CA as the `cadata` of an SSLContext: PEM with what people add, or DER.

    OpenSSL itself passes over a certificate in silence when a mark stands before it.
    """
    if data[:1] == b"0" and data[1:2] >= b"\x80":  # a SEQUENCE of more than 127 bytes
        return data
    text = data.decode("utf-16" if data.startswith(UTF_16) else "latin-1", "ignore")
    return _with_lines_of_unix(text).encode("ascii", "ignore").decode()


def decode(data: bytes, errors: str = "strict") -> str:
    """Return *data* as text with line ends of Unix and without byte-order marks.

    Files that were joined have marks in the middle, at the beginning of a line. *errors* is as of
    bytes.decode. Raises NotText.
    """
    if data.startswith(UTF_16):
        encoding = "utf-16"
    elif b"\0" in data[:2]:  # nothing that we read begins with another letter than ASCII's
        encoding = "utf-16-le" if data[:1] != b"\0" else "utf-16-be"
    else:
        encoding = "utf-8"
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as exc:
        raise NotText(data.count(b"\n", 0, exc.start) + 1) from None
    return _with_lines_of_unix(text).replace(f"\n{MARK}", "\n").removeprefix(MARK)


def slip_in(line: str) -> str:
    """Say what is wrong with *line* of a file that cannot be read, if it was copied from a page."""
    if line.startswith("```"):
        return "is a line of Markdown; take it out"
    if "\u00a0" in line:
        return "has a no-break space, which looks like a blank; write a blank instead"
    return ""


def _with_lines_of_unix(text: str) -> str:
    """Some programs still end lines as old Macs did, with a carriage return alone."""
    return text.replace("\r\n", "\n") if "\n" in text else text.replace("\r", "\n")
