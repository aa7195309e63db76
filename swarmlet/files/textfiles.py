"""Decodes the text files that users give: UTF-8, or what a byte-order mark declares.

Nothing is guessed. Pure, and small, because `run` reads its --env-file with it.
"""

from __future__ import annotations

lazy import re

MARK = "\ufeff"


class NotText(ValueError):
    """Names the line that cannot be read, the cause, and what to do."""

    def __init__(self, line: int, cause: str) -> None:
        super().__init__(f"line {line} {cause}")
        self.line = line
        self.cause = cause


def decode(data: bytes, errors: str = "strict") -> str:
    """Return *data* as text with LF for CRLF and without byte-order marks. Raises NotText.

    Files that were concatenated have marks at the beginning of later lines, too. *errors* is as of
    bytes.decode.
    """
    advice = "save the file as UTF-8, in Notepad by Save as, Encoding"
    try:
        text = data.decode(_encoding_of(data), errors)
    except UnicodeDecodeError as exc:
        raise NotText(data.count(b"\n", 0, exc.start) + 1, f"is not in UTF-8; {advice}") from None
    if "\0" in text[:2]:
        raise NotText(1, f"has NUL bytes, as UTF-16 without a byte-order mark has; {advice}")
    if "\r" in text and "\n" not in text:
        raise NotText(1, "ends with a carriage return alone; save the file with LF or CRLF")
    return text.replace("\r\n", "\n").replace(f"\n{MARK}", "\n").removeprefix(MARK)


def certificates(data: bytes) -> str | bytes:
    """Return the file of a CA as the `cadata` of an SSLContext: PEM in plain ASCII, or DER.

    OpenSSL itself silently skips a certificate that follows a byte-order mark.
    """
    if data[:1] == b"0" and data[1:2] >= b"\x80":  # a SEQUENCE of more than 127 bytes
        return data
    text = data.decode(_encoding_of(data), "ignore").encode("ascii", "ignore").decode()
    # `cat` joins the last line of a file that has no newline there to the first of the next.
    text = re.sub(r"(-----END [A-Z0-9 ]{1,40}-----)(?=[^\r\n])", "\\1\n", text)
    return "".join(f"{line}\n" for line in text.splitlines())


def _encoding_of(data: bytes) -> str:
    """Windows PowerShell's `>` writes UTF-16, with a mark."""
    return "utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8"


def slip_in(line: str) -> str:
    """Say what is wrong with *line* of a file that cannot be read, if it was copied from a page."""
    if line.startswith("```"):
        return "is a line of Markdown; take it out"
    if "\u00a0" in line:
        return "has a no-break space, which looks like a blank; write a blank instead"
    return ""
