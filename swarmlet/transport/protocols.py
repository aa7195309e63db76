"""What is spoken on the one port, by whom, and within which bounds.

Pure. ALPN selects the protocol, the certificate and the store give the caller's role, and this
table says who may speak what to whom.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

from swarmlet.identity import NodeCertificate, Rights, Role
from swarmlet.streams.addresses import format_address
from swarmlet.util.records import dataclass

#: Not Docker's 7946, so that both can live on one host.
PORT = 7947


class Protocol(enum.StrEnum):
    """A value is the name on the wire (ALPN): a change that old nodes misread gets a new one."""

    RAFT = "sl-raft/1"  # between managers
    SESSION = "sl-session/1"  # node to manager: assignments down, statuses up
    API = "sl-api/1"  # HTTP from node to node
    CA = "sl-ca/1"  # join and renew
    SYNC = "sl-sync/1"  # gossip's anti-entropy, image blobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """The bounds of one protocol."""

    caller: Role | None  # the least role of a caller; None: anyone, even without a certificate
    served_by: Role  # the least role of a node that answers
    #: A caller must have one of these. Any ended certificate may come to sl-ca/1, which renews it.
    rights: frozenset[Rights] = frozenset({Rights.FULL})
    #: Whether managers may ask more than workers: then a connection ends with its caller's role.
    by_role: bool = False
    frame_bytes_max: int = 1 << 20
    #: Seconds without a byte after which the other side counts as gone. Every protocol but the
    #: API sends heartbeats; the slowest preset (edge) one in 30 s, and three may be lost.
    idle_timeout: float = 120.0
    #: If set, a write begins with a TLS record of so many bytes. A record is read when it is whole,
    #: and on a slow line one of 16 KiB takes longer than a session may be silent.
    first_bytes: int = 0


RULES: Mapping[Protocol, Rule] = frozendict(
    {
        Protocol.RAFT: Rule(caller=Role.MANAGER, served_by=Role.MANAGER, rights=frozenset(Rights)),
        Protocol.SESSION: Rule(caller=Role.WORKER, served_by=Role.MANAGER, first_bytes=1024),
        Protocol.API: Rule(caller=Role.WORKER, served_by=Role.WORKER, by_role=True),
        Protocol.SYNC: Rule(caller=Role.WORKER, served_by=Role.WORKER),
        # an untrusted frame: a request with its token and facts is below 2 KB, a trust bundle
        # with the most roots that are read about 20 KB.
        Protocol.CA: Rule(
            caller=None, served_by=Role.MANAGER, frame_bytes_max=64 * 1024, idle_timeout=20.0
        ),
    }
)

#: Seconds that a caller of whom we have not heard is kept waiting for news of it: a node that has
#: just joined may be known to others a moment earlier.
NEWS_TIMEOUT, NEWS_LOOK = 2.0, 0.05
#: Seconds from the accepted connection to the verdict, TLS handshake included.
HANDSHAKE_TIMEOUT = 10.0
#: Seconds that connect() waits for TCP, TLS and the verdict together.
CONNECT_TIMEOUT = 10.0
#: And round trips besides: TCP takes one, TLS and the verdict two, and a packet may be lost.
TCP_ROUND_TRIPS, HANDSHAKE_ROUND_TRIPS = 2, 6
#: The next two times begin again after so many bytes: enough for a slow line, not for a trickle.
#: No frame of a stranger is larger.
PROGRESS_BYTES = 64 * 1024
#: Seconds for a frame that has begun.
FRAME_TIMEOUT = 120.0
#: Seconds for one write to be taken by the kernel and the peer.
WRITE_TIMEOUT = 60.0
#: Seconds for a farewell to a peer that may not listen any more.
CLOSE_TIMEOUT = 2.0
#: Seconds of a whole connection of a caller without a certificate.
ANONYMOUS_LIFETIME = 60.0

#: Bytes that wait to be written on one stream before senders have to wait as well.
QUEUE_BYTES_MAX = 2 << 20

#: Connections in all: each holds about 35 KB, TLS state included (measured).
CONNECTIONS_MAX = 2048
#: Streams of the API besides those: what users ask for must not keep gossip and sessions out.
CALLS_MAX = 2048
#: Connections that have not shown a certificate yet, or never will; in all, and from one address
#: (one /64 of IPv6). A site's nodes behind one NAT come back together after a power cut.
ANONYMOUS_MAX = 256
ANONYMOUS_PER_ADDRESS_MAX = 64
#: Streams that one admitted node may have open to us.
STREAMS_PER_NODE_MAX = 128
#: And those of the API. An older manager has one for each task here whose log it follows.
CALLS_PER_NODE_MAX = {Role.WORKER: STREAMS_PER_NODE_MAX, Role.MANAGER: 1536}


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Who is at the other end, as far as its certificate and the store say."""

    protocol: Protocol
    address: tuple[str, int]
    node: str | None = None  # None: it came without a certificate, to join
    role: Role | None = None  # effective: the lesser of certificate and store
    rights: Rights | None = None
    certificate: NodeCertificate | None = None
    skewed: bool = False  # one of our two clocks is odd

    def __str__(self) -> str:
        host = format_address(self.address)
        return f"{self.node}@{host}" if self.node else host
