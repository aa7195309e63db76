"""Runs gossip on this node, and tells the rest of the daemon which nodes can be reached.

A shell around swarmlet.swim. Gossip begins with the first keys, which an assignment brings. What it
says is evidence: a suspect is confirmed by the leader. Whether its tasks are sent to is for each
node to find out: it asks the host of a suspect itself, and masks those that do not answer. So a
daemon's restart takes no service away, and without a leader dead backends leave as soon.
"""

from __future__ import annotations

import logging
import math
import random
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from ipaddress import ip_address
from typing import TypeAlias

import trio

from swarmlet import VERSION
from swarmlet.agent.journal import Journal
from swarmlet.cluster import wire
from swarmlet.cluster.session import PROTOCOL, ManagerView, NodeView, Reach
from swarmlet.engine.host import booted_at
from swarmlet.model import NodeId, Role
from swarmlet.network.natpeers import is_in_nat_tunnel
from swarmlet.swim.config import TICK
from swarmlet.swim.events import Reason
from swarmlet.swim.gossip import Gossip
from swarmlet.swim.messages import Address, MemberId, Ping, State, SyncDigest, UserEvent
from swarmlet.swim.sealing import Keyring
from swarmlet.swim.settings import Settings, bend_settings
from swarmlet.swim.streams import is_refusal
from swarmlet.swim.views import MemberView, Reachability, Statistics, Transition
from swarmlet.transport import ConnectFailed, FrameStream, PeerRefused, Protocol, Stalled, Transport
from swarmlet.util.boundary import UNMARKED, Boundary
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, sleep_about

logger = logging.getLogger(__name__)

# What a node's gossip says of it beside its address: 256 bytes at most, and no right in them.
#
#  Fields are appended only: an older node reads those that it knows, a newer one takes defaults.


FORMAT = 1
VERSION_BYTES_MAX = 48


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """*protocol_min*, *protocol_max*: the versions of the session's protocol that it speaks."""

    format: int
    is_manager: bool
    version: str = ""
    protocol_min: int = 1
    protocol_max: int = 1
    #: When its host booted, by the host's clock now. It changes when that clock is set.
    booted_at: float = 0.0
    #: Its claims to floating IPs (network/election.py).
    claims: bytes = b""


def own_facts(*, is_manager: bool, booted_at: float = 0.0, claims: bytes = b"") -> bytes:
    return pack(
        Facts(
            format=FORMAT,
            is_manager=is_manager,
            version=VERSION[:VERSION_BYTES_MAX],
            protocol_min=PROTOCOL,
            protocol_max=PROTOCOL,
            booted_at=booted_at,
            claims=claims,
        )
    )


def read_facts(facts: bytes) -> Facts | None:
    """Return what *facts*, of another node, says; None if that cannot be read."""
    try:
        return unpack_untrusted(Facts, facts)
    except BadMessage:
        return None


#: Seconds for a stream of anti-entropy to come about.
DIAL_WITHIN = 5.0
#: Seconds of one try to reach a node for a confirmation, at least.
REACH_LEAST = 0.8
#: Seconds between tries to reach a doubted host, which is masked after so many silent ones.
ASK_HOST_EVERY = 0.5
SILENT_TRIES = 2
#: The pause for a dead member whose host answers: this part of the time since its death, up to so
#: many seconds. Its tasks are in use, and only these tries notice when the host goes off as well.
ASK_DEAD_PART, ASK_DEAD_EVERY_MAX = 0.1, 10.0
#: After a first doubt so many other members are probed too, and not again for so many seconds.
COMPANY, COMPANY_EVERY = 5, 10.0
#: Seconds from a silent host's return until load balancers use it: its tasks may be starting.
BACK_AFTER = 1.5
#: Members that a starting node asks for all others.
JOIN_AT = 5
#: Seconds between two calls for keys that this node lacks: any host can send packets naming some.
KEYS_EVERY = 10.0
#: Seconds between two looks whether this host's clock was set, and the least step that counts.
CLOCK_EVERY, CLOCK_STEP = 1.0, 1.0

News: TypeAlias = Transition | UserEvent


class _GossipCodec:
    def encode(self, messages: object, /) -> bytes:
        return wire.encode_many(messages)  # type: ignore[arg-type]

    def decode_untrusted(self, payload: bytes, /) -> list[object]:
        return wire.decode_many_untrusted(payload)


