"""A file from a web server: all of it, or the reason why not. Loads TLS, so import it late."""

from __future__ import annotations

import socket
import ssl
import zlib
from base64 import b64encode
from collections.abc import Callable, Mapping
from email.message import Message
from functools import partial
from gzip import GzipFile
from http.client import HTTPS_PORT, HTTPConnection, HTTPException, HTTPResponse, InvalidURL
from string import punctuation
from urllib.error import HTTPError
from urllib.parse import quote, unquote_to_bytes, urlsplit
from urllib.request import (
    BaseHandler,
    HTTPHandler,
    HTTPSHandler,
    ProxyHandler,
    Request,
    build_opener,
)

from swarmlet.files.nestedtls import NestedTls
from swarmlet.files.tlskeys import default_context

PIECE_BYTES = 1 << 16
#: Answers before the final one, such as 103 Early Hints.
INTERIM_MAX = 16


class NotFetched(Exception):
    """Says why."""


class FinalResponse(HTTPResponse):
    """Skips all interim answers; http.client skips only 100 Continue."""

    def begin(self) -> None:
        for _ in range(INTERIM_MAX + 1):
            super().begin()
            if not 102 <= self.status < 200:
                return
            self.headers = None  # type: ignore[assignment]  # or begin() would read no more
        raise HTTPException(f"more than {INTERIM_MAX} interim answers")


#: Connects to a host and a port within so many seconds, in the place of create_connection().
Dial = Callable[[tuple[str, int], float], socket.socket]
#: Gives that for a URL; None for a plain connection.
DialOf = Callable[[str], Dial | None]


class _Plain(HTTPConnection):
    response_class = FinalResponse

    def __init__(self, host: str, *, timeout: float, dial: Dial | None) -> None:
        super().__init__(host, timeout=timeout)
        if dial is not None:
            self._create_connection = lambda address, *_: dial(address, timeout)


class _Secure(_Plain):
    default_port = HTTPS_PORT

    def __init__(
        self, host: str, *, timeout: float, dial: Dial | None, trust: ssl.SSLContext, server: str
    ) -> None:
        super().__init__(host, timeout=timeout, dial=dial)
        self._trust, self._server = trust, server

    def connect(self) -> None:
        super().connect()
        if isinstance(self.sock, ssl.SSLSocket):
            self.sock = NestedTls(self.sock, self._trust, self._server)
        else:
            self.sock = self._trust.wrap_socket(self.sock, server_hostname=self._server)


class _Handler(HTTPHandler, HTTPSHandler):
    def __init__(self, dial_of: DialOf) -> None:
        self._trust, self._dial_of = default_context(), dial_of
        super().__init__(context=self._trust)

    def http_open(self, req: Request) -> HTTPResponse:
        return self.do_open(partial(_Plain, dial=self._dial_of(req.full_url)), req)

    def https_open(self, req: Request) -> HTTPResponse:
        dial, server = self._dial_of(req.full_url), urlsplit(req.full_url).hostname or ""
        return self.do_open(partial(_Secure, dial=dial, trust=self._trust, server=server), req)


#: Gives for a URL the `HOST:PORT` of its proxy, "" for none, and headers for that.
ProxyOf = Callable[[str], tuple[str, Mapping[str, str]]]


class _Proxies(ProxyHandler):
    """In the place of urllib's own, which hands a proxy's password on with a redirect."""

    def __init__(self, proxy_of: ProxyOf) -> None:
        super().__init__({})
        self._proxy_of = proxy_of

    def http_open(self, request: Request) -> None:
        proxy, headers = self._proxy_of(request.full_url)
        if proxy:
            request.set_proxy(proxy, "http")
            for name, value in headers.items():
                request.add_unredirected_header(name, value)

    https_open = http_open


class _Login(BaseHandler):
    """Sends the user and password of *url* to its own server, wherever redirects lead."""

    def __init__(self, url: str) -> None:
        self._parts = urlsplit(url)
        self._server = urlsplit(_as_sent(url))[:2]

    def http_request(self, request: Request) -> Request:
        user, password = self._parts.username, self._parts.password or ""
        if user is not None and urlsplit(request.full_url)[:2] == self._server:
            word = b64encode(unquote_to_bytes(f"{user}:{password}")).decode()
            request.add_unredirected_header("Authorization", f"Basic {word}")
        return request

    https_request = http_request


def _as_sent(url: str) -> str:
    """Return *url* without its login, and with escapes for what no request line may have."""
    try:
        parts = urlsplit(url)
    except ValueError:  # its text quotes the login
        raise NotFetched("the host is wrong, or the login needs escapes such as %5B") from None
    path, query = quote(parts.path, punctuation), quote(parts.query, punctuation)
    return parts._replace(netloc=parts.netloc.rpartition("@")[2], path=path, query=query).geturl()


def fetch(
    url: str,
    write: Callable[[bytes], object],
    *,
    seconds: float,
    proxy_of: ProxyOf | None = None,
    dial_of: DialOf = lambda _: None,
) -> Message:
    """Give the file to *write* in pieces, and return its headers. Raises NotFetched.

    *seconds* is how long the server may be silent. Without *proxy_of*, urllib finds proxies.
    """
    try:
        request = Request(_as_sent(url), headers={"User-Agent": "swarmlet"})
        proxies = _Proxies(proxy_of) if proxy_of else ProxyHandler()
        opener = build_opener(proxies, _Handler(dial_of), _Login(url))
        with opener.open(request, timeout=seconds) as answer:
            # Object stores send a file as it was uploaded, whatever the client accepts.
            is_packed = answer.headers.get("Content-Encoding", "").lower() == "gzip"
            body = GzipFile(fileobj=answer) if is_packed else answer
            while piece := body.read(PIECE_BYTES):
                write(piece)
            if answer.length:  # reading in pieces ends without a word when the connection does
                raise NotFetched(f"the answer broke off, {answer.length} bytes too early")
            headers: Message = answer.headers
            return headers
    except HTTPError as error:
        error.close()
        raise NotFetched(str(error.reason or error)) from None
    except (OSError, ValueError, EOFError, zlib.error) as error:
        raise NotFetched(str(getattr(error, "reason", None) or error)) from None
    except InvalidURL:  # its text has what it took for the port, which may be half a password
        raise NotFetched("the host or port is wrong; in a password write / as %2F") from None
    except HTTPException as error:
        raise NotFetched(f"the answer broke off or is not HTTP: {error!r:.200}") from None
