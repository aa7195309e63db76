"""Health checks that are a URL: asked from within the container's network, which needs no client.

A shell. The rules are Kubernetes': HTTP is healthy from 200 to 399, a certificate is not verified,
and gRPC is its health protocol without TLS.
"""

from __future__ import annotations

import os
import re
import ssl
from contextlib import suppress
from functools import cache

import trio

from swarmlet.engine.health.config import LOOPBACK, CheckedAddress
from swarmlet.network.sockets import bound_addresses, connect_inside

#: Between two tries of a hook whose server does not listen yet.
RETRY_SECONDS = 0.2
#: Of an HTTP answer: its first line is looked at.
STATUS_BYTES_MAX = 1024
#: Of the interim answers before it, such as 103 Early Hints.
INTERIM_BYTES_MAX = 1 << 16
INTERIM = re.compile(rb"HTTP/1\.[01] 10[023]\b")
#: Of all that a server of gRPC sends up to its answer, which has 7.
GRPC_BYTES_MAX = 1 << 16
#: HTTP/2 (RFC 9113): the client's first bytes, kinds of frames, and their flags.
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS = 0, 1, 3, 4
END_STREAM, ACK, END_HEADERS, PADDED = 1, 1, 4, 8
#: grpc.health.v1.HealthCheckResponse, as protobuf writes it.
STATUSES = {b"": "UNKNOWN", b"\x08\x01": "SERVING", b"\x08\x02": "NOT_SERVING"}


async def ask_url(pid: int, asked: CheckedAddress) -> tuple[int, str]:
    """Return 0 or 1, and what was answered to a client beside process *pid*."""
    try:
        async with await _connect(pid, asked) as stream:
            if asked.scheme == "tcp":
                return 0, "connected"
            if asked.scheme == "grpc":
                return await _ask_grpc(stream, asked)
            status, line = await _ask_http(stream, asked)
            return int(not 200 <= status < 400), line
    except (OSError, trio.BrokenResourceError) as failure:
        return 1, f"{asked.host}:{asked.port}: {_reason(failure)}"


async def call_url(pid: int, asked: CheckedAddress, *, waits: bool) -> tuple[int, str]:
    """The same for a hook, to which any HTTP status is good. It *waits* for a closed port."""
    while True:
        try:
            async with await _connect(pid, asked) as stream:
                status, line = await _ask_http(stream, asked)
                return int(not status), line
        except (OSError, trio.BrokenResourceError) as failure:
            if not (waits and isinstance(failure, ConnectionRefusedError)):
                return 1, f"{asked.host}:{asked.port}: {_reason(failure)}"
        await trio.sleep(RETRY_SECONDS)


async def _connect(pid: int, asked: CheckedAddress) -> trio.SocketStream:
    """Kubernetes asks at a pod's address, so many a pod listens only there. Raises OSError."""
    try:
        return await connect_inside(pid, asked.host, asked.port)
    except ConnectionRefusedError:
        for address in () if asked.names_host else await bound_addresses(pid, asked.port):
            if not address.startswith("127."):  # a resolver: ours, or that of the host
                with suppress(OSError):
                    return await connect_inside(pid, address, asked.port)
        raise


def _reason(failure: BaseException) -> str:
    while failure.__cause__ is not None:
        failure = failure.__cause__
    if isinstance(failure, ssl.SSLError):
        return f"TLS has failed: {(failure.reason or 'hung up').lower().replace('_', ' ')}"
    return os.strerror(getattr(failure, "errno", None) or 0)


@cache
def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # No certificate is made for a container's loopback.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _ask_http(stream: trio.abc.Stream, asked: CheckedAddress) -> tuple[int, str]:
    """Return the status, or 0 if there is none, and its line."""
    if asked.scheme == "https":
        # Some servers have no certificate for a client that names no host.
        name = "localhost" if asked.url.startswith("https://localhost") else None
        stream = trio.SSLStream(stream, _context(), server_hostname=name, https_compatible=True)
    await stream.send_all(_http_request(asked))
    answer, count = b"", 0
    while count < INTERIM_BYTES_MAX and (chunk := await stream.receive_some(STATUS_BYTES_MAX)):
        answer, count = answer + chunk, count + len(chunk)
        while INTERIM.match(answer) and b"\r\n\r\n" in answer:
            answer = answer.partition(b"\r\n\r\n")[2]
        if not INTERIM.match(answer) and (b"\n" in answer or len(answer) >= STATUS_BYTES_MAX):
            break
    line = answer.partition(b"\n")[0].decode(errors="replace").strip()
    found = re.match(r"HTTP/1\.[01] (\d{3})\b", line)
    return (int(found[1]), line) if found else (0, "the answer is not HTTP")


def _http_request(asked: CheckedAddress) -> bytes:
    usual = {"Host": "localhost" if asked.host == LOOPBACK else asked.host, "Connection": "close"}
    given = {header.partition(":")[0].title() for header in asked.headers}
    lines = (f"{name}: {value}" for name, value in usual.items() if name not in given)
    return "\r\n".join((f"GET {asked.path} HTTP/1.1", *lines, *asked.headers, "", "")).encode()


async def _ask_grpc(stream: trio.abc.Stream, asked: CheckedAddress) -> tuple[int, str]:
    """One call, written out here: h2 is an extra, and a check has to work on every node.

    The headers of the answer are not read. A call that has failed has no message.
    """
    await stream.send_all(_grpc_request(asked))
    unread, body, count = b"", b"", 0
    while count < GRPC_BYTES_MAX and (chunk := await stream.receive_some(GRPC_BYTES_MAX)):
        unread, count = unread + chunk, count + len(chunk)
        while len(unread) >= (end := 9 + int.from_bytes(unread[:3])):
            kind, flags, payload, unread = unread[3], unread[4], unread[9:end], unread[end:]
            if kind == SETTINGS and not flags & ACK:
                await stream.send_all(_frame(SETTINGS, ACK, b"", stream_id=0))
            elif kind == DATA and payload:
                body += payload[1 : len(payload) - payload[0]] if flags & PADDED else payload
            if len(body) >= (end := 5 + int.from_bytes(body[1:5])):
                status = STATUSES.get(bytes(body[5:end]), "UNKNOWN")
                return int(status != "SERVING"), status
            if kind == RESET or (kind in (DATA, HEADERS) and flags & END_STREAM):
                return 1, "the server has no health status for that service"
    return 1, "the answer is not gRPC"


def _grpc_request(asked: CheckedAddress) -> bytes:
    """The name of the service is shorter than 126 bytes, so each length is one byte."""
    fields = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/grpc.health.v1.Health/Check",
        b":authority": f"{asked.host}:{asked.port}".encode(),
        b"content-type": b"application/grpc",
        b"te": b"trailers",
    }
    headers = b"".join(b"\0" + _counted(name) + _counted(text) for name, text in fields.items())
    message = b"\x0a" + _counted(asked.path[1:].encode())
    return (
        PREFACE
        + _frame(SETTINGS, 0, b"", stream_id=0)
        + _frame(HEADERS, END_HEADERS, headers)
        + _frame(DATA, END_STREAM, b"\0" + len(message).to_bytes(4) + message)
    )


def _counted(data: bytes) -> bytes:
    return bytes([len(data)]) + data


def _frame(kind: int, flags: int, payload: bytes, stream_id: int = 1) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream_id.to_bytes(4) + payload
