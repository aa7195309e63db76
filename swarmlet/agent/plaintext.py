"""What a program wrote for a terminal, made fit to be quoted in a task's status. Pure."""

from __future__ import annotations

import re

#: Colours and moves of the cursor (ECMA-48's control sequences).
_SEQUENCE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
#: All control characters but the tab and the line feed.
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def plain(text: str) -> str:
    return _CONTROL.sub(" ", _SEQUENCE.sub("", text)).rstrip()
