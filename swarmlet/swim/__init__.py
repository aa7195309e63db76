"""Gossip: who is there, and who is not, known to every member within seconds.

The protocol is SWIM (Das, Gupta, Motivala: Scalable Weakly-consistent Infection-style Process
Group Membership, 2002) with Lifeguard (Dadgar, Phillips, Currey, 2017, arXiv 1707.00788), as
memberlist and Serf have proved it in the field. Every member probes one other in a period and
tells what it learns on the packets that it sends anyway, so the load of a member is the same in
a group of ten and of ten thousand.

The life of a failure
    1. b's power goes. Within a second or two it is b's turn in some member's round: a pings it.
    2. No Ack in ack_timeout, though the ping was repeated: a asks three members to ping b, tries
       a stream, and knocks at b's TCP port. Still nothing at the end of the period: a suspects b,
       and says so.
    3. The rumour rides on every packet. Some members that hear it probe b at once; each whose
       probe fails is one more accuser, and with every accuser the timer gets shorter.
    4. If b lives, the next ping tells it that it is suspected. It takes a higher incarnation, and
       its Alive outruns the suspicion.
    5. Else the timer of some member runs out: b is dead, and the rumour of that goes round.
    6. b is pinged for ever at a low rate. When it answers, it learns that it is held for dead,
       and refutes.

If b's daemon alone died, its host refuses the ping. Then the helpers are asked in the same
moment, and if one is refused as well, b has just refused_timeout to object. If b's daemon is
stopped (SIGSTOP, a stalled disk), its kernel still takes the connection: b gets more time.

What holds
    - News has one total order: incarnation, then LEFT > DEAD > SUSPECT > ALIVE. So members that
      heard the same news in any order hold the same.
    - An incarnation is boot << 32 | n. Only the member itself raises its own, and a restarted one
      stands above all that was said of its former lives.
    - Time is a count of ticks. A process that slept counts none, gives up its probes and accuses
      no member.
    - Nothing is unbounded: packets (1,190 bytes of payload), bytes a second, rumours, probes,
      relays, members, streams. Every bound has a name.
    - A packet is taken once, and only if it is sealed with a key of the group. The key proves the
      group, not the sender: nothing that grants rights or places work may rest on gossip alone.
    - A member that was known once is never given up while the store knows it: islands merge again.

Where we differ
    - From SWIM: a dead member may come back, with a higher incarnation. There is no multicast.
      Pings are repeated within a probe, nine in all: each wrong suspicion is news for all. With
      30 % of packets lost 1 probe of 2,500 fails wrongly, not 1 of 100 as with four pings, and a
      thousand members send a ninth of the bytes (simulated: 1,180 a second each, not 10,100).
    - From memberlist: a suspicion carries all its accusers, so that a rumour that was replaced
      by a newer one loses no confirmation. Members look into suspicions out of turn
      (Config.confirmers). Refused and stalled hosts are told from silent ones. What an exchange
      says of the dead is probed before it is believed, and no live member has to refute it.
      Exchanges compare digests first, run soon after every join and death, and use streams that
      the caller authenticates. A member that hears no other keeps its verdicts to itself.
      A suspect that is heard, whatever it says, is asked at once: with 30 % of packets lost, two
      of ten thousand miss a refutation, and would bury the suspect when the longest timer ends.
    - From Lifeguard: pauses are noticed and void what was waited for; the score stretches the
      suspicion timers, too; with no member left that could confirm, the shortest timer counts.
    - Of our own: a helper pings only members that it knows, so PING_REQ has no
      address; rumours of keys are not sent, because each packet names its epoch; the header has a
      salt of four bytes (sealing.py says why); lan and fast have shorter suspicion timers, because
      confirmers and evidence carry them (config.py has the figures); two addresses of one member
      are first pinged, and the certificates asked only if both answer.

What is left out
    - Coordinates (Vivaldi): the round trip times of the probes are enough to prefer a near peer.
    - Rings per zone: one ring is meant for 2,000 members. Above that, run one Gossip for each.

Map
    messages, config, events        the words: what is said, what can be set, what happens
    settings                        settings as people write them, and their bounds
    members, antientropy            the table, its order and its digests
    lifeguard                       Lifeguard's two formulas
    probing, contacts, moves        asking: whom, when, and what silence means
    membership, dissemination       the rules of news; the queue of rumours, the budget of bytes
    exchanges                       comparing whole tables: when, with whom, what is said
    userevents                      users' broadcasts
    core                            Swim.step(event) -> actions: all of the above, pure
    roundtrips                      how far away the others are, by their answers
    sealing, datagrams, streams     encryption, and the UDP and TCP sockets
    views, reports                  what others get to see
    gossip                          Gossip: the Trio shell. Start reading here, or in core

Use
    gossip = Gossip(member=..., address=..., facts=..., boot=..., config=LAN, keyring=...,
                    codec=..., streams=..., rng=random.Random())
    await nursery.start(gossip.run, udp_socket)
    gossip.join([("10.66.0.1", 7947)])
    with gossip.subscribe() as transitions:
        async for transition in transitions: ...
"""

from swarmlet.swim.config import EDGE, FAST, LAN, PRESETS, TICK, WAN, Config, configure
from swarmlet.swim.events import Conflict, Reason
from swarmlet.swim.gossip import Gossip
from swarmlet.swim.messages import (
    Address,
    Codec,
    MemberId,
    Message,
    State,
    StreamMessage,
    UserEvent,
)
from swarmlet.swim.sealing import Keyring
from swarmlet.swim.streams import STREAM_ERRORS, FrameStream, Streams
from swarmlet.swim.views import MemberView, Reachability, Statistics, Transition

__all__ = [
    "EDGE",
    "FAST",
    "LAN",
    "PRESETS",
    "STREAM_ERRORS",
    "TICK",
    "WAN",
    "Address",
    "Codec",
    "Config",
    "Conflict",
    "FrameStream",
    "Gossip",
    "Keyring",
    "MemberId",
    "MemberView",
    "Message",
    "Reachability",
    "Reason",
    "State",
    "Statistics",
    "StreamMessage",
    "Streams",
    "Transition",
    "UserEvent",
    "configure",
]
