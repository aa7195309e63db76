"""Decides which node holds a floating IP, from what the nodes say in gossip. Pure.

Each node that could hold an address publishes a claim to it, as a standby or as the holder. Every
node applies the same rules to the claims of the nodes that it can reach, so no majority is needed.

    - A holder keeps the address until it cannot serve it, or hears of a holder that outranks it.
    - If there is no holder, the first standby in a fixed order asks the LAN whether anything
      answers at the address, and takes it if not. So a node that is wrongly taken for dead keeps
      the address, and so does one whose daemon restarts.
    - Standbys whose ingress listens come first. A holder whose ingress does not listen gives the
      address up for one of them, after a time in which an ingress can restart.
    - A takeover has a higher term than any before it. When a partition heals, the holder with the
      higher term stays, so the address does not move back. A node that takes the address while it
      reaches less than half of the candidates gets the lowest term: it is the one that was cut off.

Gossip needs some seconds to suspect a node, so the first standbys also ping the holder themselves.
"""

from __future__ import annotations

import enum
import hashlib
import math
import struct
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Final

from swarmlet.model import NodeId
from swarmlet.util.records import dataclass

#: Standbys that ping the holder. The others wait for the verdict of gossip.
WATCHERS: Final = 2
#: Candidates that a node pings as it takes an address, to learn whether it is the one cut off.
JURY: Final = 5
#: Seconds that a new standby listens to the others before it may take an address.
SETTLE: Final = 1.0
#: Seconds for which a holder without an ingress keeps the address from a standby that has one.
INGRESS_GRACE: Final = 10.0
#: The terms of a holder that was cut off, and of one that found the address on its interface.
CUT_OFF, ADOPTED = 0, 1
TERM_MAX: Final = 2**32 - 1
_CLAIM: Final = struct.Struct("!4sBI")
#: A last row with this key has two bits for each claim before it. Release 1.0 passes over it.
_FLAGS: Final = bytes(4)


class Stance(enum.IntEnum):
    """The values are sent: never changed."""

    STANDBY = 0
    BLOCKED = 1  # a standby that would take the address, but another machine answers at it
    HOLDING = 2


@dataclass(frozen=True, slots=True)
class Claim:
    stance: Stance
    term: int = 0
    has_ingress: bool = False  # the node's ingress listens
    has_conflict: bool = False  # of a holder: another machine answers at the address too


@lru_cache(maxsize=64)
def key_of(address: str) -> bytes:
    """What stands for *address* in gossip, which has no room for whole IPv6 addresses."""
    return hashlib.sha256(address.encode()).digest()[:4]


def pack_claims(claims: Mapping[str, Claim]) -> bytes:
    rows = [_CLAIM.pack(key_of(at), one.stance, one.term) for at, one in claims.items()]
    pairs = (one.has_ingress + 2 * one.has_conflict for one in claims.values())
    if flags := sum(pair << 2 * place for place, pair in enumerate(pairs)):
        rows.append(_CLAIM.pack(_FLAGS, 0, flags))
    return b"".join(rows)


def unpack_claims(data: bytes) -> dict[bytes, Claim]:
    """Return another node's claims by key_of() their addresses, without any that are unreadable."""
    rows = list(_CLAIM.iter_unpack(data[: len(data) - len(data) % _CLAIM.size]))
    flags = rows.pop()[2] if rows and rows[-1][0] == _FLAGS else 0
    return {
        key: Claim(Stance(stance), term, bool(flags >> 2 * place & 1), bool(flags >> 2 * place & 2))
        for place, (key, stance, term) in enumerate(rows)
        if stance in Stance
    }


