"""A synchronous client of the API for the command line: HTTP over the daemon's Unix socket.

Sync. A connection that has given its whole answer is kept for the next call. Imports the standard
library alone and little of it: a command lives for a moment. remote.py, with the ways to
other machines, is loaded only for those.
"""

from __future__ import annotations

from _socket import AF_UNIX, SOCK_STREAM, socket

from swarmlet.client.plainhttp import PIECE_BYTES, Answer, BrokenAnswer, Connection
from swarmlet.util import errorcodes
from swarmlet.util.plainjson import dumps, loads

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing takes 3 ms to load
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from typing import IO, Any, Protocol

    class Transport(Protocol):
        """A way to a daemon on another machine."""

        #: What each request has to carry.
        headers: Mapping[str, str]

        def connect(self) -> socket:
            """Return a local socket that leads there, and is the caller's. Raises Unreachable."""

        def failure(self) -> str:
            """Why the latest connection has ended early, if the transport knows."""


DEFAULT_HOST = "unix:///run/swarmlet/swarmlet.sock"
ADDRESSES = "unix:///path/to/swarmlet.sock, ssh://USER@HOST or https://HOST:PORT"
#: Not the newest: the daemon that runs may be older than this command, until it is restarted.
API_PREFIX = "/v1.50"
#: By this name the daemon tells our command line from Docker's, which expects Docker's quirks.
USER_AGENT = "swarmlet"
CONNECT_SECONDS = 5.0
#: The longest wait for an answer: a change needs the managers to agree, a join its certificate.
ANSWER_SECONDS = 120.0
#: What may stand as it is in a path and in a query (RFC 3986, 2.3).
PLAIN = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-~")


class ClientError(Exception):
    """What the user reads: one line that says what, why and what to do."""


class Unreachable(ClientError):
    """No daemon answers at the address."""


class Refused(ClientError):
    """The daemon said no. *code* is one of util/errorcodes.py."""

    def __init__(self, status: int, message: str, code: str = "") -> None:
        super().__init__(message)
        self.status, self.code = status, code or errorcodes.infer_code(message)

    @property
    def is_overtaken(self) -> bool:
        """Whether it was a change, and another one came first."""
        return self.code == errorcodes.OUT_OF_SEQUENCE


