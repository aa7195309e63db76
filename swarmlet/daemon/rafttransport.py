"""Carries Raft's messages and snapshots between managers, over sl-raft/1 streams.

A shell. A stream begins with RaftHello, which says which server speaks; the certificate says which
node that is, and the store which server the node has, so none speaks for another. Messages to a
server that cannot be reached are dropped and reported: Raft repeats what matters.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from typing import Final

import trio

from raft.machine import ChunksFrom
from raft.messages import Message, ServerId
from raft.replica import Replica
from raft.snapshots import SnapshotDamaged, SnapshotHeader
from swarmlet.cluster.session import ManagerView, RaftHello, SnapshotHeld, SnapshotReceipt
from swarmlet.model import NodeId
from swarmlet.transport import ConnectFailed, EndOfStream, FrameStream, Protocol, Transport
from swarmlet.util.codec import BadMessage
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

# A snapshot of Raft on a stream of its own, which may begin where an earlier one broke.
#
#     leader                                     follower
#     RaftHello(snapshot, resumes)       ->
#     SnapshotHeader                     ->
#                                        <-      SnapshotHeld(chunks)
#     FROM position                      ->
#     CHUNK, CHUNK, ..., END             ->
#                                        <-      SnapshotReceipt, also at once if it is not wanted


#: First byte of a frame.
CHUNK, END, FROM = b"c", b"e", b"f"
POSITION_BYTES: Final = 4


async def send_snapshot(stream: FrameStream, header: SnapshotHeader, chunks: ChunksFrom) -> None:
    """Send what the other end does not have yet; return when it has all of it on disk.

    Raises:
        OSError: it did not arrive, or is not wanted.
    """
    try:
        await stream.send(header)
        answer = await stream.receive()
        if isinstance(answer, SnapshotHeld):
            held = answer.chunks
            if held:
                await stream.send_bodies([FROM + held.to_bytes(POSITION_BYTES, "big")])
            async with aclosing(chunks(held)) as coming:
                async for chunk in coming:
                    await stream.send_bodies([CHUNK + chunk])
            await stream.send_bodies([END])
            answer = await stream.receive()
    except (EndOfStream, BadMessage) as exc:
        raise OSError(f"the snapshot did not arrive: {exc}") from exc
    if not isinstance(answer, SnapshotReceipt) or answer.error:
        reason = answer.error if isinstance(answer, SnapshotReceipt) else "nonsense"
        raise OSError(f"the snapshot was refused: {reason}")


async def receive_snapshot(stream: FrameStream, sender: ServerId, replica: Replica) -> None:
    """Take in the snapshot that *stream* brings, and say how that went."""
    header = await stream.receive()
    if not isinstance(header, SnapshotHeader):
        raise BadMessage("a snapshot begins with its header")

    async def chunks(held: int) -> AsyncGenerator[bytes]:
        await stream.send(SnapshotHeld(held))
        position = 0
        while (body := await stream.receive_body())[:1] != END:
            if body[:1] == FROM:
                position = int.from_bytes(body[1:], "big")
                if position > held:
                    raise BadMessage(f"chunks from {position} on, and {held} are here")
                continue
            if position >= held:
                yield body[1:]
            position += 1

    error = ""
    try:
        await replica.receive_snapshot(sender, header, chunks)
    except (OSError, SnapshotDamaged) as exc:
        error = str(exc) or type(exc).__name__
    await stream.send(SnapshotReceipt(error))


#: Messages that wait for one peer; what comes beyond is dropped.
QUEUE_MAX = 4096
#: Seconds for a stream on a LAN; the transport adds the round trips of a long line.
CONNECT_WITHIN = 2.0
#: After so many messages to a peer Raft is told the round trip again: ten seconds of heartbeats.
MEASURE_AFTER = 32
#: Seconds between two tries to reach a peer that messages wait for.
RETRY = 0.1
#: A manager that takes no part ends each stream at once. When streams last less than so many
#: seconds, the pause between them doubles up to that.
PAUSE_MAX = 1.0
#: Seconds in which a manager that takes part makes a stream to one that asks for its vote.
SILENCE = 5.0
#: A stream is replaced after so many of TCP's timeouts in a row: six seconds on a LAN, more on a
#: long line. Else, after an outage, the kernel's next try could be as long away as the outage was.
TIMEOUTS_MAX = 5
#: Seconds between two looks at that.
TIMEOUTS_LOOK = 1.0
#: Seconds of a snapshot's whole transfer.
SNAPSHOT_TIMEOUT = 600.0


class _Peer:
    """Messages on their way to one server."""

    def __init__(self) -> None:
        self.queue: list[Message] = []
        self.notifier = Notifier()
        self.stream: FrameStream | None = None  # while there is one
        self.scope = trio.CancelScope()  # of that stream
        self.sent = 0  # messages on it
        self.looked_at = 0.0  # for its timeouts


class RaftLink:
    """raft.machine.Transport over the node's port."""

    def __init__(
        self,
        *,
        transport: Transport,
        address: Callable[[], tuple[str, int]],
        find_server: Callable[[ServerId], ManagerView | None],
        server_of: Callable[[NodeId], ServerId | None],
        whereabouts: Callable[[Iterable[ManagerView]], list[ManagerView]],
    ) -> None:
        """*find_server* says where a server is; *server_of* which server a node has, as far as
        the store knows; *whereabouts* where gossip has managers."""
        self._transport = transport
        self._address = address
        self._find_server = find_server
        self._server_of = server_of
        self._whereabouts = whereabouts
        self._replica: Replica | None = None
        self._peers: dict[ServerId, _Peer] = {}
        self._heard: dict[ServerId, ManagerView] = {}
        self._speaking: Counter[ServerId] = Counter()  # the streams that come from each
        self._spoke_at: dict[ServerId, float] = {}
        self._began = float("inf")
        self._nursery: trio.Nursery | None = None

    async def run(
        self, replica: Replica, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Carry messages until cancelled."""
        self._replica, self._began = replica, trio.current_time()
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                await trio.sleep_forever()
        finally:
            self._nursery = None
            self._replica = None

    def is_silent(self, server: ServerId) -> bool:
        """Whether *server* has had no stream to this one for a while."""
        since = self._spoke_at.get(server, self._began)
        return not self._speaking[server] and trio.current_time() - since > SILENCE

    # What Raft calls.

    def meet(self, servers: Iterable[ServerId]) -> None:
        for server in servers:
            peer = self._peer(server)
            if peer is not None and peer.stream is None:
                peer.notifier.ring()

    def moved(self) -> None:
        """This host has another address: streams from the old one are dead and do not know."""
        for peer in self._peers.values():
            peer.scope.cancel()

    def _peer(self, server: ServerId) -> _Peer | None:
        """Return the peer *server*, to whom a stream is being made if there was none."""
        peer = self._peers.get(server)
        if peer is None and self._nursery is not None:
            peer = self._peers[server] = _Peer()
            self._nursery.start_soon(self._speak_forever, server, peer)
        return peer

    def send(self, to: ServerId, message: Message) -> None:
        peer = self._peer(to)
        if peer is None or self._nursery is None:
            return
        peer.sent += 1
        if peer.stream is not None and not peer.sent % MEASURE_AFTER:
            assert self._replica is not None
            self._replica.report_round_trip(to, peer.stream.round_trip(lately=True))
        if peer.stream is not None and trio.current_time() - peer.looked_at >= TIMEOUTS_LOOK:
            peer.looked_at = trio.current_time()
            if peer.stream.timeouts() >= TIMEOUTS_MAX:
                logger.info("raft stream stalled server=%x", to)
                peer.scope.cancel()
        if not peer.queue and peer.stream is not None and peer.stream.send_now(message):
            if peer.stream.unsent:
                peer.notifier.ring()
            return
        if len(peer.queue) >= QUEUE_MAX:
            assert self._replica is not None
            self._replica.report_unreachable(to)
            return
        peer.queue.append(message)
        peer.notifier.ring()

    async def send_snapshot(self, to: ServerId, header: SnapshotHeader, chunks: ChunksFrom) -> None:
        with trio.move_on_after(SNAPSHOT_TIMEOUT):
            async with await self._connect(to, snapshot=True) as stream:
                await send_snapshot(stream, header, chunks)
            return
        raise OSError(f"the snapshot did not arrive within {SNAPSHOT_TIMEOUT:g} s")

    # The speaking side.

    async def _reach(self, to: ServerId) -> FrameStream:
        """Connect to where *to* spoke from last, or to where the store or gossip has it.

        A manager that moved speaks before its new address can be in the store: for that its vote
        may be needed. When all have moved only gossip finds them.
        """
        failure: OSError = OSError(f"the address of server {to:x} is not known")
        places = [place for place in (self._heard.get(to), self._find_server(to)) if place]
        places += self._whereabouts(places)
        for node, address, port in dict.fromkeys((p.node, p.address, p.port) for p in places):
            try:
                return await self._transport.connect(
                    (address, port), Protocol.RAFT, node=node, within=CONNECT_WITHIN
                )
            except OSError as exc:
                failure = exc
        raise failure

    async def _connect(self, to: ServerId, *, snapshot: bool = False) -> FrameStream:
        stream = await self._reach(to)
        assert self._replica is not None
        address, port = self._address()
        hello = RaftHello(
            server=self._replica.server,
            to=to,
            address=address,
            port=port,
            snapshot=snapshot,
            resumes=snapshot,
        )
        try:
            await stream.send(hello)
        except BaseException:
            await stream.aclose()  # no caller has it yet
            raise
        return stream

    async def _speak_forever(self, to: ServerId, peer: _Peer) -> None:
        assert self._replica is not None
        had_stream, pause = False, 0.0
        while True:
            # A stream that broke is made again at once, or a follower, which only ever answers,
            # would not find out that its leader is gone.
            try:
                stream = await self._connect(to)
            except OSError as exc:
                peer.queue.clear()
                self._replica.report_unreachable(to)
                if had_stream and isinstance(exc, ConnectFailed):
                    # Its process is gone and its port refuses: no need to wait for a timeout.
                    self._replica.connection_refused(to)
                had_stream, pause = False, 0.0
                since = peer.notifier.rung
                await trio.sleep(RETRY)
                await peer.notifier.wait_beyond(since)
                continue
            had_stream, began, peer.sent = True, trio.current_time(), 0
            self._replica.report_round_trip(to, stream.round_trip())
            try:
                with trio.CancelScope() as peer.scope:
                    await self._speak(stream, peer)
            except* (OSError, EndOfStream, BadMessage) as failures:
                logger.debug("raft stream ended server=%x reason=%s", to, failures.exceptions[0])
            del stream  # its buffers have half a megabyte, and a former manager never answers
            peer.queue.clear()
            self._replica.report_unreachable(to)
            if trio.current_time() - began < PAUSE_MAX:
                await trio.sleep(pause)
                pause = min(max(2 * pause, RETRY), PAUSE_MAX)
            else:
                pause = 0.0

    async def _speak(self, stream: FrameStream, peer: _Peer) -> None:
        """Send what waits, as it comes, until the stream breaks."""
        async with stream, trio.open_nursery() as nursery:

            async def notice_end() -> None:
                # The other side says nothing here: what comes is its end.
                stream.idle_timeout = float("inf")
                await stream.receive()

            nursery.start_soon(notice_end)
            peer.stream = stream
            try:
                while True:
                    since = peer.notifier.rung
                    if peer.queue or stream.unsent:
                        messages, peer.queue = peer.queue, []
                        await stream.send_many(messages)
                    else:
                        await peer.notifier.wait_beyond(since)
            finally:
                peer.stream = None

    # The listening side.

    async def serve(self, stream: FrameStream) -> None:
        """Take in what another manager's server says: the handler for Protocol.RAFT."""
        replica = self._replica
        hello = await stream.receive()
        if not isinstance(hello, RaftHello):
            raise BadMessage("a Raft stream begins with RaftHello")
        if replica is None or hello.to != replica.server:
            return  # it means a server that this node had once
        assert stream.peer.node is not None
        node, server = NodeId(stream.peer.node), ServerId(hello.server)
        known = self._server_of(node)
        if known is not None and known != server:
            logger.warning("raft stream refused node=%s server=%x known=%x", node, server, known)
            return
        heard = ManagerView(node=node, address=hello.address, port=hello.port, raft_server=server)
        before, self._heard[server] = self._heard.get(server), heard
        if before not in (None, heard) and server in self._peers:
            self._peers[server].scope.cancel()  # it moved: our stream goes to its old address
        if hello.snapshot:
            await receive_snapshot(stream, server, replica)
            return
        stream.idle_timeout = float("inf")  # the kernel finds out when it is gone
        self.meet([server])
        self._speaking[server] += 1
        try:
            while isinstance(message := await stream.receive(), Message):
                replica.deliver(server, message)
            raise BadMessage(f"{type(message).__name__} is not a message of Raft")
        except EndOfStream:
            return
        finally:
            self._speaking[server] -= 1
            self._spoke_at[server] = trio.current_time()
