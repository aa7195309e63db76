"""Who makes room for whom on the API's socket."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused
from swarmlet.http import connections
from swarmlet.http.connections import (
    CLIENTS_MAX,
    CLIENTS_PER_USER_MAX,
    ROOM_FOR_ROOT,
    ROOT,
    TUNNELS_MAX,
    Client,
    Clients,
)
from swarmlet.http.exchange import Answer, Peer, Request, Upgraded, json_response
from swarmlet.http.listeners import serve_peer, serve_unix
from swarmlet.identity.certificates import Role
from swarmlet.model import NodeId
from swarmlet.model import Role as NodeRole
from swarmlet.transport.protocols import CALLS_MAX, CALLS_PER_NODE_MAX


class Socket:
    def __init__(self) -> None:
        self.clients = Clients()
        self.closed: list[Client] = []

    def connect(self, user: str, count: int = 1, *, idle: bool = True) -> list[Client]:
        """Open connections, each idle a little later than the one before; those that got in."""
        found = []
        for _ in range(count):
            client = Client(user, lambda: None)
            client.close = lambda client=client: self.closed.append(client)
            client.idle_since = float(len(self.clients)) if idle else None
            if self.clients.enter(client):
                found.append(client)
        return found


def test_one_user_takes_no_more_than_its_part() -> None:
    socket = Socket()
    first = socket.connect("uid 1000", CLIENTS_PER_USER_MAX)[0]
    assert socket.connect("uid 1000")
    assert socket.closed == [first], "the oldest idle one"
    assert len(socket.clients) == CLIENTS_PER_USER_MAX
    assert len(socket.connect("uid 1001", CLIENTS_PER_USER_MAX)) == CLIENTS_PER_USER_MAX
    assert socket.closed == [first]


def test_root_gets_in_though_nobody_is_idle() -> None:
    socket = Socket()
    for user in range(CLIENTS_MAX // CLIENTS_PER_USER_MAX):
        socket.connect(f"uid {1000 + user}", CLIENTS_PER_USER_MAX, idle=False)
    assert not socket.connect("uid 1", idle=False)
    assert len(socket.connect(ROOT, 2 * ROOM_FOR_ROOT, idle=False)) == ROOM_FOR_ROOT
    assert not socket.closed


def test_when_all_is_taken_the_user_with_most_gives() -> None:
    socket = Socket()
    socket.connect(ROOT, CLIENTS_MAX - 1)
    socket.connect("uid 1000")
    assert socket.connect("uid 1001")
    assert [client.user for client in socket.closed] == [ROOT]


def test_who_leaves_makes_room() -> None:
    socket = Socket()
    taken = socket.connect("uid 1000", CLIENTS_PER_USER_MAX, idle=False)
    assert not socket.connect("uid 1000")
    socket.clients.leave(taken[0])
    assert socket.connect("uid 1000")


async def serve_nodes(path: Path, respond, task_status) -> None:
    """Each connection is another manager's."""
    peers = Clients()

    async def serve(stream: trio.SocketStream) -> None:
        await serve_peer(peers, stream, respond, Peer(NodeId(str(id(stream))), NodeRole.MANAGER))

    with trio.socket.socket(trio.socket.AF_UNIX) as sock:
        await sock.bind(str(path))
        sock.listen()
        task_status.started(path)
        await trio.serve_listeners(serve, [trio.SocketListener(sock)])


@pytest.mark.parametrize("serve", [serve_unix, serve_nodes])
async def test_connections_to_containers_do_not_keep_commands_out(
    serve, tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond(request: Request) -> Answer:
        if request.wants_upgrade:
            return Upgraded(lambda raw: raw.wait_hung_up())
        return json_response("well")

    for name, most in (("CLIENTS_MAX", 2), ("ROOM_FOR_ROOT", 0), ("TUNNELS_MAX", 3)):
        monkeypatch.setattr(connections, name, most)
    daemon = Daemon(str(await nursery.start(serve, tmp_path / "s.sock", respond)))
    path = "/swarmlet/containers/task/connect"
    held = [await daemon.upgrade(path, port=80) for _ in range(3)]
    with pytest.raises(Refused, match="too many connections to containers"):
        await daemon.upgrade(path, port=80)
    assert await daemon.ask("GET", "/info") == "well"
    for stream in held:
        await stream.aclose()


def test_a_tunnel_that_ended_or_never_began_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "TUNNELS_MAX", 1)
    socket = Socket()
    (idle,), (first, second) = socket.connect(ROOT), socket.connect(ROOT, 2, idle=False)
    assert all(map(socket.clients.make_tunnel, (idle, first, first)))
    assert socket.closed == [idle]
    assert not socket.clients.make_tunnel(second)
    socket.clients.leave(first)
    assert socket.clients.make_tunnel(second)


def test_tunnels_to_the_leader_leave_room_for_commands() -> None:
    assert CALLS_MAX > CALLS_PER_NODE_MAX[Role.MANAGER] >= TUNNELS_MAX + ROOM_FOR_ROOT