class _GossipStreams:
    """Gossip's anti-entropy over sl-sync/1."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def open(self, member: MemberId | None, address: Address) -> FrameStream:
        return await self._transport.connect(
            address, Protocol.SYNC, node=member, within=DIAL_WITHIN
        )


class NodeGossip:
    """What this node knows of the others by itself."""

    def __init__(
        self,
        *,
        node: NodeId,
        address: Callable[[], Address],
        is_manager: bool,
        journal: Journal,
        transport: Transport,
        suspect: Callable[[NodeId], None],
        returned: Callable[[NodeId], None],
        serve: Callable[[Collection[NodeId], Collection[NodeId]], None],
        want_keys: Callable[[], None],
        clock_set: Callable[[NodeId], None],
        rng: random.Random,
        boundary: Boundary = UNMARKED,
    ) -> None:
        """*suspect* is told of doubts, *returned* of nodes that are alive again, *serve* of the
        nodes whose hosts answer and of those whose hosts are silent; *want_keys* is called when
        others speak under newer keys, and *clock_set* when a node has booted or set its clock."""
        self._node = node
        self._address = address
        self._is_manager = is_manager
        self._journal = journal
        self._transport = transport
        self._suspect = suspect
        self._returned = returned
        self._serve = serve
        self._want_keys = want_keys
        self._clock_set = clock_set
        self._booted_at = booted_at()
        self._boots: dict[NodeId, float] = {}  # the same of the other nodes
        self._rng = rng
        self._boundary = boundary
        self._gossip: Gossip | None = None
        self.settings = Settings()
        self._has_joined = False
        self._known: set[NodeId] = set()
        self._begun = trio.Event()
        self._running = trio.Event()
        self._ended = trio.Event()
        self._nursery: trio.Nursery | None = None
        # Of members that gossip doubts: whose hosts are being asked, answer, or are silent.
        self._asking: dict[NodeId, trio.CancelScope] = {}  # with the pause between two tries
        self._answering: set[NodeId] = set()
        self._silent: set[NodeId] = set()
        self._returning: set[NodeId] = set()  # silent ones whose daemons are back
        self._looked_around_at = -math.inf
        self.copied = Notifier()  # rings when this node's own identity runs twice
        self.changed = Notifier()  # rings when a member's state or facts change
        self._claims = b""

    @property
    def members(self) -> Mapping[MemberId, MemberView]:
        return self._gossip.members if self._gossip is not None else {}

    def alive(self) -> set[NodeId]:
        return {NodeId(m) for m, view in self.members.items() if view.state is State.ALIVE}

    def configure(self, keyring: Keyring, preset: str, knobs: Mapping[str, str]) -> None:
        """Speak under these keys and with these settings; the first ones begin it."""
        before, self.settings = self.settings, _settings(preset, knobs)
        config = self.settings.config
        if self._gossip is not None:
            self._gossip.set_keys(keyring)
            if config != before.config:
                self._gossip.configure(config)
                logger.info("gossip configured preset=%s settings=%s", preset, dict(knobs))
            return
        self._gossip = Gossip(
            member=MemberId(self._node),
            address=self._address(),
            facts=self._facts(),
            boot=self._journal.next_boot(),
            config=config,
            keyring=keyring,
            codec=_GossipCodec(),  # type: ignore[arg-type]
            streams=_GossipStreams(self._transport),
            rng=self._rng,
            boot_changed=lambda boot: self._journal.set_number("boot", boot),
        )
        self._begun.set()

    def _facts(self) -> bytes:
        return own_facts(
            is_manager=self._is_manager, booted_at=self._booted_at, claims=self._claims
        )

    def set_claims(self, claims: bytes) -> None:
        """Tell the others of this node's claims to floating IPs, if they have changed."""
        before, self._claims = self._claims, claims
        if claims != before and self._gossip is not None:
            self._gossip.set_facts(self._facts())

    def set_known(self, nodes: Iterable[NodeView]) -> None:
        """These are the cluster's nodes, whatever gossip thinks of them."""
        if self._gossip is None:
            return
        others = [node for node in nodes if node.address and node.id != self._node]
        self._gossip.set_known({MemberId(n.id): (n.address, n.port) for n in others})
        before, self._known = self._known, {node.id for node in others}
        for new in self._known - before:
            self._start_asking(new)
        if others and not self._has_joined:
            # Known members are pinged at a low rate only; at the start that would take too long.
            self._has_joined = True
            others.sort(key=lambda node: node.role is not Role.MANAGER)
            self._gossip.join([(node.address, node.port) for node in others[:JOIN_AT]])

    def whereabouts(self, managers: Iterable[ManagerView]) -> list[ManagerView]:
        """Return where gossip has *managers*: a hint only, for a connection proves who is there."""
        found = []
        for manager in managers:
            if view := self.members.get(MemberId(manager.node)):
                address, port = view.address
                found.append(ManagerView(node=manager.node, address=address, port=port))
        return found

    def moved(self) -> None:
        """This node has another address now."""
        if self._gossip is not None:
            self._gossip.set_address(self._address())

    async def run(self, datagrams: trio.socket.SocketType) -> None:
        """Gossip over *datagrams*, as soon as there are keys, until cancelled."""
        await self._begun.wait()
        assert self._gossip is not None
        try:
            with self._gossip.subscribe() as transitions:
                async with trio.open_nursery() as nursery:
                    self._nursery = nursery
                    await nursery.start(self._gossip.run, datagrams)
                    self._running.set()
                    nursery.start_soon(self._call_for_keys, self._gossip)
                    nursery.start_soon(self._follow_clock, self._gossip)
                    async for transition in transitions:
                        with self._boundary.contained("news of gossip"):
                            self._on_transition(transition)
        finally:
            self._nursery = None
            self._ended.set()

    async def run_on_nat_tunnel(self, datagrams: trio.socket.SocketType) -> None:
        """Beside run(), gossip over *datagrams* with the addresses of the NAT tunnel."""
        await self._running.wait()
        assert self._gossip is not None
        await self._gossip.run_beside(datagrams, lambda host: is_in_nat_tunnel(ip_address(host)))

    async def _call_for_keys(self, gossip: Gossip) -> None:
        while True:
            await gossip.wait_key_missing()
            logger.info("gossip key missing: others have a newer one; asking the managers for it")
            self._want_keys()
            await sleep_about(KEYS_EVERY)

    async def _follow_clock(self, gossip: Gossip) -> None:
        """Tell the others when this host's clock is set: their WireGuard has to know.

        Gossip carries that because it needs neither a manager nor a right clock.
        """
        while True:
            await sleep_about(CLOCK_EVERY)
            if abs((now := booted_at()) - self._booted_at) > CLOCK_STEP:
                self._booted_at = now
                gossip.set_facts(self._facts())

    def _look_at_clock(self, node: NodeId) -> None:
        view = self.members.get(MemberId(node))
        if view is None:
            self._boots.pop(node, None)
        elif facts := read_facts(view.facts):
            before, self._boots[node] = self._boots.get(node), facts.booted_at
            if before is not None and abs(facts.booted_at - before) > CLOCK_STEP:
                self._clock_set(node)

    # What is shown of it.

    @property
    def statistics(self) -> Statistics | None:
        return self._gossip.statistics() if self._gossip is not None else None

    @asynccontextmanager
    async def watch(self) -> AsyncIterator[trio.MemoryReceiveChannel[News]]:
        """Yield a channel of all that gossip tells from now on, once it has begun; to its end."""
        await self._begun.wait()
        assert self._gossip is not None
        send, receive = trio.open_memory_channel[News](0)

        async def pass_on(news: trio.MemoryReceiveChannel[News]) -> None:
            async for one in news:
                await send.send(one)

        async def pass_all_on() -> None:
            with send:
                async with trio.open_nursery() as both:
                    both.start_soon(pass_on, changes)
                    both.start_soon(pass_on, events)
                    await self._ended.wait()
                    both.cancel_scope.cancel()

        with self._gossip.subscribe() as changes, self._gossip.subscribe_user_events() as events:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pass_all_on)
                with receive:
                    yield receive
                nursery.cancel_scope.cancel()

    def broadcast(self, name: str, payload: bytes) -> bool:
        """Tell every node; False while there is no gossip. Raises ValueError if it is too long."""
        if self._gossip is None:
            return False
        self._gossip.broadcast(name, payload)
        return True

    async def leave(self) -> None:
        if self._gossip is not None:
            await self._gossip.leave()

    async def serve_sync(self, stream: FrameStream, first: Ping | SyncDigest) -> None:
        if self._gossip is not None:
            await self._gossip.serve_sync(stream, first)

    def _on_transition(self, transition: Transition) -> None:
        node = NodeId(transition.member)
        if transition.reason is Reason.COPIED and node == self._node:
            self.copied.ring()
        self.changed.ring()
        self._look_at_clock(node)
        if transition.after in (State.SUSPECT, State.DEAD):
            self._suspect(node)
        elif transition.after is State.ALIVE:
            self._returned(node)
            self._welcome_back(node)
        if node in self._asking and transition.after is not State.DEAD:
            self._asking[node].cancel()  # a long pause must not hold up the next doubt
        self._start_asking(node)
        self._mask()

    def _start_asking(self, node: NodeId) -> None:
        if self._is_doubted(node) and node not in self._asking and self._nursery is not None:
            self._asking[node] = trio.CancelScope()
            self._nursery.start_soon(self._keep_asking, node)
            self._look_around()

    def _look_around(self) -> None:
        """Probe others out of turn: hosts on one switch or one fuse are lost together."""
        if trio.current_time() >= self._looked_around_at + COMPANY_EVERY:
            self._looked_around_at = trio.current_time()
            others = sorted(self.alive() - {self._node})
            for node in self._rng.sample(others, min(COMPANY, len(others))):
                self.look_at(node)

    def _is_doubted(self, node: NodeId) -> bool:
        view = self.members.get(MemberId(node))
        if view is None:
            return False
        return view.state is State.SUSPECT or (view.state is State.DEAD and node in self._known)

    @property
    def unheard(self) -> set[NodeId]:
        """The nodes whose hosts are silent, and those in doubt whose daemons may hang."""
        return self._silent | self._answering

    @property
    def silent(self) -> Collection[NodeId]:
        """The nodes whose hosts do not answer."""
        return self._silent

    @property
    def suspects(self) -> set[NodeId]:
        """The nodes that gossip has doubts about, unless their hosts were found to answer."""
        doubted = {NodeId(m) for m, view in self.members.items() if view.state is not State.ALIVE}
        return doubted - self._answering

    @property
    def serving(self) -> set[NodeId]:
        """The nodes whose tasks get requests: also those whose hosts answer without a daemon."""
        alive = {NodeId(m) for m, view in self.members.items() if view.state <= State.SUSPECT}
        return (alive | self._answering) - self._silent

    def _mask(self) -> None:
        """Take hosts that do not answer out of the load balancers."""
        self._answering = {node for node in self._answering if self._is_doubted(node)}
        self._serve(self.serving, self._silent)

    async def _keep_asking(self, node: NodeId) -> None:
        try:
            await self._boundary.keep_up(self._ask_host, node)
        finally:
            del self._asking[node]

    async def _ask_host(self, node: NodeId) -> None:
        """Ask the host of a member in doubt until gossip has decided, or it is dead and silent.

        A host that refuses has no daemon at the moment, and its tasks go on, unless it was silent
        before: then it has booted, and its tasks have not started yet.
        """
        silent_tries = 0
        while self._is_doubted(node):
            view = self.members[MemberId(node)]
            found = await self.reach(node, *view.address)
            if not self._is_doubted(node):
                return  # it is back, and was welcomed: what was found is of before
            silent_tries = silent_tries + 1 if found is Reach.SILENT else 0
            if found is not Reach.SILENT:
                self._answering.add(node)
            if found is Reach.ALIVE:
                self._welcome_back(node)
            if silent_tries >= SILENT_TRIES:
                self._answering.discard(node)
                self._silent.add(node)
            self._mask()
            if silent_tries >= SILENT_TRIES and view.state is State.DEAD:
                return  # gossip goes on asking the dead, and says when one is back
            if found is not Reach.SILENT or silent_tries >= SILENT_TRIES:
                await self._pause_asking(node)  # a silent host was waited for

    async def _pause_asking(self, node: NodeId) -> None:
        view = self.members[MemberId(node)]
        dead_for = view.since if view.state is State.DEAD else 0.0
        with trio.CancelScope() as self._asking[node]:
            await trio.sleep(min(max(ASK_HOST_EVERY, ASK_DEAD_PART * dead_for), ASK_DEAD_EVERY_MAX))

    def _welcome_back(self, node: NodeId) -> None:
        """Have tasks of a silent host used again, once the leader has heard which tasks it runs."""

        async def wait() -> None:
            await trio.sleep(BACK_AFTER)
            self._silent.discard(node)
            self._returning.discard(node)
            self._mask()

        if node in self._silent and node not in self._returning and self._nursery is not None:
            self._returning.add(node)
            self._nursery.start_soon(wait)

    def reach_within(self, node: NodeId) -> float:
        """The seconds that a try to reach *node* waits: as gossip does, and two round trips."""
        view = self.members.get(MemberId(node))
        rtt = view.rtt if view is not None and view.rtt is not None else 0.0
        return max(REACH_LEAST, self.settings.config.ack_timeout * TICK, 2 * rtt)

    async def reach(self, node: NodeId, address: str, port: int) -> Reach:
        """Try to reach *node* from here: by gossip's ping, and by a connection that proves it."""
        within = self.reach_within(node)
        verdicts: list[Reach] = []
        async with trio.open_nursery() as nursery:

            async def by_ping() -> None:
                if self._gossip is None:
                    return
                outcome = await self._gossip.confirm(
                    MemberId(node), (address, port), timeout=within
                )
                take(
                    {
                        Reachability.ALIVE: Reach.ALIVE,
                        Reachability.REFUSED: Reach.REFUSED,
                        Reachability.SILENT: Reach.SILENT,
                    }[outcome]
                )

            async def by_connection() -> None:
                take(await self._connect_to(node, address, port, within))

            def take(verdict: Reach) -> None:
                verdicts.append(verdict)
                if verdict is Reach.ALIVE:
                    nursery.cancel_scope.cancel()

            nursery.start_soon(by_ping)
            nursery.start_soon(by_connection)
        for verdict in (Reach.ALIVE, Reach.REFUSED):
            if verdict in verdicts:
                break
        else:
            verdict = Reach.SILENT
        # The caller has a reason: a session that closed or fell silent. So gossip looks as well.
        if (verdict is Reach.ALIVE) is not self._is_alive(node):
            self.look_at(node)
        view = self.members.get(MemberId(node))
        if verdict is Reach.REFUSED and view is not None and view.state is State.LEFT:
            # Its tasks have ended. It is not a daemon that restarts, but its farewell was lost.
            return Reach.SILENT
        return verdict

    async def answers(self, node: NodeId, within: float) -> bool:
        """Whether the daemon of *node* answers one ping. No verdict of gossip follows from it."""
        view = self.members.get(MemberId(node))
        if view is None or self._gossip is None or not self._running.is_set():
            return False
        outcome = await self._gossip.confirm(MemberId(node), view.address, timeout=within)
        return outcome is Reachability.ALIVE

    def look_at(self, node: NodeId) -> None:
        """Have gossip ask *node* at once: there is a sign that it is gone, or back."""
        if self._gossip is not None:
            self._gossip.doubt(MemberId(node))

    def report_copy(self, node: NodeId, host: str) -> None:
        """*node* runs twice, once at *host*: gossip tells both, and remembers it."""
        if self._gossip is not None and (view := self.members.get(MemberId(node))):
            self._gossip.report_copy(MemberId(node), (host, view.address[1]))

    def own_copies(self) -> list[Address]:
        """Where this node's identity was heard lately, if that is at two addresses."""
        conflicts = self._gossip.statistics().conflicts if self._gossip is not None else ()
        own = (one for one in conflicts if NodeId(one.member) == self._node and one.other is None)
        return [address for one in own for address in (one.held, one.claimed)]

    def distance(self, node: NodeId) -> float:
        """The round trip to *node* in seconds; infinite while it has not answered."""
        view = self.members.get(MemberId(node))
        if view is None or view.rtt is None or view.state is not State.ALIVE:
            return math.inf
        return view.rtt

    def round_trips(self) -> list[float]:
        """Those to all nodes that answer, in seconds."""
        return [view.rtt for view in self._heard_lately() if view.rtt is not None]

    def least_round_trips(self) -> list[float]:
        """The shortest of the latest to each of them: a node that is only busy is not far."""
        return [view.rtt_least for view in self._heard_lately() if view.rtt_least is not None]

    def _heard_lately(self) -> list[MemberView]:
        """A node too far for the preset is a suspect, or dead, every few seconds: it counts."""
        lately = self.settings.config.gossip_to_dead * TICK
        return [view for view in self.members.values() if view.alive or view.since < lately]

    def _is_alive(self, node: NodeId) -> bool:
        view = self.members.get(MemberId(node))
        return view is not None and view.state is State.ALIVE

    async def _connect_to(self, node: NodeId, address: str, port: int, within: float) -> Reach:
        try:
            stream = await self._transport.connect(
                (address, port), Protocol.SYNC, node=node, within=within, strictly=True
            )
        except PeerRefused:
            return Reach.ALIVE
        except Stalled:
            return Reach.REFUSED  # its kernel answers
        except ConnectFailed as exc:
            return Reach.REFUSED if is_refusal(exc) else Reach.SILENT
        await stream.aclose()
        return Reach.ALIVE


def _settings(preset: str, knobs: Mapping[str, str]) -> Settings:
    try:
        return bend_settings(preset, knobs)
    except ValueError as exc:
        # The leader checks them; one of a newer version may know more presets and settings.
        logger.warning("gossip settings not understood, using preset lan reason=%s", exc)
        return Settings()
