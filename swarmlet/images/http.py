"""The HTTP/1.1 client for the internet: h11 over Trio, with TLS, proxies, keep-alive and redirects.

It is loaded when a registry or a download first needs it. httpcore was tried in its place: a large
download took 1.8 times the CPU time with TLS and 2.8 times without, and its import 2.8 MB.

Every wait has a limit, and so has every body that is read whole. A failure of the network or of the
protocol is a RegistryUnavailable, which trying again may cure; an invalid certificate is a
RegistryError, which it does not.
"""

from __future__ import annotations

import os
import re
import select
import socket
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, suppress
from functools import partial
from string import punctuation
from urllib.parse import quote, urljoin, urlsplit

import h11
import trio

from swarmlet.files.urls import hide_logins
from swarmlet.images.errors import NeverReached, RegistryError, RegistryUnavailable, WithoutTls
from swarmlet.images.proxies import Proxy, find_proxy
from swarmlet.images.transfer import Take, wait_for_file
from swarmlet.images.tunnels import open_tunnel
from swarmlet.streams.tls import TlsStream
from swarmlet.util.httpstream import FAULTS, ClientStream
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import leaf_of

#: Seconds for a connection with its TLS handshake, and for each next piece of an answer.
CONNECT_TIMEOUT = 10.0
READ_TIMEOUT = 30.0
#: The time for an answer to begin doubles up to this when it has passed: a registry that is a cache
#: may first fetch or scan a whole layer.
HEAD_TIMEOUT_MAX = 300.0
#: Bytes of an upload that have to leave in that time. Several uploads may share a thin line.
UPLOAD_BYTES = 64 << 10
#: Seconds that a server has for its answer to an upload: some copy it elsewhere before they say so.
STORE_TIMEOUT = 300.0
#: Seconds in which a server that broke off an upload may still be heard to say why.
LAST_WORDS = 1.0
REDIRECTS_MAX = 10
REDIRECTS = frozenset({301, 302, 303, 307, 308})
#: Connections that wait for another request, in all.
IDLE_MAX = 4

#: Bytes of a body from which on a thread reads it for less than another connection costs.
POUR_MIN = 1 << 20
#: Bytes that the thread reads at once: they stay in the processor's cache while they are summed.
POUR_BYTES = 128 << 10

#: Headers that may come several times and mean one list then (RFC 9110, 5.3).
LISTS = frozenset({"www-authenticate"})


_HOST = re.compile(r"[A-Za-z0-9._:-]+")