class Client:
    """Calls the API at *host*, `unix:///path` or a path. Values of *query* that are None are left
    out, True is 1, a dict or list becomes JSON, a tuple is given item by item."""

    #: What each path begins with: the version of the API.
    prefix = API_PREFIX

    def __init__(
        self,
        host: str = DEFAULT_HOST,
        *,
        warn: Callable[[str], None] = lambda _: None,
        seconds: float | None = None,
        headers: Mapping[str, str] | None = None,
        transport: Transport | None = None,
    ) -> None:
        """*warn* gets what the daemon says beside an answer; *seconds* is the wait for one.

        *headers* go with every call. With a *transport*, *host* is only a name for messages.
        """
        self._headers = {"User-Agent": USER_AGENT, **(headers or {})}
        self._headers |= transport.headers if transport else {}
        self._transport = transport
        self._seconds = ANSWER_SECONDS if seconds is None else seconds
        self.host = host
        self._warn = warn
        #: The last of those warnings. Empty it before a call to see whether that brings one.
        self.warning = ""
        self._path = "" if transport else socket_path(host)
        self._idle: list[Connection] = []  # taken and given back whole: signals call, too

    def close(self) -> None:
        """Let go of the connections that are kept."""
        while self._idle:
            self._idle.pop().close()

    def get(self, path: str, **query: Any) -> Any:
        return self.call("GET", path, query=query)

    def post(self, path: str, document: Any = None, **query: Any) -> Any:
        return self.call("POST", path, document, query=query)

    def delete(self, path: str, **query: Any) -> Any:
        return self.call("DELETE", path, query=query)

    def call(
        self,
        method: str,
        path: str,
        document: Any = None,
        *,
        query: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Return the answer's JSON, or None if it has no body. Raises ClientError."""
        body = b"" if document is None else dumps(document).encode()
        sent = {"Content-Type": "application/json", **(headers or {})}
        connection, answer = self._ask(method, path, body, query, sent, self._seconds)
        try:
            text = b"".join(connection.body(answer))
        except (OSError, BrokenAnswer) as exc:
            connection.close()
            raise Unreachable(f"the daemon's answer broke off ({exc}); try again") from None
        self._keep(connection, answer)
        if not text.strip():
            return None
        try:
            return loads(text)
        except ValueError:
            raise ClientError(f"{self.host} does not answer as a swarmlet daemon does") from None

    def stream(
        self,
        method: str,
        path: str,
        *,
        body: IO[bytes] | Iterable[bytes] | bytes | None = None,
        pieces: Iterable[bytes] | None = None,
        query: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Iterator[bytes]:
        """Send *body* or *pieces*, and yield what comes back as it comes. Raises ClientError.

        The call is made before the first piece is asked for, so a refusal raises here.
        """
        sent: bytes | Iterable[bytes] = b""
        if body is not None:
            sent = body if isinstance(body, bytes) else _read_on(body)
        sent = sent if pieces is None else pieces
        connection, answer = self._ask(method, path, sent, query, headers or {}, None)
        return _pieces(connection, answer)

    def head(self, target: str, /, **query: Any) -> Mapping[str, str]:
        """Return the headers of the answer, which has no body; names in lower case.

        Raises ClientError.
        """
        connection, answer = self._ask("HEAD", target, b"", query, {}, self._seconds)
        connection.close()
        return answer.headers

    def upgrade(
        self, path: str, document: Any = None, *, query: Mapping[str, Any] | None = None
    ) -> tuple[socket, bytes]:
        """POST, and return the connection, which is a bare stream then, and what came of it yet.

        Raises ClientError.
        """
        body = b"" if document is None else dumps(document).encode()
        sent = {
            "Connection": "Upgrade",
            "Upgrade": "tcp",
            "Content-Type": "application/json",
        }
        connection, answer = self._ask("POST", path, body, query, sent, self._seconds)
        if answer.status != 101:
            connection.close()
            raise ClientError(f"{self.host} does not answer as a swarmlet daemon does")
        connection.sock.settimeout(None)
        return connection.sock, connection.take_rest()

    def _ask(
        self,
        method: str,
        path: str,
        body: bytes | Iterable[bytes],
        query: Mapping[str, Any] | None,
        headers: Mapping[str, str],
        seconds: float | None,
    ) -> tuple[Connection, Answer]:
        connection = self._connection()
        connection.sock.settimeout(seconds)
        target = target_of(path, query or {}, self.prefix)
        try:
            answer = connection.ask(method, target, {**self._headers, **headers}, body)
            if answer.status >= 400:
                said = b"".join(connection.body(answer)) if method != "HEAD" else b""
                raise refusal_of(said, answer.status)
        except BaseException as exc:
            connection.close()
            if isinstance(exc, TimeoutError):
                text = f"the daemon at {self.host} did not answer within {seconds:g} seconds"
                raise Unreachable(f"{text}; see its log, and `swarmlet info`") from None
            if isinstance(exc, OSError | BrokenAnswer):
                if self._transport and (reason := self._transport.failure()):
                    raise Unreachable(reason) from None
                text = f"the daemon at {self.host} closed the connection ({exc})"
                raise Unreachable(f"{text}; see its log, and try again") from None
            raise
        if warning := answer.headers.get("warning"):
            self.warning = warning.partition(" ")[2].partition(" ")[2].strip('"')
            self._warn(self.warning)
        return connection, answer

    def _connection(self) -> Connection:
        while self._idle:
            connection = self._idle.pop()
            if connection.is_fresh():
                return connection
            connection.close()
        return Connection(self.connect())

    def _keep(self, connection: Connection, answer: Answer) -> None:
        if answer.headers.get("connection", "").lower() == "close":
            connection.close()
        else:
            self._idle.append(connection)

    def connect(self) -> socket:
        """Return a connection that is the caller's. Raises Unreachable."""
        if self._transport:
            return self._transport.connect()
        connected = socket(AF_UNIX, SOCK_STREAM)
        connected.settimeout(CONNECT_SECONDS)
        try:
            connected.connect(self._path)
        except OSError as exc:
            connected.close()
            raise Unreachable(unreachable(self.host, exc)) from None
        return connected


def target_of(path: str, query: Mapping[str, Any], prefix: str = API_PREFIX) -> str:
    """Return what a request names: the path with the API's version, and the query."""
    return prefix + _quote(path, b"/:@") + _encode_query(query)


def socket_path(host: str) -> str:
    """Return the path of the socket that *host* names. Raises ClientError."""
    scheme, separator, rest = host.partition("://")
    if not separator:
        if host.startswith("/"):
            return host
        raise ClientError(f"host {host!r} is not an address; write {ADDRESSES}")
    if scheme != "unix" or not rest.startswith("/"):
        raise ClientError(f"host {host!r} cannot be reached; write {ADDRESSES}")
    return rest


def unreachable(host: str, exc: OSError) -> str:
    if isinstance(exc, PermissionError):
        return f"no permission to use {host}; run this as root, or as a member of its group"
    if isinstance(exc, FileNotFoundError | ConnectionRefusedError):
        return (
            f"no daemon at {host}; start it with `swarmlet daemon` (or `systemctl start "
            "swarmlet`), or name another with --host"
        )
    return f"the daemon at {host} cannot be reached: {exc.strerror or exc}"


def _read_on(file: IO[bytes] | Iterable[bytes]) -> Iterator[bytes]:
    if not hasattr(file, "read"):
        yield from file
        return
    while piece := file.read(PIECE_BYTES):
        yield piece


def _pieces(connection: Connection, answer: Answer) -> Iterator[bytes]:
    try:
        yield from connection.body(answer)
    except (OSError, BrokenAnswer) as exc:
        text = f"the daemon's answer broke off ({exc})"
        raise Unreachable(f"{text}; if it was restarted, containers run on: ask again") from None
    finally:
        connection.close()


def _quote(text: str, plain: bytes = b"") -> str:
    """Percent-encode *text* but for what may stand as it is (urllib.parse takes 2 ms to load)."""
    return "".join(
        chr(byte) if byte in PLAIN or byte in plain else f"%{byte:02X}"
        for byte in text.encode(errors="surrogateescape")  # as it was typed: the daemon judges
    )


def _encode_query(query: Mapping[str, Any]) -> str:
    given = {name: value for name, value in query.items() if value is not None}
    pairs = [
        f"{name}={_quote(_encode_value(item))}"
        for name, value in given.items()
        for item in (value if isinstance(value, tuple) else (value,))
    ]
    return f"?{'&'.join(pairs)}" if pairs else ""


def _encode_value(value: Any) -> str:
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, dict | list):
        return dumps(value)
    return str(value)


def refusal_of(text: bytes, status: int) -> Refused:
    """Return why the daemon refused, from the body of its answer."""
    try:
        document = loads(text)
        return Refused(status, str(document["message"]), str(document.get("code", "")))
    except ValueError, KeyError, TypeError:
        reason = f"the daemon answered with status {status} and no reason; see its log"
        return Refused(status, reason)
