"""Holds the floating IPs that this node is elected for. Loaded only if the swarm has one.

A shell around network/election.py, which decides, and overlay/floating.py, which acts. It needs
only the stored assignment and gossip, so it works without a manager and after an offline reboot.

An address is leased from the kernel, and the lease is renewed. When the daemon ends, the address
stays and its ports go on working: the next daemon adopts it, or the lease runs out and another
node takes it. Until then the other nodes find it in use, so there is never a second holder.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address

import trio

from overlay import floating
from overlay.floating import Place
from overlay.monitor import ADDRESSES, ADDRESSES_6, LINKS, ROUTES_6, messages, subscribed
from overlay.naming import Naming
from overlay.rtnetlink import ROUTE
from swarmlet.api.backend import FloatingIpState
from swarmlet.cluster.session import FloatingView
from swarmlet.daemon.gossip import NodeGossip, read_facts
from swarmlet.model import NodeId
from swarmlet.network.election import Claim, Election, Stance, key_of, pack_claims, unpack_claims
from swarmlet.util.waiting import Notifier, for_each

logger = logging.getLogger(__name__)

#: Seconds between two pings of a holder, which is silent after so many without an answer.
TICK, MISSES = 0.4, 2
#: Seconds for which the LAN is asked before an address is taken, and before it is first added.
PROBE_SECONDS, FIRST_PROBE_SECONDS = 0.15, 1.0
#: Seconds of a lease, and between two renewals. Each renewal announces the address again.
LEASE, RENEW_EVERY = 15, 5.0
#: After a takeover it is announced so often at short intervals, since a broadcast may get lost.
FIRST_ANNOUNCEMENTS = 3
#: An address that is in use is probed at each tick for as long as a lease can last, then seldom.
EAGER_PROBES, PROBE_EVERY = 100, 5.0
#: Seconds for which the address is left to other nodes after the kernel has refused something.
FAILED_PAUSE = 10.0
#: A holder asks the LAN at this interval whether another machine has the address too. Listening
#: would not do, since replies go only to who has asked. A conflict takes so many answers in a row:
#: two nodes have the address for a moment when a partition heals.
CONFLICT_EVERY, CONFLICT_ANSWERS = 5.0, 2


def claims_in(gossip: NodeGossip) -> dict[NodeId, dict[bytes, Claim]]:
    """The last known claims of all members that have any, by key_of() the addresses."""
    facts = {NodeId(member): read_facts(view.facts) for member, view in gossip.members.items()}
    return {node: unpack_claims(one.claims) for node, one in facts.items() if one and one.claims}


def states_of(
    addresses: Iterable[str], gossip: NodeGossip, name_of: Callable[[str], str]
) -> list[FloatingIpState]:
    """The holder and the standbys of each address, as far as this node knows."""
    claims, alive, states = claims_in(gossip), gossip.alive(), []
    for address in addresses:
        key = key_of(address)
        found = {(n, name_of(n)): of[key] for n, of in claims.items() if key in of and n in alive}
        holders = [node for node, claim in found.items() if claim.stance is Stance.HOLDING]
        state = FloatingIpState(
            address=address,
            holders=tuple(sorted(holders, key=lambda node: -found[node].term)),
            standbys=tuple(sorted(found.keys() - holders, key=lambda node: node[1])),
            is_blocked=any(claim.stance is Stance.BLOCKED for claim in found.values()),
            has_conflict=any(claim.has_conflict for claim in found.values()),
        )
        states.append(state)
    return states


def is_in_use(address: str) -> bool | None:
    """Whether this host or another on its LAN has *address*; None if it cannot tell. Sync."""
    ip = ip_address(address)
    with suppress(OSError):
        place = floating.find_places([ip], Naming()).get(ip)
        if place is not None and place.has_carrier:
            return place.is_taken or bool(floating.probe(ip, place, FIRST_PROBE_SECONDS))
    return None


class _Address:
    """One floating IP on this node."""

    def __init__(self, node: NodeId, text: str, place: Place | None) -> None:
        self.ip = ip_address(text)
        self.place = place
        #: Where the kernel has it.
        self.leased = place if place is not None and place.is_leased else None
        self.election = Election(node, text, holds=self.leased is not None)
        self.renew_at = self.probe_at = self.failed_at = self.checked_at = -math.inf
        self.lease_ends_at = math.inf
        self.announcements = 0  # that are still due at short intervals
        self.probes = 0  # in a row that found it in use
        self.conflicts = 0  # checks in a row at which another machine answered too

    def is_usable(self, now: float) -> bool:
        place = self.place
        if place is None or (self.leased is not None and self.leased.index != place.index):
            return False
        if now >= self.lease_ends_at:  # the daemon was stalled, and another node may have it now
            return False
        return place.has_carrier and not place.is_taken and now >= self.failed_at + FAILED_PAUSE

    def release(self) -> None:
        if (place := self.leased) is not None:
            self.conflicts = 0
            self.leased, self.renew_at, self.lease_ends_at = None, -math.inf, math.inf
            logger.info("floating IP released address=%s", self.ip)
            try:
                floating.release(self.ip, place)
            except OSError as exc:  # its lease runs out
                logger.warning("floating IP not removed address=%s reason=%s", self.ip, exc)

    async def check(self, place: Place) -> None:
        """Find out whether another machine answers at the address that this node holds."""
        with suppress(OSError):  # the next renewal fails too
            other = await trio.to_thread.run_sync(
                floating.probe, self.ip, place, FIRST_PROBE_SECONDS
            )
            self.conflicts = self.conflicts + 1 if other and self.leased else 0
            if self.conflicts == CONFLICT_ANSWERS:
                logger.warning("floating IP has a conflict address=%s other=%s", self.ip, other)

    def fail(self, exc: OSError) -> None:
        logger.warning("floating IP left to other nodes address=%s reason=%s", self.ip, exc)
        self.failed_at = trio.current_time()


class FloatingIps:
    """This node's part in the elections for all floating IPs."""

    def __init__(
        self,
        node: NodeId,
        gossip: NodeGossip,
        *,
        is_member: Callable[[NodeId], bool],
        shuts_down: Callable[[], bool],
        has_ingress: Callable[[], bool],
    ) -> None:
        self._node = node
        self._gossip = gossip
        self._is_member = is_member
        self._shuts_down = shuts_down
        self._has_ingress = has_ingress
        self._view: FloatingView | None = None
        self._addresses: dict[str, _Address] = {}
        self._misses: Counter[NodeId] = Counter()  # of the nodes that are watched
        self._pinged_at: dict[NodeId, float] = {}
        self._is_stale = True  # the interfaces must be read again
        self._heard = -1  # which news of gossip the elections have
        self._has_ended = False
        self._news: Notifier = gossip.changed

    def assign(self, view: FloatingView | None) -> None:
        if view != self._view:
            self._view, self._is_stale = view, True
        self._news.ring()  # the members of the swarm may have changed, too

    def end(self, *, back_in: float = 0.0) -> None:
        """Give up all addresses, or keep them for a daemon that is back in so many seconds."""
        self._has_ended = True
        for one in self._addresses.values():
            if one.leased is not None and back_in and not self._shuts_down():
                with suppress(OSError):  # the last lease holds
                    floating.lease(one.ip, one.leased, math.ceil(back_in))
            else:
                one.release()
        self._gossip.set_claims(b"")

    async def run(self) -> None:
        """Take part until cancelled."""
        self._is_stale = True
        with subscribed(ROUTE, LINKS | ADDRESSES | ADDRESSES_6 | ROUTES_6) as notices:
            async with trio.open_nursery() as nursery:
                while not self._has_ended:
                    since = self._news.rung
                    self._is_stale |= bool(list(messages(notices)))
                    await self._look()
                    self._watch(nursery)
                    self._check_conflicts(nursery)
                    with trio.move_on_after(TICK if self._addresses else math.inf):
                        await self._news.wait_beyond(since)

    async def _look(self) -> None:
        if self._is_stale:
            await self._read_interfaces()
        due = self._decide()
        if due := [one for one in due if trio.current_time() >= one.probe_at]:
            await for_each(due, self._probe, at_once=len(due))
            self._decide()  # with what the probes found, and what gossip said meanwhile
        for one in self._addresses.values():
            if one.election.holds and not self._has_ended:
                await self._renew(one)

    async def _read_interfaces(self) -> None:
        self._is_stale = False
        wanted = {text: ip_address(text) for text in (self._view.addresses if self._view else ())}
        for text in self._addresses.keys() - wanted.keys():
            self._addresses.pop(text).release()
        try:
            places = await trio.to_thread.run_sync(floating.find_places, wanted.values(), Naming())
        except OSError as exc:  # such as an interface that went while it was read
            logger.debug("interfaces not read reason=%s", exc)
            self._is_stale = True
            return
        for text, ip in wanted.items():
            if text not in self._addresses:
                self._addresses[text], self._heard = _Address(self._node, text, places.get(ip)), -1
            one = self._addresses[text]
            one.place = places.get(ip)
            if one.place is not None and not one.place.is_leased:
                one.renew_at = -math.inf  # a network manager may have removed it

    def _decide(self) -> list[_Address]:
        """Step each election, and tell the others. Returns the addresses that are to be probed."""
        if self._has_ended:
            return []
        if self._heard != self._news.rung:
            self._heard = self._news.rung
            self._hear(claims_in(self._gossip))
        may_hold = self._view and self._node not in self._view.drained and not self._shuts_down()
        now, silent, due, claims = trio.current_time(), self._silent, [], {}
        for text, one in self._addresses.items():
            is_able = bool(may_hold) and one.is_usable(now)
            if one.election.step(
                now, is_able=is_able, silent=silent, has_ingress=self._has_ingress()
            ):
                due.append(one)
            else:
                one.probes, one.probe_at = 0, -math.inf
            if not one.election.holds:
                one.release()
            if (claim := one.election.claim) is not None:
                claims[text] = replace(claim, has_conflict=one.conflicts >= CONFLICT_ANSWERS)
        self._gossip.set_claims(pack_claims(claims))
        return due

    def _hear(self, claims: Mapping[NodeId, Mapping[bytes, Claim]]) -> None:
        others = [node for node in claims if node != self._node and self._is_member(node)]
        alive = self._gossip.alive()
        for text, one in self._addresses.items():
            key = key_of(text)
            one.election.hear({n: claims[n][key] for n in others if key in claims[n]}, alive)

    async def _probe(self, one: _Address) -> None:
        assert one.place is not None
        answered: list[NodeId] = []

        async def ask(node: NodeId) -> None:
            if await self._gossip.answers(node, TICK):
                answered.append(node)

        async with trio.open_nursery() as nursery:
            for node in one.election.jury():
                nursery.start_soon(ask, node)
            try:
                other = await trio.to_thread.run_sync(
                    floating.probe, one.ip, one.place, PROBE_SECONDS
                )
            except OSError as exc:
                one.fail(exc)
            else:
                one.election.probed(is_in_use=bool(other), answered=answered)
            nursery.cancel_scope.cancel()
        one.probes += 1
        one.probe_at = trio.current_time() + (
            TICK / 2 if one.probes < EAGER_PROBES else PROBE_EVERY
        )
        if one.probes == EAGER_PROBES:
            logger.warning("floating IP is in use by another machine address=%s", one.ip)

    async def _renew(self, one: _Address) -> None:
        now, place = trio.current_time(), one.place
        if place is None or now < one.renew_at:
            return
        try:
            floating.lease(one.ip, place, LEASE)
            if one.leased is None:
                logger.info("floating IP taken address=%s interface=%s", one.ip, place.name)
                one.announcements = FIRST_ANNOUNCEMENTS
            one.leased, one.lease_ends_at = place, now + LEASE
            one.announcements = max(0, one.announcements - 1)
            one.renew_at = now + (TICK if one.announcements else RENEW_EVERY)
            await trio.to_thread.run_sync(floating.announce, one.ip, place)
        except OSError as exc:
            one.fail(exc)

    def _check_conflicts(self, nursery: trio.Nursery) -> None:
        now = trio.current_time()
        for one in self._addresses.values():
            if one.leased is not None and now >= one.checked_at + CONFLICT_EVERY:
                one.checked_at = now
                nursery.start_soon(one.check, one.leased)

    # Watching other nodes.

    @property
    def _silent(self) -> set[NodeId]:
        return {node for node, count in self._misses.items() if count >= MISSES}

    def _watch(self, nursery: trio.Nursery) -> None:
        now, silent = trio.current_time(), self._silent
        watched = {n for one in self._addresses.values() for n in one.election.watched(silent)}
        for node in self._pinged_at.keys() - watched:
            del self._pinged_at[node], self._misses[node]
        for node in watched:
            if now >= self._pinged_at.get(node, -math.inf) + TICK / 2:
                self._pinged_at[node] = now
                nursery.start_soon(self._ping, node)

    async def _ping(self, node: NodeId) -> None:
        has_answered = await self._gossip.answers(node, TICK)
        if node not in self._pinged_at:
            return
        was_silent = self._misses[node] >= MISSES
        self._misses[node] = 0 if has_answered else self._misses[node] + 1
        if was_silent != (self._misses[node] >= MISSES):
            self._news.ring()