@dataclass(frozen=True, slots=True)
class Origin:
    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}"

    @property
    def authority(self) -> str:
        """The host, with its port unless that is the usual one."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        default = {"http": 80, "https": 443}[self.scheme]
        return host + ("" if self.port == default else f":{self.port}")


def split_url(url: str) -> tuple[Origin, str]:
    """Return where *url* leads and what to ask for there. Raises RegistryError."""
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise RegistryError(f"{hide_logins(url)[:200]!r} is not an address") from None
    host = parts.hostname or ""
    if parts.scheme not in ("http", "https") or not _HOST.fullmatch(host):
        raise RegistryError(f"{hide_logins(url)[:200]!r} is not an address of a web server")
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    if not target.isascii() or not target.isprintable() or " " in target:
        raise RegistryError(f"{hide_logins(url)[:200]!r} is not an address")
    default = 80 if parts.scheme == "http" else 443
    return Origin(parts.scheme, host, port or default), target


def join_url(url: str, location: str) -> str:
    """Return where *location* in an answer from *url* leads. Raises RegistryError."""
    try:
        # Servers leave blanks and UTF-8 in it. Latin-1 gives the header's bytes back.
        return urljoin(url, quote(location, safe=punctuation, encoding="latin-1"))
    except ValueError:
        raise RegistryError(f"{hide_logins(location)[:200]!r} is not an address") from None


@dataclass(slots=True)
class Response:
    """An answer whose body is still to be read.

    A worker thread can *pour* a large one: it gives the body to a function until that breaks off,
    with *poured* bytes. The chunks are over then.
    """

    status: int
    headers: Mapping[str, str]
    url: str
    chunks: AsyncGenerator[bytes]
    pour: Callable[[Take], None] | None = None
    poured: int = 0
    reason: str = ""

    async def read(self, bytes_max: int) -> bytes:
        """Return the whole body. Raises RegistryError when it is longer than *bytes_max*."""
        data = b""
        async for chunk in self.chunks:
            data += chunk
            if len(data) > bytes_max:
                raise RegistryError(f"{self.url} answered with more than {bytes_max} bytes")
        return data


@dataclass(frozen=True, slots=True)
class Upload:
    """A body of *size* bytes that is read while it is sent, and once more if it is sent again."""

    size: int
    opened: Callable[[], AbstractAsyncContextManager[AsyncIterator[bytes]]]


class _Https(TlsStream):
    """Not trio.SSLStream, which gives one record for each turn of the loop."""

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        try:
            return await super().receive_some(max_bytes)
        except trio.BrokenResourceError as error:
            # Servers close without TLS's farewell, and HTTP knows itself where a body ends.
            cause = error.__cause__
            if isinstance(cause, ssl.SSLEOFError) or "UNEXPECTED_EOF" in str(cause):
                return b""
            raise


class _Connection(ClientStream):
    """*proxy* passes on each request; one that only passes on bytes is not named here."""

    def __init__(self, origin: Origin, stream: trio.abc.Stream, proxy: Proxy | None = None) -> None:
        super().__init__(stream)
        self.origin = origin
        self.proxy = proxy
        self.is_used = False
        self.is_poured = False
        self.read_timeout: float | None = None  # in place of READ_TIMEOUT


class HttpClient:
    """Owned by one user at a time. *tls* gives the context for a host.

    *advice* says what to do about a certificate that does not hold, *way_out* about a host that
    cannot be reached. *may_lack_tls* tells to which hosts a redirect may leave TLS.
    *resolve* gives the addresses of a server, or raises to keep a request or a redirect from it.
    """

    def __init__(
        self,
        tls: Callable[[Origin], ssl.SSLContext],
        *,
        advice: str = "",
        way_out: str = "",
        connect_timeout: float = CONNECT_TIMEOUT,
        read_timeout: float | None = None,
        may_lack_tls: Callable[[str], bool] | None = None,
        resolve: Callable[[Origin], Awaitable[list[str]]] | None = None,
    ) -> None:
        self._resolve = resolve
        self._may_lack_tls = may_lack_tls
        self._tls = tls
        self._advice = advice
        self._way_out = way_out
        self._connect_timeout = connect_timeout
        self._read_timeout = read_timeout
        self._head_timeout = read_timeout or READ_TIMEOUT
        self._answered: set[Origin] = set()
        self._idle: list[_Connection] = []
        self.only_at: dict[str, frozenset[str]] = {}  # addresses that a name must lead to

    async def aclose(self) -> None:
        while self._idle:
            await trio.aclose_forcefully(self._idle.pop().stream)

    @asynccontextmanager
    async def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | Upload = b"",
        *,
        is_secret: bool = False,
    ) -> AsyncIterator[Response]:
        """Ask for *url*, through redirects, and give the answer while the `with` lasts.

        Credentials do not follow a redirect to another origin, nor does a body that *is_secret*.
        """
        sent = dict(headers)
        for _ in range(REDIRECTS_MAX + 1):
            origin, target = split_url(url)
            connection, response = await self._ask(method, origin, target, sent, body, url)
            async with self._kept(connection), aclosing(response.chunks):
                if response.status not in REDIRECTS or "location" not in response.headers:
                    yield response
                    return
            url = join_url(url, response.headers["location"])
            following, _ = split_url(url)
            if origin.scheme == "https" and following.scheme != "https":
                refusal = f"{origin} redirects to {following}, which has no TLS"
                if self._may_lack_tls is None:
                    raise RegistryError(refusal)
                if not self._may_lack_tls(following.authority):
                    raise RegistryError(f"{refusal}; name that in insecure-registries to allow it")
            if following != origin:
                if is_secret:
                    raise RegistryError(f"{origin} redirects a login to {following}")
                sent.pop("authorization", None)
        raise RegistryError(
            f"{hide_logins(url)[:200]} is behind more than {REDIRECTS_MAX} redirects"
        )

    async def _ask(
        self,
        method: str,
        origin: Origin,
        target: str,
        headers: Mapping[str, str],
        body: bytes | Upload,
        url: str,
    ) -> tuple[_Connection, Response]:
        while True:
            connection = await self._connect(origin, uploads=isinstance(body, Upload))
            connection.read_timeout = self._read_timeout
            was_used, seconds = connection.is_used, self._head_timeout
            try:
                response = await _exchange(connection, method, target, headers, body, url, seconds)
            except BaseException as error:
                await trio.aclose_forcefully(connection.stream)
                if was_used and isinstance(error, FAULTS) and isinstance(body, bytes):
                    continue  # the server had closed it while it was idle
                if isinstance(error, trio.TooSlowError):
                    self._head_timeout = min(2 * seconds, HEAD_TIMEOUT_MAX)
                if isinstance(error, (*FAULTS, trio.TooSlowError)):
                    raise RegistryUnavailable(f"{origin} did not answer: {_why(error)}") from error
                raise
            self._answered.add(origin)
            return connection, response

    async def _connect(self, origin: Origin, *, uploads: bool = False) -> _Connection:
        for connection in self._idle:
            # Tinyproxy closes after each answer without saying so, and an upload is not repeated.
            if connection.origin == origin and not (uploads and connection.proxy):
                self._idle.remove(connection)
                return connection
        proxy = find_proxy(origin.scheme, origin.host, origin.port, os.environ)
        try:
            with trio.fail_after(self._connect_timeout):
                at = proxy or origin
                plain = await self._open_tcp(origin, proxy)
                await self._check_address(plain, at.host)
                stream: trio.abc.Stream = plain
                if proxy and proxy.has_tls:
                    stream = await self._secure_proxy(plain, proxy)
                if proxy and (origin.scheme == "https" or proxy.is_socks):
                    await open_tunnel(stream, proxy, origin.host, origin.port)
                if origin.scheme == "https":
                    stream = await self._secure(stream, origin)
        except (*FAULTS, trio.TooSlowError, UnicodeError) as error:
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                raise RegistryError(
                    f"the certificate of {origin} does not hold: {error.__cause__.verify_message};"
                    f" {self._advice}"
                ) from error
            if _is_not_tls(error.__cause__):
                raise WithoutTls(
                    f"{origin} does not speak TLS; name it in insecure-registries if it has none"
                ) from error
            through = f" through the {proxy}" if proxy else ""
            raise (RegistryUnavailable if origin in self._answered else NeverReached)(
                f"{origin} cannot be reached{through}: {_why(error)}{self._way_out}"
            ) from error
        passes_requests = proxy and origin.scheme == "http" and not proxy.is_socks
        return _Connection(origin, stream, proxy if passes_requests else None)

    async def _open_tcp(self, origin: Origin, proxy: Proxy | None) -> trio.SocketStream:
        if proxy is not None:
            if self._resolve is not None:
                with suppress(socket.gaierror):  # only the proxy may know names of the outside
                    await self._resolve(origin)
            return await trio.open_tcp_stream(proxy.host, proxy.port)
        # The name is not resolved a second time: that answer could be another one.
        *first, last = await self._resolve(origin) if self._resolve else [origin.host]
        for address in first:
            with suppress(OSError), trio.move_on_after(self._connect_timeout / (len(first) + 1)):
                return await trio.open_tcp_stream(address, origin.port)
        return await trio.open_tcp_stream(last, origin.port)

    async def _check_address(self, stream: trio.SocketStream, host: str) -> None:
        if host in self.only_at and stream.socket.getpeername()[0] not in self.only_at[host]:
            await trio.aclose_forcefully(stream)
            raise RegistryError(f"{host} has another address than a moment ago; try again")

    async def _secure_proxy(self, stream: trio.SocketStream, proxy: Proxy) -> trio.abc.Stream:
        """What is wrong with its TLS must not be taken for the registry's."""
        try:
            return await self._secure(stream, Origin("https", proxy.host, proxy.port))
        except trio.BrokenResourceError as error:
            if isinstance(cause := error.__cause__, ssl.SSLCertVerificationError):
                why = f"the certificate of the {proxy} does not hold: {cause.verify_message}"
                raise RegistryError(f"{why}; add its CA to those of this host") from error
            if _is_not_tls(cause):
                raise RegistryError(f"the {proxy} does not speak TLS; write http://") from error
            raise

    async def _secure(self, stream: trio.abc.Stream, origin: Origin) -> trio.abc.Stream:
        try:
            # To read the host's CAs takes a tenth of a second.
            context = await trio.to_thread.run_sync(self._tls, origin)
            secured = (
                _Https(stream, context, server_hostname=origin.host)
                if isinstance(stream, trio.SocketStream)
                # Within the TLS to a proxy: ours needs a socket.
                else trio.SSLStream(
                    stream, context, server_hostname=origin.host, https_compatible=True
                )
            )
            await secured.do_handshake()
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return secured

    @asynccontextmanager
    async def _kept(self, connection: _Connection) -> AsyncIterator[None]:
        """Keep the connection for the next request when this one was finished, or close it."""
        try:
            yield
        finally:
            protocol = connection.protocol
            if protocol.their_state is h11.SEND_BODY and protocol.our_state is h11.DONE:
                # The answer to HEAD is complete, but its end was not read yet.
                with suppress(h11.RemoteProtocolError):
                    protocol.next_event()
            if protocol.our_state is protocol.their_state is h11.DONE and (
                len(self._idle) < IDLE_MAX
            ):
                protocol.start_next_cycle()
                connection.is_used = True
                self._idle.append(connection)
            else:
                await trio.aclose_forcefully(connection.stream)


