"""A new root for the cluster, without a gap and without waiting for nodes that are away.

Pure. The state lies in the store; the leader asks advance() now and then what follows.

    stable      one root signs
    distribute  the new root and its cross go out with the sessions; the old one still signs
    reissue     the new root signs, and chains carry the cross: nodes that know only the old root
                verify over it. Nodes renew, each after a pause of its own
    retire      all connected nodes have moved; the old root vouches for the rest until they have
                moved too or the grace is over, then for renewals only (a node back after years
                renews by that)

With *compromised* the older roots are gone as soon as the connected nodes have moved, after ten
minutes at the latest if one manager leads, and leave neither cross nor retired root: the thief of a
key of theirs can sign anything. Nodes that were away then need a new token. A stolen key does not
wait: such a rotation takes the place of one that is under way.
"""

from __future__ import annotations

import enum
import math
import random
from collections.abc import Iterable
from dataclasses import replace

from swarmlet.identity.certificates import digest_of
from swarmlet.identity.trust import TrustBundle
from swarmlet.util.records import dataclass

#: Seconds after which a connected node that has not taken the new bundle is not waited for.
TIMEOUT = 600.0
#: But not before a leader has led for so many: without one no node can do its part, and a node's
#: next try at a renewal may be a minute and a half away.
TIMEOUT_OF_NEW_LEADER = 180.0
#: Seconds for which the old root still vouches fully for nodes that are away: a certificate's life.
GRACE = 90 * 86400.0
#: Renewals that a leader takes in a second beside its work: a handshake and a signature each.
RENEWALS_PER_SECOND = 20


class Phase(enum.StrEnum):
    """The values are stored: never renamed."""

    STABLE = "stable"
    DISTRIBUTE = "distribute"
    REISSUE = "reissue"
    RETIRE = "retire"


class RotationRefused(Exception):
    """The rotation cannot begin now; the text says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rotation:
    """Where the cluster stands. *signing* is the root that signs nodes now."""

    bundle: TrustBundle  # what every node is told to trust
    signing: bytes  # DER
    phase: Phase = Phase.STABLE
    since: float = 0.0
    leaving: bytes = b""  # DER: the root on its way out
    compromised: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeTrust:
    """What a session tells of a node: the bundle it has, and the root that signed it."""

    node: str
    connected: bool
    bundle_version: int
    issuer: str  # digest of the root


def begin(
    rotation: Rotation, root: bytes, cross: bytes, *, now: float, compromised: bool = False
) -> Rotation:
    """Return the rotation to *root*, which *cross* certifies with the key of the present root.

    Raises:
        RotationRefused: nodes are on their way to another one.
    """
    if rotation.phase in (Phase.DISTRIBUTE, Phase.REISSUE) and not compromised:
        raise RotationRefused(
            f"a rotation is under way (phase {rotation.phase}): `swarmlet ca` shows how far it is; "
            "if a key was stolen, --compromised begins another one at once"
        )
    if rotation.phase is Phase.RETIRE and not compromised:
        rotation = _stable(rotation, now)
    return replace(
        rotation,
        phase=Phase.DISTRIBUTE,
        since=now,
        bundle=rotation.bundle.with_root(root, crosses=(cross,)),
        leaving=rotation.signing,
        compromised=compromised,
    )


def advance(
    rotation: Rotation, nodes: Iterable[NodeTrust], *, now: float, led_for: float = math.inf
) -> Rotation:
    """Return what follows from *rotation*: itself, or the next phase. Never more than one step.

    Once the phase is REISSUE, the private key of the leaving root has no use any more.
    *led_for*: the seconds since the leader that asks was elected.
    """
    known = list(nodes)
    connected = [node for node in known if node.connected]
    waited = now - rotation.since
    is_late = waited >= TIMEOUT and led_for >= TIMEOUT_OF_NEW_LEADER
    match rotation.phase:
        case Phase.DISTRIBUTE:
            have = all(node.bundle_version >= rotation.bundle.version for node in connected)
            if have or is_late:
                return replace(
                    rotation, phase=Phase.REISSUE, since=now, signing=rotation.bundle.roots[-1]
                )
        case Phase.REISSUE:
            moved = not any(_lags(rotation, node) for node in connected)
            if rotation.compromised and (moved or is_late):
                return _stable(rotation, now)
            if moved:
                return replace(rotation, phase=Phase.RETIRE, since=now)
        case Phase.RETIRE:
            if waited >= GRACE or not any(_lags(rotation, node) for node in known):
                return _stable(rotation, now)
    return rotation


def renewal_pause(nodes: int, rng: random.Random) -> float:
    """Return how long one of *nodes* waits before it renews: all at once would be a storm."""
    return rng.uniform(0, nodes / RENEWALS_PER_SECOND)


def _lags(rotation: Rotation, node: NodeTrust) -> bool:
    return node.issuer != digest_of(rotation.signing)


def _stable(rotation: Rotation, now: float) -> Rotation:
    bundle = rotation.bundle
    return replace(
        rotation,
        phase=Phase.STABLE,
        since=now,
        bundle=bundle.newest_alone()
        if rotation.compromised
        else bundle.without_root(rotation.leaving),
        leaving=b"",
        compromised=False,
    )
