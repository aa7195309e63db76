"""Writes and reads the warning of a manager that answers from a possibly stale copy of the state.

Pure. Its words are all that tells it from other warnings, also for clients and daemons of other
releases: they stay as they are.
"""

from __future__ import annotations

_BEFORE_REASON = "may be old: "


def write_doubt(manager: str, reason: str) -> str:
    return f"this is what {manager} knew last, and {_BEFORE_REASON}{reason}"


def read_doubt(warning: str) -> str:
    """Return why the answer may be old; "" if *warning* is about something else."""
    return warning.partition(_BEFORE_REASON)[2]
