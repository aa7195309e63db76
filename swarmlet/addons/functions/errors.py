"""Why a call is not answered by its function: a status of HTTP, and what to do."""

from __future__ import annotations

from swarmlet.client.sync import ClientError


class CallFailed(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def why_failed(function: str, exc: CallFailed | ClientError) -> tuple[int, str]:
    """Return the status and the text for the caller of *function*."""
    if isinstance(exc, CallFailed):
        return exc.status, str(exc)
    return 503, f"function {function} cannot be reached: {exc}"
