"""Hints for a client while it builds, in BuildKit's messages. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarmlet.build.hints import Hint
from swarmlet.build.kit.protocol import control


def warn_of(hints: Sequence[Hint]) -> Any:
    """Return the message that tells a client of *hints* while it builds."""
    return control["StatusResponse"](
        warnings=[
            control["VertexWarning"](
                level=1, short=f"{hint.rule}: {hint.text} (line {hint.line})".encode()
            )
            for hint in hints
        ]
    )
