"""The listeners of this node's API: a Unix socket, and TCP as dockerd has it.

Every client is root on this host, since containers may have any of its files. So the socket is for
root and one group; TCP is for clients with a certificate of the given CA, or for this host alone.
"""

from __future__ import annotations

import errno
import grp
import ipaddress
import logging
import os
import pwd
import re
import socket
import ssl
import stat
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

import trio

from swarmlet.files.textfiles import certificates
from swarmlet.files.tlskeys import load_pair
from swarmlet.http.connections import (
    CLIENTS_MAX,
    CLIENTS_PER_USER_MAX,
    Client,
    Clients,
    Entrance,
)
from swarmlet.http.exchange import Answer, Peer, Request, error_response
from swarmlet.http.serving import (
    CLOSE_SECONDS,
    GONE,
    Respond,
    contained,
    linger,
    serve_stream,
)
from swarmlet.model import Role
from swarmlet.model.users import Caller, UserRole, Via
from swarmlet.streams.addresses import is_loopback, without_port
from swarmlet.streams.tcp import accept_all, keep_alive
from swarmlet.streams.tls import TlsStream, tls_error_of

logger = logging.getLogger(__name__)

#: accept() lacked a resource that may soon be free again (trio does the same).
ACCEPT_RETRY_ERRNOS = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS}
ACCEPT_RETRY_SECONDS = 0.1

SOCKET_MODE = 0o660
#: The first of these groups that exists may use the socket beside root.
SOCKET_GROUPS = ("swarmlet", "docker")
#: The answer to a client that speaks HTTP without TLS.
PLAIN_HTTP = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    b"Clients need TLS and a certificate here, as with docker --tlsverify.\n"
)
#: The first byte of a client that speaks TLS (RFC 8446, 5.1).
TLS_HANDSHAKE = b"\x16"
#: From the connection to the end of the TLS handshake.
HANDSHAKE_SECONDS = 10.0
#: For the name of a Unix user.
LOOKUP_SECONDS = 1.0
#: The value of SO_PEERCRED (unix(7)): pid, uid, gid.
CREDENTIALS: Final = struct.Struct("3i")
#: Where Kubernetes' port-forward asks for a connection to a container's port.
TUNNEL: Final = re.compile("/swarmlet/containers/[^/]+/connect")


