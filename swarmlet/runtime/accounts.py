"""The lines of an image's /etc/passwd and /etc/group. Pure; the zygote imports it."""

from __future__ import annotations

PASSWD, GROUP = "/etc/passwd", "/etc/group"
#: Of each file, the fields up to its last id, and all.
_FIELDS = {PASSWD: (4, 7), GROUP: (3, 4)}


def entries_of(path: str, text: str) -> list[list[str]]:
    """Return the lines of that file, split, each with all of its fields.

    Dockerfiles write such lines by hand, and Docker takes them without the fields after the ids.
    """
    needed, fields = _FIELDS[path]
    lines = (line.strip().split(":") for line in text.splitlines())
    entries = (line for line in lines if len(line) >= needed and not line[0].startswith("#"))
    return [entry + [""] * (fields - len(entry)) for entry in entries]
