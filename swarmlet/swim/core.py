"""The state machine of one member: SWIM (Das et al. 2002) with Lifeguard (Dadgar et al. 2017).

Pure: no socket, no clock, no randomness of its own. The shell calls step() with each thing that
happens and performs the actions that come back, in order. Time is a count of ticks.

This file has step(), the work of each tick and the answers to packets. The rules about members
are in membership.py, probes in probing.py, joining and healing in contacts.py, changes of
address in moves.py, the queue of rumours in dissemination.py.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterable, Sequence
from typing import assert_never

from swarmlet.swim.antientropy import size_of_frame
from swarmlet.swim.config import (
    HANDSHAKE_BYTES,
    OVERHEAD_BYTES,
    PAYLOAD_BYTES_MAX,
    Config,
    ticks,
)
from swarmlet.swim.contacts import Contacts
from swarmlet.swim.dissemination import Budget, Queue
from swarmlet.swim.events import (
    Action,
    Answer,
    Broadcast,
    Changed,
    Configure,
    Copied,
    Delivered,
    Doubt,
    Event,
    Join,
    Leave,
    LeaveComplete,
    OpenSync,
    Paused,
    Reason,
    Received,
    Refused,
    Send,
    Sending,
    SetAddress,
    SetFacts,
    SetKnown,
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
from swarmlet.swim.exchanges import Exchanges
from swarmlet.swim.lifeguard import Awareness, Suspicion
from swarmlet.swim.members import LIVE, Table
from swarmlet.swim.membership import Doubtful, Membership, Outcome
from swarmlet.swim.messages import (
    ANYBODY,
    SEQUENCE_MAX,
    Ack,
    Address,
    Alive,
    Left,
    MemberId,
    Message,
    Nack,
    Ping,
    PingReq,
    Record,
    Rumour,
    ShortId,
    State,
    UserEvent,
    check_address,
    check_facts,
    short_id,
    size_of,
)
from swarmlet.swim.moves import Moved, Moves
from swarmlet.swim.probing import ProbeFailed, Prober, Relays
from swarmlet.swim.userevents import HOLD_ROUNDS, KEPT_ALONE, UserEvents

#: Ticks between two looks for members to forget.
REAP_EVERY = ticks(60)
#: Longest sleep of a member that has nothing to do: one second.
QUIET_MAX = ticks(1)
#: The core's sequences use the lower half, the shell's (Gossip.confirm) the upper one.
SEQUENCE_SPACE = (SEQUENCE_MAX >> 1) + 1


class Swim:
    """One member's view of the group.

    Args:
        boot: number of this start, higher than at any start before.
        sequence: first sequence of a ping; a random one makes recorded answers useless later.
        rng: source of every random choice, so that a seed replays a run.
        round_trip: the seconds to a member and back, as far as they are known.
    """

    def __init__(
        self,
        *,
        member: MemberId,
        address: Address,
        facts: bytes,
        boot: int,
        config: Config,
        rng: random.Random,
        sequence: int = 0,
        round_trip: Callable[[ShortId], float] = lambda member: 0.0,
    ) -> None:
        self._config = config
        self._rng = rng
        self._queue = Queue()
        self._awareness = Awareness(config.awareness_max)
        self._budget = Budget(config.rate_bytes)
        sequences = (number % SEQUENCE_SPACE for number in itertools.count(sequence))
        self._moves = Moves(config=config, sequences=sequences)
        self._membership = Membership(
            member=member,
            address=address,
            facts=facts,
            boot=boot,
            config=config,
            awareness=self._awareness,
            queue=self._queue,
            moves=self._moves,
        )
        self._prober = Prober(
            table=self.table,
            awareness=self._awareness,
            config=config,
            rng=rng,
            sequences=sequences,
            round_trip=round_trip,
        )
        self._relays = Relays(table=self.table, config=config, sequences=sequences)
        self._contacts = Contacts(table=self.table, config=config, rng=rng, sequences=sequences)
        self._user_events = UserEvents()
        self._ticks_to_gossip = rng.randint(1, config.gossip_period)
        self._recent_dead: dict[MemberId, int] = {}  # told of rumours until this tick
        self.exchanges = Exchanges(
            membership=self._membership,
            user_events=self._user_events,
            budget=self._budget,
            config=config,
            rng=rng,
        )
        self._leave_by: int | None = None
        self._left = False
        #: Packets and streams that the budget of bytes kept back.
        self.held_back = 0

    # Questions: for the shell's snapshots and for exchanges.

    @property
    def me(self) -> Alive:
        return self._membership.me

    @property
    def table(self) -> Table:
        return self._membership.table

    @property
    def now(self) -> int:
        return self._membership.now

    @property
    def config(self) -> Config:
        return self._config

    @property
    def score(self) -> int:
        """Local health: 0 is well."""
        return self._awareness.score

    @property
    def rumours(self) -> int:
        return len(self._queue)

    @property
    def rumours_dropped(self) -> int:
        return self._queue.dropped

    def suspicion(self, member: MemberId) -> Suspicion | None:
        return self._membership.suspicions.get(member)

    def quiet_ticks(self) -> int:
        """Return how many ticks from now the next one is that may do something, QUIET_MAX at most.

        The shell may sleep so long, if nothing else happens, and give all ticks at once. An
        idle member wakes up twice a second then, not ten times.
        """
        if self._leave_by is not None:
            return 1
        due = [
            QUIET_MAX,
            REAP_EVERY - self.now % REAP_EVERY,
            *self.exchanges.waits(),
            *self._prober.waits(),
            *self._relays.waits(),
            *self._contacts.waits(),
            *self._moves.waits(),
            *self._membership.waits(),
            *self._user_events.waits(self.now),
        ]
        if self._queue:
            due.append(self._ticks_to_gossip)
        return max(1, min(due))

    @property
    def hold(self) -> int:
        """Ticks to wait before the bytes of the latest Sending may go out."""
        return self._budget.ticks_in_debt

    def _own_record(self) -> Record:
        return self._membership.to_record(self._membership.own)

    # The entry point.

    def step(self, event: Event) -> list[Action]:
        """Take note of *event* and return what is to be done, in order."""
        if self._left:
            return []
        actions = self._settle(self._react(event))
        return [done for action in actions if (done := self._admit(action)) is not None]

    def _react(self, event: Event) -> Sequence[Outcome]:
        match event:
            case Tick(missed):
                return self._tick(missed)
            case Received(sender, source, messages):
                return self._receive(sender, source, messages)
            case Copied(member, source):
                return self._membership.copied(member, source)
            case Refused(address):
                return self._refused(address)
            case StreamAnswered(sequence, record):
                self._membership.heard_at = self.now
                merged = self._membership.merge(record, short_id(record.member))
                return [*merged, *self._prober.stream_answered(sequence)]
            case StreamConnected(sequence):
                return self._prober.stream_connected(sequence)
            case StreamFailed(sequence, evidence):
                return self._prober.stream_failed(sequence, evidence)
            case StreamPinged(ping):
                return self._stream_pinged(ping)
            case Synced():
                return self._synced(event)
            case SyncFailed():
                self.exchanges.ended()
                return []
            case Sending(size):
                self._budget.owe(size)
                return []
            case Verified(member, address, genuine, record):
                return self._moves.verified(member, address, record, genuine=genuine)
            case Broadcast(name, payload):
                user_event = self._user_events.create(self._membership.short, name, payload)
                return self._tell_users([user_event])
            case Leave():
                return self._leave()
            case _:
                self._set(event)
                return []

    def _set(self, event: Join | SetKnown | SetFacts | SetAddress | Configure | Doubt) -> None:
        """Take note of what changes later steps only."""
        match event:
            case Join(addresses):
                self._contacts.join(addresses, self.me.address)
            case SetKnown(members):
                self._contacts.set_known(members)
            case SetFacts(facts):
                check_facts(facts)
                self._membership.become(self.me.address, facts)
            case SetAddress(address):
                check_address(address)
                self._membership.become(address, self.me.facts)
            case Configure(config):
                self._configure(config)
            case Doubt(member):
                held = self.table.get(member)
                if held is not None and held.state is State.DEAD:
                    self._contacts.call(member)
                elif member != self.me.member:
                    self._prober.doubt(member, State.ALIVE)
            case _:
                assert_never(event)

    def _configure(self, config: Config) -> None:
        self._config = config
        for part in (
            self._membership,
            self._prober,
            self._relays,
            self._contacts,
            self._moves,
            self.exchanges,
        ):
            part.configure(config)
        self._awareness.configure(config.awareness_max)
        self._budget.configure(config.rate_bytes)
        self._ticks_to_gossip = min(self._ticks_to_gossip, config.gossip_period)

    def _settle(self, outcomes: Sequence[Outcome]) -> list[Action]:
        """Draw the conclusions from *outcomes*, and from what follows from them."""
        actions: list[Action] = []
        for outcome in outcomes:
            if isinstance(outcome, ProbeFailed):
                actions += self._settle(self._membership.probe_failed(outcome))
            elif isinstance(outcome, Moved):
                actions += self._settle(self._membership.moved(outcome.alive))
            elif isinstance(outcome, Doubtful):
                self._prober.doubt(outcome.member, outcome.claimed)
            else:
                if isinstance(outcome, Changed):
                    self._follow(outcome)
                actions.append(outcome)
        return actions

    def _follow(self, changed: Changed) -> None:
        """Do what a change in the table asks of the other parts."""
        member = changed.member
        came = changed.after in LIVE and changed.before not in LIVE
        died = changed.after is State.DEAD and changed.before in LIVE
        left = changed.after is State.LEFT and changed.before in LIVE
        if came:
            self._prober.add(member)
        if came or died or left:
            self.exchanges.soon()
        self._recent_dead.pop(member, None)
        if died:
            self._recent_dead[member] = self.now + self._config.gossip_to_dead
        if changed.reason is Reason.ACCUSED:
            # All members confirm in their regular probes, some at once. More would be a flood.
            others = max(1, self.table.live - 2)
            if self._rng.random() * others < self._config.confirmers:
                self._prober.doubt(member, State.SUSPECT)

    def _admit(self, action: Action) -> Action | None:
        """Return what becomes of *action* within our limits; None when it must not be done."""
        match action:
            case Send():
                return self._load(action)
            case OpenSync():
                if not self.exchanges.admit():
                    return None
            case StreamPing(ping=ping):
                # A probe, so it goes while anything may. If not, it ends like an unanswered one.
                if not self._budget.spend(HANDSHAKE_BYTES + size_of_frame(ping)):
                    self.held_back += 1
                    return None
            case Verify():
                self._budget.owe(HANDSHAKE_BYTES)
        return action

    def _load(self, send: Send) -> Send | None:
        """Let rumours ride on a packet, and pay for it."""
        size = sum(map(size_of, send.messages))
        if self._budget.rumours_allowed:
            rumours, more = self._queue.take(
                room=PAYLOAD_BYTES_MAX - size,
                count=self._config.rumours_per_packet,
                limit=self._config.retransmit_limit(self.table.live),
                told=send.messages,
            )
            if rumours:
                size += more
                send = Send(send.to, (*send.messages, *rumours))
        if not send.messages:
            return None
        if not self._budget.spend(size + OVERHEAD_BYTES):
            self.held_back += 1
            return None
        return send

    # Time.

    def _tick(self, missed: int) -> list[Outcome]:
        self._membership.now += 1
        self._budget.tick()
        outcomes: list[Outcome] = []
        if missed >= self._config.pause():
            outcomes += self._pause(missed)
        elif missed >= self._config.ack_timeout:
            self._awareness.add(1)
        if self._leave_by is None:
            outcomes += self._prober.tick()
            outcomes += self._moves.tick()
            outcomes += self._contacts.tick(self.me)
            outcomes += self._membership.expire()
            outcomes += self.exchanges.tick()
        outcomes += self._relays.tick()
        outcomes += self._deliver()
        outcomes += self._gossip()
        if self._leave_by is not None:
            outcomes += self._finish_leave(self._leave_by)
        if self.now % REAP_EVERY == 0:
            outcomes += self._reap()
        return outcomes

    def _pause(self, missed: int) -> list[Outcome]:
        """A paused observer must not accuse: what it waited for may have come and gone."""
        self._awareness.distrust()
        self._prober.abandon()
        self._relays.abandon()
        self._membership.restart_suspicions()
        return [Paused(missed)]

    def _gossip(self) -> list[Outcome]:
        self._ticks_to_gossip -= 1
        if self._ticks_to_gossip > 0:
            return []
        self._ticks_to_gossip = self._config.gossip_period
        if self.table.live == 1:
            # Only here: with others in sight, an event that waits for the budget is still wanted.
            self._queue.discard_old(self.now)
        if not self._queue:
            return []
        # Empty packets: _load fills them, or drops them when there is no budget.
        return [Send(address, ()) for address in self._gossip_targets()]

    def _gossip_targets(self) -> list[Address]:
        targets = self.table.sample(self._rng, self._config.gossip_fanout, lambda record: True)
        addresses = [record.address for record in targets]
        self._recent_dead = {m: t for m, t in self._recent_dead.items() if t > self.now}
        if self._recent_dead:
            # The dead take their share of the places, in case they are not.
            share = len(self._recent_dead) / (len(self._recent_dead) + self.table.live)
            if self._rng.random() < share * self._config.gossip_fanout:
                record = self.table.get(self._rng.choice(list(self._recent_dead)))
                assert record is not None
                addresses[-1:] = [record.address]
        return addresses

    def _synced(self, event: Synced) -> list[Outcome]:
        self._membership.heard_at = self.now
        self._user_events.catch_up(event.clock)
        if event.final:
            self.exchanges.ended()
        outcomes: list[Outcome] = []
        teller = None if event.peer is None else short_id(event.peer)
        for record in event.records:
            outcomes += self._membership.merge(record, teller)
        return outcomes

    def _reap(self) -> list[Outcome]:
        oldest = self.now - self._config.reap_after
        outcomes: list[Outcome] = []
        for held in list(self.table):
            gone = held.state not in LIVE and held.since <= oldest
            if gone and not self._contacts.knows(held.member):
                outcomes += self._membership.forget(held)
        return outcomes

    # Leaving.

    def _leave(self) -> list[Outcome]:
        if self._leave_by is None:
            self._leave_by = self.now + self._config.leave_timeout
            self._membership.leaving = True
            # The other members have all other rumours, and go on spreading them.
            self._queue.clear()
            self._queue.put(Left(self._membership.short, self.me.incarnation))
            self._ticks_to_gossip = 1
        return []

    def _finish_leave(self, leave_by: int) -> list[Outcome]:
        self._ticks_to_gossip = 1  # a round in every tick: the caller waits
        if self.now < leave_by and self._queue and self.table.live > 1:
            return []
        self._left = True
        return [LeaveComplete()]

    # Packets.

    def _receive(
        self, sender: ShortId, source: Address, messages: Sequence[Message]
    ) -> list[Outcome]:
        self._membership.heard_at = self.now
        outcomes: list[Outcome] = []
        others: list[Ping | Ack | PingReq | Nack] = []
        user_events: list[UserEvent] = []
        # News first: the answers below then rest on what the sender has just told.
        for message in messages:
            if isinstance(message, UserEvent):
                user_events.append(message)
            elif isinstance(message, Rumour):
                outcomes += self._membership.hear(message, sender)
            else:
                others.append(message)
        if user_events:
            outcomes += self._tell_users(filter(self._user_events.witness, user_events))
        for message in others:
            match message:
                case Ping():
                    outcomes += self._pinged(sender, source, message)
                case PingReq():
                    outcomes += self._relays.ask(source, message)
                case Ack():
                    outcomes += self._acked(sender, source, message)
                case Nack(sequence, refused):
                    outcomes += self._prober.nacked(sender, sequence, refused=refused)
                case _:
                    assert_never(message)
        held = self.table.find(sender)
        if held is not None and held.state is State.SUSPECT:
            # A dead member sends nothing. We may have missed its refutation, so ask for it.
            self._prober.doubt(held.member, State.SUSPECT)
        return outcomes

    def _tell_users(self, new: Iterable[UserEvent]) -> list[Outcome]:
        """Pass *new* events on at once, and deliver them here when it is their turn."""
        events = sorted(new, key=lambda event: event.clock)
        for event in events:
            self._queue.put(event, until=self.now + KEPT_ALONE)
        self._user_events.hold(events, self.now + HOLD_ROUNDS * self._config.gossip_period)
        return self._deliver()

    def _deliver(self) -> list[Outcome]:
        return [Delivered(event) for event in self._user_events.release(self.now)]

    def _pinged(self, sender: ShortId, source: Address, ping: Ping) -> list[Outcome]:
        if ping.target not in (self._membership.short, ANYBODY):
            return []  # this address was another member's once
        outcomes = self._membership.believed(ping.state, ping.incarnation)
        reply: list[Message] = [Ack(ping.sequence, self.me.incarnation)]
        if ping.incarnation < self.me.incarnation:
            reply.append(self.me)
        # The buddy system the other way round: a member that we think dead is told when it pings.
        held = self.table.find(sender)
        if held is not None and held.state is not State.ALIVE:
            reply.append(self._membership.obituary(held))
        return [*outcomes, Send(source, tuple(reply))]

    def _stream_pinged(self, ping: Ping) -> list[Outcome]:
        if ping.target not in (self._membership.short, ANYBODY):
            return []
        outcomes = self._membership.believed(ping.state, ping.incarnation)
        return [*outcomes, Answer(self._own_record())]

    def _acked(self, sender: ShortId, source: Address, ack: Ack) -> list[Outcome]:
        if self._contacts.acked(ack.sequence):
            held = self.table.find(sender)
            self.exchanges.joined()
            return [OpenSync(held.member if held else None, source)]
        return [
            *self._prober.acked(sender, ack.sequence),
            *self._relays.acked(sender, ack),
            *self._moves.acked(sender, ack.sequence),
        ]

    def _refused(self, address: Address) -> list[Outcome]:
        held = self.table.at(address)
        if held is not None and held.state in LIVE and not self._prober.probing(held.member):
            # The refused packet was not a probe: a probe finds out.
            self._prober.doubt(held.member, State.ALIVE)
        return [
            *self._prober.refused(address),
            *self._relays.refused(address),
            *self._moves.refused(address),
        ]