async def serve_unix(
    path: Path,
    respond: Respond,
    *,
    task_status: trio.TaskStatus[Path] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve clients on the Unix socket *path* until cancelled. Raises OSError if it cannot."""
    listener = unix_listener(path)
    try:
        task_status.started(path)
        await serve_local(listener, respond)
    finally:
        _remove(path)


async def serve_local(
    listener: trio.SocketListener, respond: Respond, *, is_root: bool = True
) -> None:
    """Serve the clients of a Unix socket until cancelled; then it is closed.

    With *is_root*, whoever can connect is an admin. Otherwise *respond* finds out who calls.
    """
    clients, entrance = Clients(), Entrance()

    async def serve(stream: trio.SocketStream) -> None:
        credentials = stream.socket.getsockopt(
            socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size
        )
        pid, uid, _ = CREDENTIALS.unpack(credentials)
        await entrance.wait_turn(pid)

        async def as_admin(request: Request) -> Answer:
            # Only changes are recorded with a name, and to look one up may ask a directory server.
            name = await _name_of(pid, uid) if request.method != "GET" else f"uid {uid}"
            return await respond(replace(request, caller=Caller(name, UserRole.ADMIN, Via.SOCKET)))

        answer = as_admin if is_root else respond
        await _serve_client(clients, f"uid {uid}", stream, answer, has_tunnels=True, may_pause=True)

    await accept_forever(listener, serve)


def _is_own_child(pid: int) -> bool:
    with suppress(OSError):
        _, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return int(parent) == os.getpid()
    return False


async def _name_of(pid: int, uid: int) -> str:
    """The daemon's own processes, such as that of a fleet, act for the swarm and not for root."""
    if uid == 0:
        return "swarmlet" if _is_own_child(pid) else "root"
    with trio.move_on_after(LOOKUP_SECONDS), suppress(KeyError):
        return (await trio.to_thread.run_sync(_account_of, uid, abandon_on_cancel=True)).pw_name
    return f"uid {uid}"


_account_of = lru_cache(maxsize=64)(pwd.getpwuid)


async def serve_tcp(
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    respond: Respond,
    *,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve clients over TCP until cancelled; started() returns the port. Raises OSError.

    Without *context*, which asks clients for a certificate, only at an address of this host alone.
    """
    if context is None:
        assert ipaddress.ip_address(host).is_loopback
        respond = for_programs(respond)
    await serve_http(
        host, port, respond, context, may_pause=context is not None, task_status=task_status
    )


async def serve_http(
    host: str,
    port: int,
    respond: Respond,
    context: ssl.SSLContext | None = None,
    *,
    may_pause: bool = False,
    without_tls: Respond | None = None,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve whoever connects, until cancelled; started() returns the port. Raises OSError.

    The *host* "" means all addresses. *without_tls* answers the clients that speak plain HTTP.
    """
    clients = Clients()
    listeners = await trio.open_tcp_listeners(port, host=host or None)

    async def serve(stream: trio.SocketStream) -> None:
        user = stream.socket.getpeername()[0]
        keep_alive(stream, may_pause=True)
        secured = stream if context is None else TlsStream(stream, context, server_side=True)

        async def answer(request: Request) -> Answer:
            return await respond(replace(request, address=user))

        await _serve_client(
            clients, user, secured, answer, may_pause=may_pause, without_tls=without_tls
        )

    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(accept_forever, listener, serve)
        task_status.started(listeners[0].socket.getsockname()[1])


def client_context(authority: str, certificate: str, key: str) -> ssl.SSLContext:
    """Return TLS for clients that the CA in the file *authority* has signed; all paths to PEM.

    Raises:
        OSError: a file cannot be used; the text names it.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    # The CA may be an intermediate one: to name its root would let in all that the root signs.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata=certificates(Path(authority).read_bytes()))
    except OSError as exc:  # ssl.SSLError is one
        raise OSError(f"tlscacert {authority} cannot be used: {exc}") from exc
    try:
        load_pair(context, Path(certificate), Path(key))
    except OSError as exc:
        raise OSError(f"tlscert {certificate} and tlskey {key} cannot be used: {exc}") from exc
    return context


def for_programs(respond: Respond) -> Respond:
    """*respond*, but not to browsers: any page in one could ask an address of this host."""

    async def answer(request: Request) -> Answer:
        name = without_port(request.headers.get("host", "")).strip("[]")
        if "origin" in request.headers or not is_loopback(name):
            return error_response(
                403, "requests of web pages are refused here; only programs may use this socket"
            )
        return await respond(request)

    return answer


async def accept_forever(
    listener: trio.SocketListener, serve: Callable[[trio.SocketStream], Awaitable[None]]
) -> None:
    async def serve_one(stream: trio.SocketStream) -> None:
        with contained(), stream.socket:
            await serve(stream)

    async with listener, trio.open_nursery() as nursery:
        while True:
            try:
                streams = await accept_all(listener)
            except OSError as exc:
                if exc.errno not in ACCEPT_RETRY_ERRNOS:
                    raise
                address = listener.socket.getsockname()
                logger.warning("accept failed address=%s reason=%s", address, exc)
                await trio.sleep(ACCEPT_RETRY_SECONDS)
                continue
            for stream in streams:
                nursery.start_soon(serve_one, stream)


async def _serve_client(
    clients: Clients,
    user: str,
    stream: trio.SocketStream | TlsStream,
    respond: Respond,
    *,
    has_tunnels: bool = False,
    may_pause: bool = False,
    without_tls: Respond | None = None,
) -> None:
    """Serve one connection of *user*, as long as it does not have to make room."""
    scope = trio.CancelScope()
    client = Client(user, scope.cancel, trio.current_time())
    if has_tunnels:
        respond = partial(_count_tunnel, clients, client, respond)
    is_welcome = clients.enter(client)
    try:
        with scope:
            if is_welcome and without_tls is not None:
                assert isinstance(stream, TlsStream)
                if plain := await _plain_stream(stream):
                    stream, respond = plain, without_tls
            if isinstance(stream, TlsStream) and not (is_welcome and await _agree(stream, user)):
                return
            if is_welcome:
                await serve_stream(
                    stream, respond, on_idle=partial(_note_idle, client), may_pause=may_pause
                )
            else:
                await _turn_away(stream)
    finally:
        clients.leave(client)
        await trio.aclose_forcefully(stream)


async def serve_peer(peers: Clients, stream: trio.abc.Stream, respond: Respond, peer: Peer) -> None:
    """Serve a connection of another node. The transport bounds those, and *peers* their tunnels."""
    with trio.CancelScope() as scope:
        client = Client(peer.node, scope.cancel)
        respond = partial(_count_tunnel, peers, client, respond)
        on_idle = partial(_note_idle, client)
        may_pause = peer.role is Role.MANAGER  # with the client whose upload it hands on
        try:
            await serve_stream(stream, respond, peer=peer, on_idle=on_idle, may_pause=may_pause)
        finally:
            peers.leave(client)


def _note_idle(client: Client, idle: bool) -> None:
    client.idle_since = trio.current_time() if idle else None


async def _count_tunnel(
    clients: Clients, client: Client, respond: Respond, request: Request
) -> Answer:
    if TUNNEL.fullmatch(request.path) and not clients.make_tunnel(client):
        # Not 503, which would mean that the container's node is lost.
        text = "this node has too many connections to containers; try again later"
        return error_response(429, text)
    return await respond(request)


async def _plain_stream(stream: TlsStream) -> trio.SocketStream | None:
    """Return the stream under *stream* if the client's first byte does not begin a handshake."""
    under = stream.transport_stream
    assert isinstance(under, trio.SocketStream)
    with trio.fail_after(HANDSHAKE_SECONDS):
        return None if await under.socket.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE else under


async def _agree(stream: TlsStream, user: str) -> bool:
    with trio.move_on_after(HANDSHAKE_SECONDS):
        try:
            await stream.do_handshake(tell=True)
        except GONE as exc:
            logger.info("client refused address=%s reason=%s", user, exc)
            error = tls_error_of(exc)
            with suppress(*GONE):
                if error is not None and error.reason == "HTTP_REQUEST":
                    await stream.transport_stream.send_all(PLAIN_HTTP)
                # In TLS 1.3 a client sends its request before it hears of its certificate.
                await linger(stream.transport_stream)
            return False
        return True
    return False


async def _turn_away(stream: trio.abc.Stream) -> None:
    text = (
        f"too many clients are connected, and none is idle (a user may have {CLIENTS_PER_USER_MAX} "
        "at a time): try again when some have left"
    )
    answer = error_response(503, text)
    head = f"HTTP/1.1 503 Busy\r\nContent-Length: {len(answer.body)}\r\nConnection: close\r\n\r\n"
    try:
        with trio.move_on_after(CLOSE_SECONDS):
            await stream.send_all(head.encode() + answer.body)
    except GONE:
        pass


def unix_listener(path: Path) -> trio.SocketListener:
    """Make the socket, for root and one group; a socket that no process serves is replaced.

    Raises OSError.
    """
    clear_way(path)
    # Created with mode 0600: with chmod alone any user could connect for a moment.
    before = os.umask(stat.S_IXUSR | stat.S_IRWXG | stat.S_IRWXO)
    try:
        bound = socket.socket(socket.AF_UNIX)
        try:
            bound.bind(str(path))
        except OSError:
            bound.close()
            raise
    finally:
        os.umask(before)
    open_to_group(path)
    bound.listen(CLIENTS_MAX)
    return trio.SocketListener(trio.socket.from_stdlib_socket(bound))


def clear_way(path: Path) -> None:
    """Remove a socket that no process serves. Raises OSError if something else is there."""
    if path.is_socket():
        with socket.socket(socket.AF_UNIX) as probe:
            try:
                probe.connect(str(path))
            except ConnectionRefusedError:
                path.unlink()
            else:
                raise OSError(
                    errno.EADDRINUSE,
                    "another daemon serves this socket; stop it, or start this one with "
                    "another --run-dir",
                    str(path),
                )
    elif path.is_dir() and not any(path.iterdir()):
        path.rmdir()  # `run -v` makes one for a source that is missing
    elif path.exists():
        raise OSError(errno.EEXIST, "is in the way of the API's socket; remove it", str(path))


def open_to_group(path: Path, mode: int = SOCKET_MODE) -> None:
    if (group := _socket_group()) is not None:
        os.chown(path, -1, group)
    path.chmod(mode)


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)


def _socket_group() -> int | None:
    for name in SOCKET_GROUPS:
        try:
            return grp.getgrnam(name).gr_gid
        except KeyError:
            continue
    return None
