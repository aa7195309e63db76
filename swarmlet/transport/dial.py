"""The calling side of a connection: TCP, TLS, the peer's identity, and whether it admits us."""

from __future__ import annotations

import ssl
from collections.abc import Callable

import trio

from swarmlet.identity import BadCertificate, NodeCertificate, Refused
from swarmlet.streams import tcp as tcpinfo
from swarmlet.streams.addresses import format_address
from swarmlet.streams.tcp import keep_alive
from swarmlet.streams.tls import TlsStream
from swarmlet.transport.errors import (
    BROKEN,
    ConnectFailed,
    PeerRefused,
    Unreachable,
    WrongPeer,
    explain_silence,
    explain_tcp,
    explain_timeout,
    explain_tls,
)
from swarmlet.transport.protocols import HANDSHAKE_ROUND_TRIPS, TCP_ROUND_TRIPS, Protocol
from swarmlet.util.codec import BadMessage

# The server's first words on every connection: come in, or why not.
#
#     verdict = length (2 bytes, big endian) text
#     text    = nothing: admitted, the protocol begins
#             | reason, space, what to do (UTF-8)
#
# It stands below all protocols and codecs, so that any version understands any other's refusal. TLS
# alone could only hang up: under 1.3 a client has finished its handshake before the server has
# looked at its certificate.


TEXT_BYTES_MAX = 1024


def encode_verdict(reason: str = "", text: str = "") -> bytes:
    """Return the bytes that admit a peer, or that refuse it for *reason*."""
    body = f"{reason} {text}".encode()[:TEXT_BYTES_MAX] if reason else b""
    return len(body).to_bytes(2, "big") + body


async def receive_verdict(stream: trio.abc.ReceiveStream) -> None:
    """Read the verdict and not a byte more. Returns when we are admitted.

    Raises:
        PeerRefused: with the peer's own words.
        BadMessage: the peer sent no verdict.
        trio.BrokenResourceError: it hung up.
    """
    length = int.from_bytes(await _receive_exactly(stream, 2), "big")
    if not length:
        return
    if length > TEXT_BYTES_MAX:
        raise BadMessage(f"a verdict of {length} bytes; at most {TEXT_BYTES_MAX} are read")
    reason, _, text = (
        (await _receive_exactly(stream, length)).decode("utf-8", "replace").partition(" ")
    )
    raise PeerRefused(reason, printable(text))


async def _receive_exactly(stream: trio.abc.ReceiveStream, count: int) -> bytes:
    received = b""
    while len(received) < count:
        chunk = await stream.receive_some(count - len(received))
        if not chunk:
            raise trio.BrokenResourceError("the peer hung up")
        received += chunk
    return received


def printable(text: str) -> str:
    """A text from outside ends up on a terminal: it must not move its cursor."""
    return "".join(c if c.isprintable() else "?" for c in text)


async def dial(
    address: tuple[str, int],
    context: ssl.SSLContext,
    protocol: Protocol,
    *,
    check: Callable[[NodeCertificate], None],
    within: float,
    round_trip: float | None = 0.0,
) -> tuple[TlsStream, NodeCertificate]:
    """Connect to *address* and return the stream once its owner has admitted us.

    *check* looks at the certificate that answered, before anything is said to its owner, and
    raises Refused to hang up.

    *within* is the time on a LAN; a long line has its round trips besides. *round_trip* is what
    is known of those beforehand, or None if *within* is all that there is.

    Raises:
        ConnectFailed: or one of its kinds; nothing is left open.
    """
    tcp: trio.SocketStream | None = None
    began = trio.current_time()
    with trio.move_on_after(within + TCP_ROUND_TRIPS * (round_trip or 0.0)) as scope:
        try:
            tcp = await trio.open_tcp_stream(*address)
        except (OSError, UnicodeError) as exc:  # the second for a name such as "a..b"
            raise explain_tcp(address, exc) from exc
        if round_trip is not None:
            scope.deadline += HANDSHAKE_ROUND_TRIPS * tcpinfo.round_trip(tcp)
        return await _enter(tcp, address, context, protocol, check)
    raise explain_timeout(address, round(scope.deadline - began, 1), stalled=tcp is not None)


async def _enter(
    tcp: trio.SocketStream,
    address: tuple[str, int],
    context: ssl.SSLContext,
    protocol: Protocol,
    check: Callable[[NodeCertificate], None],
) -> tuple[TlsStream, NodeCertificate]:
    keep_alive(tcp)
    stream = TlsStream(tcp, context)
    try:
        await _shake_hands(stream, address)
        certificate = _identify(stream, address, protocol, check)
        await _wait_admitted(stream, address)
    except BaseException:
        # The other end is not, or not yet, a peer: close without a farewell.
        await trio.aclose_forcefully(stream)
        raise
    return stream, certificate


async def _shake_hands(stream: TlsStream, address: tuple[str, int]) -> None:
    try:
        await stream.do_handshake()
    except BROKEN as exc:
        raise explain_tls(address, exc) from exc


def _identify(
    stream: TlsStream,
    address: tuple[str, int],
    protocol: Protocol,
    check: Callable[[NodeCertificate], None],
) -> NodeCertificate:
    where = format_address(address)
    if stream.selected_alpn_protocol() != protocol:
        raise Unreachable(
            f"what answers at {where} does not speak {protocol}: it is another program, or a "
            "swarmlet of another version"
        )
    der = stream.peer_certificate()
    try:
        certificate = NodeCertificate.from_der_untrusted(der or b"")
        check(certificate)
    except BadCertificate as exc:
        raise WrongPeer(f"what answers at {where} is not a swarmlet node: {exc}") from exc
    except Refused as exc:
        raise WrongPeer(f"{where}: {exc.text}") from exc
    return certificate


async def _wait_admitted(stream: TlsStream, address: tuple[str, int]) -> None:
    try:
        await receive_verdict(stream)
    except BadMessage as exc:
        raise Unreachable(
            f"what answers at {format_address(address)} is not a swarmlet node of this kind: {exc}"
        ) from exc
    except ConnectFailed:  # its own words; an OSError too, so it goes first
        raise
    except BROKEN as exc:
        raise explain_silence(address, exc) from exc
