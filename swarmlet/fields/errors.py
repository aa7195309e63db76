"""The error for a value that a user, a client or a document gave."""

from __future__ import annotations


class SpecError(ValueError):
    """The user asked for something invalid: *path* says where, *reason* what to do."""

    error_code = ""

    def __init__(self, path: str = "", reason: str | None = None) -> None:
        if reason is None:  # one text, as other exceptions take it
            path, reason = "", path
        super().__init__(f"{path}: {reason}" if path else reason)
        self.path = path
        self.reason = reason