class Election:
    """One node's part in the election for one address.

    Call hear() when gossip has news, and step() at short intervals. The node must have the address
    exactly while *holds* is true.
    """

    def __init__(self, node: NodeId, address: str, *, holds: bool = False) -> None:
        """*holds*: the daemon before this one has left the address on the interface."""
        self._node = node
        self._address = address
        self._own = Claim(Stance.HOLDING, ADOPTED) if holds else None
        self._has_ingress = False
        self._able_since = 0.0
        self._outdone_since = math.inf  # when a standby with an ingress appeared
        self._highest_term = ADOPTED
        self._claims: Mapping[NodeId, Claim] = {}
        self._ranks: dict[NodeId, bytes] = {}
        self._order = [node]  # all candidates, also the dead ones
        self._standbys = [node]  # this node, and those that gossip has as alive
        self._holders: list[NodeId] = []  # the others that gossip has as alive

    @property
    def claim(self) -> Claim | None:
        """What to tell the others; None while this node cannot hold the address."""
        return self._own and replace(self._own, has_ingress=self._has_ingress)

    @property
    def holds(self) -> bool:
        return self._own is not None and self._own.stance is Stance.HOLDING

    def hear(self, claims: Mapping[NodeId, Claim], alive: Collection[NodeId]) -> None:
        """Take the last known *claims* of all other nodes, of which gossip has some as *alive*."""
        self._claims = claims
        self._highest_term = max([self._highest_term, *(one.term for one in claims.values())])
        self._ranks = {node: self._rank(node) for node in (self._node, *claims)}
        self._order = sorted(self._ranks, key=self._ranks.__getitem__, reverse=True)
        self._standbys, self._holders = [], []
        for node in self._order:
            if node == self._node:
                self._standbys.append(node)
            elif node in alive:
                is_holder = claims[node].stance is Stance.HOLDING
                (self._holders if is_holder else self._standbys).append(node)

    def _rank(self, node: NodeId) -> bytes:
        """Rendezvous hashing: each address has its own order, so several spread over the nodes."""
        return self._ranks.get(node) or hashlib.sha256(f"{self._address} {node}".encode()).digest()

    def step(
        self, now: float, *, is_able: bool, silent: Collection[NodeId], has_ingress: bool = False
    ) -> bool:
        """Return whether to ask the LAN and the jury() now, and then call probed().

        *is_able*: this node is on the address's LAN, and is neither drained nor shutting down.
        *silent*: those of watched() that do not answer.
        """
        self._has_ingress = has_ingress
        is_outdone = self.holds and not has_ingress and any(map(self._serves, self._standbys))
        self._outdone_since = min(self._outdone_since, now) if is_outdone else math.inf
        if not is_able:
            self._own = None
            return False
        if self._own is None:
            self._own, self._able_since = Claim(Stance.STANDBY), now
        holders = [node for node in self._holders if node not in silent]
        if self.holds:
            own = self._own.term, self._rank(self._node)
            is_outranked = any((self._claims[n].term, self._rank(n)) > own for n in holders)
            if is_outranked or now >= self._outdone_since + INGRESS_GRACE:
                self._own = Claim(Stance.STANDBY)
            return False
        if holders or any(node not in silent for node in self._ahead()):
            self._own = Claim(Stance.STANDBY)
            return False
        return now >= self._able_since + SETTLE

    def probed(self, *, is_in_use: bool, answered: Iterable[NodeId]) -> None:
        """Take the address unless something on the LAN has it. *answered* are of the jury()."""
        if is_in_use:
            self._own = Claim(Stance.BLOCKED)
            return
        jury = self.jury()
        is_cut_off = 2 * (1 + len(set(answered).intersection(jury))) < 1 + len(jury)
        term = CUT_OFF if is_cut_off else min(self._highest_term + 1, TERM_MAX)
        self._highest_term = max(self._highest_term, term)
        self._own = Claim(Stance.HOLDING, term)

    def jury(self) -> list[NodeId]:
        return [node for node in self._order[: JURY + 1] if node != self._node][:JURY]

    def watched(self, silent: Collection[NodeId]) -> list[NodeId]:
        """The nodes to ping: the holder, and if there is none, the standby that should follow."""
        if self.holds:
            return self._holders
        if self._own is None or len(ahead := self._ahead()) >= WATCHERS:
            return []
        has_holder = any(node not in silent for node in self._holders)
        return self._holders if has_holder else [*self._holders, *ahead]

    def _ahead(self) -> list[NodeId]:
        order = sorted(self._standbys, key=self._serves, reverse=True)
        return order[: order.index(self._node)]

    def _serves(self, node: NodeId) -> bool:
        return self._has_ingress if node == self._node else self._claims[node].has_ingress
