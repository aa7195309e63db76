"""The ways in which servers read a path. Pure.

Servers differ in which of the STEPS they take, and in their order. For busybox, `/a%5Cb/../c` is
`/c`, and for IIS it is `/a/c`. A task may also be a proxy in front of another server. So the
readings of a path are all that any sequence of steps makes of it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from urllib.parse import unquote

#: The work that one request can cause: readings, and their characters together.
READINGS_MAX, CHARACTERS_MAX = 200, 128 * 1024

#: Finds something in each path that one of the steps changes.
is_ambiguous = re.compile(r"[%\\;#?\0]|//|/\.|[. ](?:/|\Z)").search
#: Finds a `..` segment.
steps_up = re.compile(r"/\.\.(?:/|\Z)").search
_SLASH = re.compile("/|%2[fF]")


def _decoded_except(kept: str) -> Callable[[str], str]:
    """Return a function that decodes all bytes but those whose hex digits match *kept*."""
    protect = partial(re.compile(f"%(?={kept})", re.IGNORECASE).sub, "%25")
    return lambda path: unquote(protect(path)) if "%" in path else path


def _without_dot_segments(path: str) -> str:
    """As in RFC 3986, 5.2.4."""
    if "/." not in path:
        return path
    kept: list[str] = []
    for segment in (segments := path.split("/")[1:]):
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    return "/".join(("", *kept, "") if segments[-1] in (".", "..") else ("", *kept))


STEPS: tuple[Callable[[str], str], ...] = (
    unquote,
    _decoded_except("2f"),  # Apache with `AllowEncodedSlashes NoDecode`
    partial(re.compile("%2e", re.IGNORECASE).sub, "."),  # the URL parser of browsers and Node
    partial(re.compile(r"\\").sub, "/"),  # that parser, and Windows
    partial(re.compile(r"\A//+[^/]*/?").sub, "/"),  # it also takes `//name` for a host
    partial(re.compile("//+").sub, "/"),
    partial(re.compile(";[^/]*").sub, ""),  # the path parameters of Tomcat and Jetty
    partial(re.compile(r"[#?\0].*", re.DOTALL).sub, ""),
    partial(re.compile(r"(?<=[^/. ])[. ]++(?=/|\Z)").sub, ""),  # file names on Windows
    _without_dot_segments,
)
#: A router that does not decode, as that of Express, finds `/my%20files` but not `/%61dmin`.
_comparable = _decoded_except("2f|3[0-9]|[46][1-9a-f]|[57][0-9a]")


def readings(path: str) -> set[str]:
    """Return the readings of *path*, to be compared with the decoded paths of routes.

    Raises ValueError if there are too many.
    """
    if not is_ambiguous(path):
        return {path}
    found, pending, characters = {path}, [path], len(path)
    while pending:
        if len(found) > READINGS_MAX or characters > CHARACTERS_MAX:
            raise ValueError("can be read in too many ways")
        last = pending.pop()
        for step in STEPS:
            if (reading := step(last)) not in found:
                found.add(reading)
                pending.append(reading)
                characters += len(reading)
    return set(map(_comparable, found))


def fold_case(path: str) -> str:
    """Return the same for all paths that a server which ignores case takes for one."""
    # Java and Windows compare in upper case, where the dotless and the dotted i of Turkish match.
    return path.upper().casefold().replace("i\N{COMBINING DOT ABOVE}", "i")


def without_prefix(prefix: str, path: str) -> str:
    """Return what `strip` leaves of *path*, which begins with *prefix* once both are decoded."""
    slashes = unquote(prefix).count("/") + 1
    parts = _SLASH.split(path, slashes)
    return f"/{parts[-1]}" if len(parts) > slashes else "/"
