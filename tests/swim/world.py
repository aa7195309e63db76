"""A whole group in one thread: no clock, no socket, one seed.

A run is a function of (seed, faults), so every failure replays. Within a tick all cores tick,
then packets are delivered until none is due, so a round trip is shorter than a tick, as in a
LAN; delays are drawn in whole ticks on top.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TypeAlias

from swarmlet.swim.antientropy import size_of_frame
from swarmlet.swim.config import (
    HANDSHAKE_BYTES,
    OVERHEAD_BYTES,
    PAYLOAD_BYTES_MAX,
    TICK,
    Config,
)
from swarmlet.swim.core import Swim
from swarmlet.swim.dissemination import BURST
from swarmlet.swim.events import (
    Action,
    Answer,
    Changed,
    Event,
    LeaveComplete,
    OpenSync,
    Received,
    Refused,
    Refuted,
    Send,
    Sending,
    StreamAnswered,
    StreamConnected,
    StreamFailed,
    StreamPing,
    StreamPinged,
    Synced,
    SyncFailed,
    Tick,
    Verified,
    Verify,
)
from swarmlet.swim.messages import (
    BROADCAST,
    Address,
    Alive,
    Evidence,
    MemberId,
    Message,
    Record,
    State,
    SyncDigest,
    SyncRecords,
    short_id,
    size_of,
)

#: What a stream sends, in ticks until a lost flight is sent again, then twice as many: TCP's
#: handshake both ways (Linux: 1 s), then TLS's, its end with the question, and the answer (200 ms).
CONNECT_FLIGHTS = (10, 10)
STREAM_FLIGHTS = (*CONNECT_FLIGHTS, 2, 2, 2, 2)
#: Ticks after which everybody gives a stream up.
STREAM_TICKS_MAX = 300
#: Packets that wait for a process that sleeps: a receive buffer of 212,992 bytes.
RECEIVE_QUEUE_MAX = 256
DELIVERIES_PER_TICK_MAX = 5_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Faults:
    loss: float = 0.0  # probability that a packet never arrives
    duplication: float = 0.0  # probability that it arrives twice
    delay_ticks_max: int = 0  # a packet arrives 0 to so many ticks later


@dataclass(slots=True)
class Node:
    name: MemberId
    address: Address
    core: Swim
    boot: int = 1
    up: bool = True
    #: While down: whether its host answers that nobody listens.
    refuses: bool = False
    slept: int = 0
    asleep: bool = False
    inbox: list[Received] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Verdict:
    """*observer* changed its mind about *subject* at *tick*."""

    tick: int
    observer: MemberId
    subject: MemberId
    before: State | None
    after: State | None
    healthy: bool  # the subject was up, awake and not cut off


#: What happens to a node: an event for its core, or something that it does if it is up and awake.
Delivery: TypeAlias = tuple[Node, Event | Callable[[], None]]


class Meter:
    """Bytes that one member sent, and by how much it ever was ahead of its rate."""

    def __init__(self, rate_bytes: int) -> None:
        self.sent = 0
        self.ahead_most = 0.0
        self._per_tick = rate_bytes * TICK
        self._ahead = 0.0
        self._at = 0

    def add(self, now: int, size: int) -> None:
        self.sent += size
        self._ahead = max(0.0, self._ahead - (now - self._at) * self._per_tick) + size
        self._at = now
        self.ahead_most = max(self.ahead_most, self._ahead)


class World:
    def __init__(
        self,
        count: int,
        *,
        seed: int,
        config: Config,
        faults: Faults | None = None,
        bursts: bool = False,
    ) -> None:
        """Args: *bursts*: who slept sees all ticks at once and its packets only then, as a
        program does whose timers are deadlines.
        """
        self.rng = random.Random(seed)
        self.config = config
        self.faults = faults or Faults()
        self.bursts = bursts
        self.now = 0
        self.nodes: dict[MemberId, Node] = {}
        self.by_address: dict[Address, Node] = {}
        self.cut: set[tuple[MemberId, MemberId]] = set()
        self.side: dict[MemberId, int] = {}  # who is on which side of a partition
        self.streams_only: set[MemberId] = set()  # a firewall drops their datagrams, both ways
        self.verdicts: list[Verdict] = []
        self.refutations = 0
        self.packets = 0
        self.meters: dict[MemberId, Meter] = {}
        self.incarnations: dict[MemberId, int] = {}
        self.complaints: list[str] = []
        self._due: defaultdict[int, list[Delivery]] = defaultdict(list)
        for number in range(count):
            self.add(number)

    # Building.

    def add(self, number: int) -> Node:
        name = MemberId(f"n{number}")
        address = (f"10.{number >> 16}.{number >> 8 & 255}.{number & 255 or 254}", 7947 + number)
        node = Node(name, address, self._core(name, address, 1))
        self.nodes[name] = node
        self.meters[name] = Meter(self.config.rate_bytes)
        self.by_address[address] = node
        return node

    def _core(self, name: MemberId, address: Address, boot: int) -> Swim:
        return Swim(
            member=name,
            address=address,
            facts=b"",
            boot=boot,
            config=self.config,
            rng=random.Random(self.rng.random()),
            sequence=self.rng.randrange(1 << 31),
        )

    def acquaint(self) -> None:
        """Let everybody know everybody, as if all had joined long ago."""
        records = [Record(n.name, n.core.me.incarnation, State.ALIVE, n.address) for n in self.up()]
        for node in self.up():
            for action in node.core.step(Synced(None, tuple(records))):
                assert isinstance(action, Changed)
        # The news is old: nobody has it to tell.
        for node in self.up():
            node.core._queue.clear()

    # Faults.

    def up(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.up]

    def crash(self, node: Node, *, refuses: bool = False) -> None:
        node.up = False
        node.refuses = refuses
        node.inbox.clear()

    def restart(self, node: Node) -> None:
        node.boot += 1
        node.up = True
        node.asleep = False
        node.slept = 0
        node.core = self._core(node.name, node.address, node.boot)

    def renumber(self, node: Node) -> None:
        """Give *node*, which is down, an address that nobody had."""
        del self.by_address[node.address]
        node.address = ("192.168.0.1", node.address[1])
        self.by_address[node.address] = node

    def pause(self, node: Node) -> None:
        node.asleep = True
        node.slept = 0

    def resume(self, node: Node) -> None:
        node.asleep = False

    def partition(self, *sides: Iterable[Node]) -> None:
        """Cut every link between different *sides*, which are all members together."""
        self.side = {node.name: number for number, side in enumerate(sides) for node in side}

    def heal(self) -> None:
        self.cut.clear()
        self.side.clear()

    def reaches(self, a: Node, b: Node) -> bool:
        if self.side and self.side[a.name] != self.side[b.name]:
            return False
        return not self.cut or (a.name, b.name) not in self.cut

    def connected(self, a: Node, b: Node) -> bool:
        return self.reaches(a, b) and self.reaches(b, a)

    # Running.

    def run(self, ticks: int) -> None:
        for _ in range(ticks):
            self.tick()

    def run_until(self, condition: Callable[[], bool], ticks_max: int) -> int:
        """Run until *condition* holds; return the ticks that it took, or fail."""
        start = self.now
        while not condition():
            assert self.now - start < ticks_max, f"not within {ticks_max} ticks"
            self.tick()
        return self.now - start

    def tick(self) -> None:
        self.now += 1
        for node in list(self.nodes.values()):
            if not node.up:
                continue
            if node.asleep:
                node.slept += 1
                continue
            missed, node.slept = node.slept, 0
            inbox, node.inbox = node.inbox, []
            if self.bursts:
                for _ in range(missed):
                    self.step(node, Tick())
                missed = 0
            for received in inbox:
                self.step(node, received)
            self.step(node, Tick(missed))
        deliveries = 0
        while self._due[self.now]:
            batch = self._due.pop(self.now)
            self.rng.shuffle(batch)
            for node, event in batch:
                deliveries += 1
                assert deliveries < DELIVERIES_PER_TICK_MAX, "packets beget packets"
                self._deliver(node, event)
        del self._due[self.now]

    def _deliver(self, node: Node, event: Event | Callable[[], None]) -> None:
        if not node.up:
            return
        if node.asleep:
            if isinstance(event, Received):
                if len(node.inbox) < RECEIVE_QUEUE_MAX:
                    node.inbox.append(event)
            else:
                self._due[self.now + 1].append((node, event))
        elif callable(event):
            event()
        else:
            self.step(node, event)

    def step(self, node: Node, event: Event) -> list[Record]:
        answers = []
        quiet = node.core.quiet_ticks() > 1 and event == Tick()
        actions = node.core.step(event)
        if quiet and actions:
            self.complaints.append(f"{self.now}: {node.name} would have overslept {actions[0]}")
        for action in actions:
            if isinstance(action, Answer):
                answers.append(action.record)
            else:
                self._perform(node, action)
        return answers

    def _perform(self, node: Node, action: Action) -> None:
        match action:
            case Send(to, messages):
                self._transmit(node, to, messages)
            case StreamPing():
                self._stream_ping(node, action)
            case OpenSync():
                self._sync(node, action)
            case Verify(member, address):
                peer = self.by_address.get(address)
                self._count(node, HANDSHAKE_BYTES)
                took = None if peer is None else self._stream(node, peer)
                said = None
                if took is not None and peer is not None and peer.name == member:
                    said = peer.core._own_record()
                self._later(node, Verified(member, address, bool(said), said), max(1, took or 0))
            case Changed(member, before, after):
                self.verdicts.append(
                    Verdict(self.now, node.name, member, before, after, self.healthy(member))
                )
            case Refuted():
                self.refutations += 1
            case LeaveComplete():
                self.crash(node)
            case _:
                pass

    def healthy(self, name: MemberId) -> bool:
        node = self.nodes[name]
        cut_off = self.side or any(name in link for link in self.cut)
        return node.up and not node.asleep and not cut_off

    def _later(self, node: Node, event: Event | Callable[[], None], ticks: int = 0) -> None:
        self._due[self.now + ticks].append((node, event))

    def _count(self, node: Node, size: int) -> None:
        self.meters[node.name].add(self.now, size)

    def _transmit(self, sender: Node, to: Address, messages: tuple[Message, ...]) -> None:
        size = self._check(sender, messages)
        self.packets += 1
        self._count(sender, size + OVERHEAD_BYTES)
        if to[0] == BROADCAST:  # each has a port of its own here
            for node in self.nodes.values():
                if node is not sender:
                    self._carry(sender, node, messages)
        elif (receiver := self.by_address.get(to)) is not None:
            self._carry(sender, receiver, messages)

    def _carry(self, sender: Node, receiver: Node, messages: tuple[Message, ...]) -> None:
        if not self.reaches(sender, receiver):
            return
        if self.streams_only and self.streams_only & {sender.name, receiver.name}:
            return
        if not receiver.up:
            if receiver.refuses and self._survives() and self.reaches(receiver, sender):
                self._later(sender, Refused(receiver.address))
            return
        received = Received(short_id(sender.name), sender.address, messages)
        for _ in range(1 + (self.rng.random() < self.faults.duplication)):
            if self._survives():
                self._later(receiver, received, self.rng.randint(0, self.faults.delay_ticks_max))

    def _survives(self) -> bool:
        return self.faults.loss == 0 or self.rng.random() >= self.faults.loss

    def _check(self, sender: Node, messages: tuple[Message, ...]) -> int:
        """Look for what holds of every packet, whatever happens; return the size of its payload."""
        size = 0
        for message in messages:
            size += size_of(message)
            if isinstance(message, Alive):
                highest = self.incarnations.get(message.member, 0)
                if message.member == sender.name:
                    if message.incarnation < highest:
                        self.complaints.append(f"{self.now}: {sender.name} went back")
                    self.incarnations[message.member] = message.incarnation
                elif (
                    message.incarnation > highest
                    and message.incarnation > self.nodes[message.member].core.me.incarnation
                ):
                    self.complaints.append(f"{self.now}: {sender.name} invented a life")
        if size > PAYLOAD_BYTES_MAX:
            self.complaints.append(f"{self.now}: a payload of {size} bytes")
        return size

    # Streams.

    def _flights(self, flights: Iterable[int]) -> int:
        """Return the ticks that *flights* take, each of which is repeated until it arrives."""
        took = 0
        for again in flights:
            while took < STREAM_TICKS_MAX and not self._survives():
                took += again
                again *= 2
        return took

    def _stream(self, caller: Node, peer: Node) -> int | None:
        """Return how many ticks a conversation takes to come about, None if it does not."""
        if not peer.up or peer.asleep or not self.connected(caller, peer):
            return None
        self._count(peer, HANDSHAKE_BYTES)
        took = self._flights(STREAM_FLIGHTS)
        return took if took < STREAM_TICKS_MAX else None

    def _stream_ping(self, node: Node, action: StreamPing) -> None:
        peer = self.by_address.get(action.address)
        sequence = action.ping.sequence
        self._count(node, HANDSHAKE_BYTES + size_of_frame(action.ping))
        silent = StreamFailed(sequence, Evidence.SILENT)
        if peer is None or not self.connected(node, peer):
            self._later(node, silent, action.ticks)
        elif not peer.up:
            refused = StreamFailed(sequence, Evidence.REFUSED)
            self._later(node, *((refused, 0) if peer.refuses else (silent, action.ticks)))
        elif peer.asleep:
            # Its kernel completes the handshake of TCP.
            connected = self._flights(CONNECT_FLIGHTS)
            if connected < action.ticks:
                self._later(node, StreamConnected(sequence), connected)
                silent = StreamFailed(sequence, Evidence.STALLED)
            self._later(node, silent, action.ticks)
        else:
            took = self._stream(node, peer)
            if took is None or took > action.ticks:
                self._later(node, silent, action.ticks)
            else:
                self._later(peer, lambda: self._answer_stream(node, peer, action), took)

    def _answer_stream(self, node: Node, peer: Node, action: StreamPing) -> None:
        self.step(peer, Sending(HANDSHAKE_BYTES))
        for record in self.step(peer, StreamPinged(action.ping)):
            self._pay(peer, SyncRecords((record,)))
            self._later(node, StreamAnswered(action.ping.sequence, record))

    def _pay(self, node: Node, frame: SyncRecords) -> int:
        """Have *node* pay for *frame*; return after how many ticks it leaves."""
        size = size_of_frame(frame)
        self.step(node, Sending(size))
        wait = node.core.hold
        self._later(node, lambda: self._count(node, size), wait)
        return wait

    def _sync(self, node: Node, action: OpenSync) -> None:
        peer = self.by_address.get(action.address)
        digest = node.core.exchanges.digest()
        self._count(node, HANDSHAKE_BYTES + size_of_frame(digest))
        took = None if peer is None or peer is node else self._stream(node, peer)
        if peer is None or took is None:
            self._later(node, SyncFailed(), 20)
        else:
            self._later(peer, lambda: self._answer_sync(node, peer, digest), took)

    def _answer_sync(self, node: Node, peer: Node, digest: SyncDigest) -> None:
        self.step(peer, Sending(HANDSHAKE_BYTES))
        self.step(peer, Synced(node.name, (digest.sender,)))
        buckets, wait = b"", 0
        for frame in peer.core.exchanges.answer(digest):
            buckets = buckets or frame.buckets
            wait = self._pay(peer, frame)
            if wait > STREAM_TICKS_MAX:
                self._later(node, SyncFailed(), STREAM_TICKS_MAX)
                return
            self._later(node, Synced(peer.name, frame.records, clock=frame.clock), wait)
        self._later(node, lambda: self._end_sync(node, peer, digest, buckets), wait)

    def _end_sync(self, node: Node, peer: Node, digest: SyncDigest, buckets: bytes) -> None:
        wait = 0
        for frame in node.core.exchanges.rest(digest, buckets) if buckets else ():
            wait = self._pay(node, frame)
            if wait > STREAM_TICKS_MAX:
                self._later(node, SyncFailed(), STREAM_TICKS_MAX)
                return
            self._later(peer, Synced(node.name, frame.records), wait)
        self._later(node, Synced(peer.name, (), final=True), wait)

    # What the group holds.

    def above_rate(self) -> list[str]:
        """Return who ever was further ahead of its rate than it may be.

        The second on top is for handshakes that others begin: they are paid afterwards.
        """
        most = (BURST + 1) * self.config.rate_bytes
        return [
            f"{name} was {meter.ahead_most:.0f} bytes ahead of its rate"
            for name, meter in self.meters.items()
            if meter.ahead_most > most
        ]

    def state(self, observer: Node, subject: Node) -> State | None:
        held = observer.core.table.get(subject.name)
        return None if held is None else held.state

    def all_hold(self, subject: Node, *states: State | None) -> bool:
        return all(self.state(node, subject) in states for node in self.up() if node is not subject)

    def agreed(self) -> bool:
        """All that are up hold each other for alive, at the same incarnation."""
        up = self.up()
        return all(
            (held := node.core.table.get(other.name)) is not None
            and (held.state, held.incarnation) == (State.ALIVE, other.core.me.incarnation)
            for node in up
            for other in up
        )

    def deaths(self) -> list[Verdict]:
        return [verdict for verdict in self.verdicts if verdict.after is State.DEAD]

    def false_deaths(self) -> list[Verdict]:
        return [verdict for verdict in self.deaths() if verdict.healthy]
