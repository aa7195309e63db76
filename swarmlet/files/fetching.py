"""A file from a web server: all of it, or the reason why not. Loads TLS, so import it late."""

from __future__ import annotations

from collections.abc import Callable
from email.message import Message
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from swarmlet.files.keys import default_context

PIECE_BYTES = 1 << 16


class NotFetched(Exception):
    """Says why."""


def fetch(url: str, write: Callable[[bytes], object], *, seconds: float) -> Message:
    """Give the file to *write* in pieces, and return its headers. Raises NotFetched.

    *seconds* is how long the server may be silent.
    """
    try:
        request = Request(url, headers={"User-Agent": "swarmlet"})
        with urlopen(request, timeout=seconds, context=default_context()) as answer:
            while piece := answer.read(PIECE_BYTES):
                write(piece)
            if answer.length:  # reading in pieces ends without a word when the connection does
                raise NotFetched(f"the answer broke off, {answer.length} bytes too early")
            headers: Message = answer.headers
            return headers
    except HTTPError as error:
        error.close()
        raise NotFetched(str(error.reason or error)) from None
    except (OSError, ValueError) as error:
        raise NotFetched(str(getattr(error, "reason", None) or error)) from None
    except HTTPException as error:
        raise NotFetched(f"the answer broke off or is not HTTP: {error!r:.200}") from None