async def _exchange(
    connection: _Connection,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes | Upload,
    url: str,
    seconds: float,
) -> Response:
    """Send a request and receive the head of its answer."""
    sent = {"host": connection.origin.authority, "user-agent": "swarmlet"}
    sent |= {"accept-encoding": "identity", **headers}  # without it a server may compress
    if connection.proxy:
        target = f"{connection.origin}{target}"
        sent |= connection.proxy.headers
    if method not in ("GET", "HEAD"):
        sent["content-length"] = str(len(body) if isinstance(body, bytes) else body.size)
    events: list[h11.Event] = [
        h11.Request(method=method, target=target, headers=list(sent.items()))
    ]
    if isinstance(body, bytes):
        events += [h11.Data(body)] if body else []
        events.append(h11.EndOfMessage())
    ends_upload = method == "PUT" and not body
    with trio.fail_after(STORE_TIMEOUT if ends_upload else seconds):
        await connection.send(*events)
        if isinstance(body, bytes):
            event = await connection.receive_head()
    if isinstance(body, Upload):
        event = await _send_upload(connection, body)
    received: dict[str, str] = {}
    for raw, value in event.headers:  # h11 gives the names in small letters
        name, text = raw.decode("ascii"), value.decode("latin-1")
        if name in LISTS and name in received:
            text = f"{received[name]}, {text}"
        received[name] = text
    response = Response(event.status_code, received, url, _body(connection))
    response.reason = event.reason.decode("latin-1")
    length = received.get("content-length", "")
    is_plain = (
        isinstance(connection.stream, trio.SocketStream) and "transfer-encoding" not in received
    )
    if is_plain and is_number(length) and int(length) >= POUR_MIN and method == "GET":
        response.pour = partial(_pour, connection, response, int(length))
    return response


