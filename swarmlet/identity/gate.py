"""admit() with what it needs to know filled in, and the clock that only a manager can advance.

Pure: the wall clock is an argument.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmlet.identity.admission import SKEW, Admitted, KnownNode, admit
from swarmlet.identity.certificates import NodeCertificate
from swarmlet.identity.credentials import Credentials
from swarmlet.util.records import dataclass


class ClusterClock:
    """The time of the cluster as far as this node knows it.

    *floor* is the highest time that a manager ever told; keep it on disk with other writes. What
    the leader told last goes on at the pace of *steady*, a clock that is never set.
    """

    def __init__(
        self,
        wall: Callable[[], float],
        floor: float = 0.0,
        *,
        steady: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._wall = wall
        self._steady = steady
        self._told: float | None = None  # the leader's time, less the steady clock
        self.floor = floor

    def now(self) -> float:
        """Return the best guess: the leader's time, else the local clock; never before the floor.

        A local clock that is ahead would take every certificate for one that has ended.
        """
        now = self._wall() if self._told is None else self._told + self._steady()
        return max(now, self.floor)

    def follow(self, now: float, told_by: NodeCertificate) -> None:
        """Go by *now*, which the leader with certificate *told_by* says; bounded as learn() is."""
        if 0 < now <= told_by.not_after + SKEW:
            self._told = now - self._steady()

    def learn(self, at: float, told_by: NodeCertificate) -> None:
        """Raise the floor to *at*, a time that the manager with certificate *told_by* stamped.

        A manager works within the life of its certificate. A time beyond that is its clock's
        fault, and believing it would end the certificates of the whole cluster for good.
        """
        if self.floor < at <= told_by.not_after + SKEW:
            self.floor = at


@dataclass(frozen=True)
class Gate:
    """The gate of a node: certificate and list of nodes together decide."""

    credentials: Callable[[], Credentials]
    find: Callable[[str], KnownNode | None]  # what the list says of a node id
    clock: ClusterClock
    renew_within: float | None = None  # seconds after a certificate's end; None: for ever

    def admit(self, certificate: NodeCertificate) -> Admitted:
        """Return the rights of the caller with *certificate*, or raise Refused."""
        own = self.credentials()
        return admit(
            certificate,
            now=self.clock.now(),
            floor=self.clock.floor,
            known=self.find(certificate.node),
            trust=own.trust,
            cluster=own.cluster,
            renew_within=self.renew_within,
        )

    def floor_for(self, certificate: NodeCertificate) -> float:
        """Return the time before which an answering node's certificate must not have ended.

        0, any time: the list has this very key, so it is not an old one that was stolen.
        """
        known = self.find(certificate.node)
        listed = known is not None and certificate.public_key in (known.public_keys or ())
        return 0.0 if listed else self.clock.floor

    @property
    def floor(self) -> float:
        return self.clock.floor
