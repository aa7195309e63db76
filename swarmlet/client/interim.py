"""A response class for http.client that skips interim responses, such as 103 Early Hints."""

from __future__ import annotations

from http.client import HTTPException, HTTPResponse

INTERIM_MAX = 16


class FinalResponse(HTTPResponse):
    """Skips all interim answers; http.client skips only 100 Continue."""

    def begin(self) -> None:
        for _ in range(INTERIM_MAX + 1):
            super().begin()
            if not 102 <= self.status < 200:
                return
            self.headers = None  # type: ignore[assignment]  # or begin() would read no more
        raise HTTPException(f"more than {INTERIM_MAX} interim answers")