def _pour(connection: _Connection, response: Response, size: int, take: Take) -> None:
    """Give *take* the *size* bytes of the body as far as they come, and no others.

    A turn of the loop for each piece, and the copies on the way through h11, cost four times as
    much as the bytes themselves.
    """
    connection.is_poured = True
    assert isinstance(connection.stream, trio.SocketStream)
    file, buffer = connection.stream.socket.fileno(), memoryview(bytearray(POUR_BYTES))
    early, _ = connection.protocol.trailing_data  # what came with the head
    piece = memoryview(early)[:size]
    while True:
        take(piece)
        response.poured += len(piece)
        if response.poured == size:
            return
        try:
            count = _read_into(file, buffer[: size - response.poured])
        except OSError:
            return
        if not count:
            return
        piece = buffer[:count]


def _read_into(file: int, buffer: memoryview) -> int:
    while True:
        try:
            return os.readv(file, [buffer])
        except BlockingIOError:
            wait_for_file(file, select.POLLIN)


async def _send_upload(
    connection: _Connection, body: Upload
) -> h11.Response | h11.InformationalResponse:
    """Send *body* and return the answer, which may come before the end of *body*.

    A server that refuses it (too large, not allowed) says so early, and closes the connection.
    """
    answers: list[h11.Response | h11.InformationalResponse] = []
    failures: list[Exception] = []

    async def listen() -> None:
        try:
            answers.append(await connection.receive_head())
        except FAULTS as error:
            failures.append(error)
        nursery.cancel_scope.cancel()

    async def send(event: h11.Data | h11.EndOfMessage) -> None:
        with trio.fail_after(READ_TIMEOUT):
            await connection.send(event)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        try:
            async with body.opened() as chunks:
                async for chunk in chunks:
                    for at in range(0, len(chunk), UPLOAD_BYTES):
                        await send(h11.Data(chunk[at : at + UPLOAD_BYTES]))
            await send(h11.EndOfMessage())
            with trio.fail_after(STORE_TIMEOUT):
                await trio.sleep_forever()
        except FAULTS as error:
            failures.append(error)
            await trio.sleep(LAST_WORDS)
        except Exception as error:
            failures.append(error)
        nursery.cancel_scope.cancel()
    if answers:
        return answers[0]
    raise failures[0]


