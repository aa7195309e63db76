"""Token buckets on interfaces, as netlink messages and back (tc-tbf(8)).

Sync; the socket says in which namespace. A bucket is the root queue of its interface, and shapes
what that sends. It is known by its kind: no other program puts one on our interfaces.
"""

from __future__ import annotations

import socket
import struct

from overlay.rtnetlink import (
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    number,
    string,
    text,
    u32,
)

KIND = "tbf"
#: What may leave at once: 10 ms of the rate, or some full frames.
BURST_BYTES_MIN, BURST_SHARE = 16 << 10, 100
#: What may wait: 50 ms of the rate, or two of the 64 KiB that TCP hands down in one piece.
QUEUE_BYTES_MIN, QUEUE_SHARE = 128 << 10, 20

# linux/rtnetlink.h, linux/pkt_sched.h
RTM_NEWQDISC, RTM_DELQDISC, RTM_GETQDISC = 36, 37, 38
TC_H_ROOT = 0xFFFFFFFF
TCA_KIND, TCA_OPTIONS = 1, 2
TCA_TBF_PARMS, TCA_TBF_RATE64, TCA_TBF_BURST = 1, 4, 6
TC_LINKLAYER_ETHERNET = 1
U32_MAX = 0xFFFFFFFF

TCMSG = struct.Struct("=BxxxiIII")  # family, index, handle, parent, info
#: struct tc_tbf_qopt: two of tc_ratespec (cell_log, linklayer, overhead, cell_align, mpu, rate),
#: then limit, buffer, mtu.
_TBF = struct.Struct("=BBHhHIBBHhHIIII")
_RATE = 5


def request(index: int, bytes_per_second: int) -> Message:
    """Let interface *index* send so much at most; 0 takes the limit away."""
    body = TCMSG.pack(socket.AF_UNSPEC, index, 0, TC_H_ROOT, 0)
    if not bytes_per_second:
        return Message(RTM_DELQDISC, 0, body)
    queue = max(QUEUE_BYTES_MIN, bytes_per_second // QUEUE_SHARE)
    rate = (0, TC_LINKLAYER_ETHERNET, 0, 0, 0, min(bytes_per_second, U32_MAX))
    options = nested(
        TCA_OPTIONS,
        attribute(TCA_TBF_PARMS, _TBF.pack(*rate, 0, 0, 0, 0, 0, 0, min(queue, U32_MAX), 0, 0)),
        attribute(TCA_TBF_RATE64, struct.pack("=Q", bytes_per_second)),
        u32(TCA_TBF_BURST, min(U32_MAX, max(BURST_BYTES_MIN, bytes_per_second // BURST_SHARE))),
    )
    return Message(
        RTM_NEWQDISC, NLM_F_CREATE | NLM_F_REPLACE, body + text(TCA_KIND, KIND) + options
    )


def read(sock: NetlinkSocket) -> dict[int, int]:
    """Return the bytes a second that interfaces with a bucket send, by their index."""
    found = {}
    for body in sock.dump(RTM_GETQDISC, TCMSG.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
        _, index, _, parent, _ = TCMSG.unpack_from(body)
        values = attributes(body[TCMSG.size :])
        if parent == TC_H_ROOT and string(values.get(TCA_KIND)) == KIND:
            options = attributes(values.get(TCA_OPTIONS, b""))
            plain = _TBF.unpack_from(options[TCA_TBF_PARMS])[_RATE]
            found[index] = number(options.get(TCA_TBF_RATE64)) or plain
    return found
