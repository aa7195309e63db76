"""The ports on which a task must listen before it is sent connections.

Pure. A server needs a moment from its start until it listens, and refuses clients that are sent to
it meanwhile. So load balancers wait until the ports that its service publishes are listened on, or
one that its image exposes. Where neither names a port, they wait until the task listens on as many
as the service's other tasks do: the number alone, since ports may be chosen by chance or change
with an update. Some programs never listen, or not on all of them: the wait is limited.
Ports of SCTP count as those of TCP.

UDP ports say less. Telephone exchanges open theirs for each call, and web servers publish one for
QUIC without using it. So one of them is enough, and only where no TCP port says as much.

Many servers have a socket for each version of IP, and some open the IPv6 one first. So a port that
takes IPv6 alone counts only when it has stayed so for a while.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from swarmlet.model import PortConfig, Protocol
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

#: Seconds for which a task is kept out while nothing listens on what it is known to serve.
TIMEOUT = 30.0
#: And while only some of that is listened on, or ports are only exposed.
TIMEOUT_WITH_SOME = 5.0
#: Seconds that a port which takes IPv6 alone is given to take IPv4, too.
TIMEOUT_WITH_IPV6 = 2.0


@dataclass(frozen=True, slots=True)
class ReadyPorts:
    """The ports of a task that connections come to: of TCP or SCTP, but for *datagrams*."""

    published: frozenset[int] = frozenset()
    exposed: frozenset[int] = frozenset()  # by the image, which says less
    usual: int = 0  # on how many the service's other tasks listen
    datagrams: frozenset[int] = frozenset()

    @property
    def awaited(self) -> frozenset[int]:
        return self.published or self.exposed

    def are_open(self, listening: Collection[int], seconds: float) -> bool:
        """Whether the task can take connections *seconds* after its start, or never will."""
        if not self.awaited:
            time_limit = TIMEOUT_WITH_SOME if listening else TIMEOUT
            return len(listening) >= self.usual or seconds >= time_limit
        some = self.awaited.intersection(listening)
        if some == self.awaited or (some and not self.published):
            return True
        return seconds >= (TIMEOUT if self.published and not some else TIMEOUT_WITH_SOME)

    def take_datagrams(self, listening: Collection[int], seconds: float) -> bool:
        """The same, by the UDP ports that it is *listening* on."""
        is_missed = self.datagrams and self.datagrams.isdisjoint(listening)
        return not is_missed or seconds >= TIMEOUT_WITH_SOME

    def missed(
        self,
        listening: Collection[int],
        ipv6_only: Collection[int] = (),
        on_loopback: Collection[int] = (),
    ) -> str:
        """What was waited for in vain, in words for the user; "" if nothing."""
        if ports := sorted(self.published.difference(listening).intersection(on_loopback)):
            numbers = ", ".join(map(str, ports))
            return f"it listens on port {numbers} only on loopback: make it listen on 0.0.0.0"
        if ports := sorted(self.published.difference(listening)):
            return f"nothing listens on port {', '.join(map(str, ports))}"
        if ports := sorted(self.published.intersection(ipv6_only)):
            return f"nothing listens over IPv4 on port {', '.join(map(str, ports))}"
        if not self.awaited and len(listening) < self.usual:
            return "it listens on fewer ports than the service's other tasks"
        return ""


#: Of a task that a new daemon finds opening, until its image has told which ports it has.
NOT_KNOWN = ReadyPorts()


def ready_ports_of(
    published: Sequence[PortConfig],
    exposed: Iterable[str],
    usual: int = 0,
    routed: frozenset[int] = frozenset(),
) -> ReadyPorts:
    """Return the ports to wait for; *exposed* is as images have it: "80/tcp".

    The *routed* ones, to which the ingress or the gateway connects, count as published.
    """
    declared = [port.partition("/") for port in exposed]
    tcp, udp = (
        frozenset(port.target for port in published if port.protocol in protocols)
        for protocols in ((Protocol.TCP, Protocol.SCTP), (Protocol.UDP,))
    )
    exposed_tcp, exposed_udp = (
        frozenset(int(port) for port, _, kind in declared if is_number(port) and kind in kinds)
        for kinds in (("", "tcp", "sctp"), ("udp",))
    )
    tcp |= routed
    if tcp or (exposed_tcp and not udp):
        return ReadyPorts(tcp, exposed_tcp, usual)
    return ReadyPorts(tcp, exposed_tcp, usual, udp or exposed_udp)