async def _body(connection: _Connection) -> AsyncGenerator[bytes]:
    if connection.is_poured:
        raise RegistryUnavailable(f"{connection.origin} broke off")
    while True:
        try:
            with trio.fail_after(connection.read_timeout or READ_TIMEOUT):
                data = await connection.receive_data()
        except (*FAULTS, trio.TooSlowError) as error:
            raise RegistryUnavailable(f"{connection.origin} broke off: {_why(error)}") from error
        if not data:
            return
        yield data


def _is_not_tls(cause: BaseException | None) -> bool:
    """Not a subclass, for a server that just closed; nor an alert, which is said in TLS."""
    if type(cause) is not ssl.SSLError:
        return False
    return not (getattr(cause, "reason", None) or "").startswith(("TLSV1", "SSLV3_ALERT"))


def _why(error: BaseException) -> str:
    if isinstance(error, trio.TooSlowError):
        return "it took too long"
    if isinstance(error, UnicodeError):  # of the resolver, for one such as "a..b"
        return "no host can have that name"
    cause = leaf_of(error.__cause__ or error)
    text = getattr(cause, "strerror", None) or str(cause) or type(error).__name__
    # Trio's: "Error connecting to ('10.0.0.2', 5000): Connection refused".
    return text.rpartition(": ")[2] if text.startswith("Error connecting to ") else text
