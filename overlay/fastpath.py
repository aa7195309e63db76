"""An eBPF program that forwards frames between known MAC addresses past the bridge.

The bridge costs a frame its own work, the sending of a veth and another turn in the processor's
queue: a tenth of what a request between two hosts costs. The program hands the frame to the far end
of the veth at once, or to the VXLAN device.

It never drops a frame and decides nothing new. Its table repeats the bridge's static one, and
whatever is not plain goes on to the bridge, as all does on a kernel that cannot run it:

    a sender that the table does not have at the port where its frame came in (a locked port)
    a receiver that it does not have: multicast, broadcast, those beyond its size
    two isolated ports; one port for both; a port that is gone
    what may be an answer of DHCP, which the bridge's rules keep from the host

All ports of a bridge share one block of tc filters (tc-bpf(8)), so a port more is one request.
Attaching to each by itself (tcx) would wait some milliseconds for the kernel's readers each time.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, closing

from overlay import ebpf, netns
from overlay.ebpf import (
    ADD,
    AND_REGISTER,
    CALL,
    EXIT,
    IF_ANY_BIT,
    IF_EQUAL,
    IF_EQUAL_REGISTER,
    IF_UNEQUAL,
    IF_UNEQUAL_REGISTER,
    LOAD,
    LOAD_BYTE,
    LOAD_HALF,
    MOVE,
    MOVE_REGISTER,
    STORE,
    Instruction,
)
from overlay.modules import COUNTS_SHORTCUTS, is_since
from overlay.naming import DHCP_CLIENT_PORTS
from overlay.resources import (
    EVERYBODY,
    Bridge,
    FdbEntry,
    PortEntry,
    PortSettings,
    Resource,
    Shaper,
    Shortcut,
    ShortcutPort,
    ShortcutProgram,
)
from overlay.rtnetlink import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    Message,
    NetlinkSocket,
    attributes,
    nested,
    number,
    string,
    text,
    u32,
)
from overlay.shaping import RTM_DELQDISC, RTM_GETQDISC, RTM_NEWQDISC, TCA_KIND, TCA_OPTIONS, TCMSG
from overlay.topology import packed_mac

logger = logging.getLogger(__name__)

#: Of the program and its table. A daemon replaces a program of another name: change both together.
EDITION = "swl_shortcut_2"
#: The ports that a bridge can have, and the MACs on other hosts that its table takes besides.
#: Empty tables of that size take 40 KB.
PORTS_MAX = REMOTE_MAX = 1024
ENTRIES_MAX = PORTS_MAX + REMOTE_MAX
MAC_BYTES = 6
#: Where an IPv4 frame without options has its version and length, its protocol, and the port
#: that it goes to; and what the first is.
AT_VERSION, AT_PROTOCOL, AT_PORT, HEAD_BYTES, PLAIN_IPV4 = 14, 23, 36, 38, 0x45
#: What the table has for a MAC: the index of its port, and flags.
_ENTRY = struct.Struct("=II")
ISOLATED, QUEUED = 1, 2

# linux/rtnetlink.h, linux/pkt_sched.h, linux/pkt_cls.h, linux/if_ether.h
RTM_NEWTFILTER, RTM_DELTFILTER, RTM_GETTFILTER = 44, 45, 46
TC_H_INGRESS, INGRESS_HANDLE, TCM_IFINDEX_MAGIC_BLOCK = 0xFFFFFFF1, 0xFFFF0000, -1
TCA_INGRESS_BLOCK = 13
TCA_BPF_FD, TCA_BPF_NAME, TCA_BPF_FLAGS, TCA_BPF_FLAGS_GEN, TCA_BPF_ID = 6, 7, 8, 9, 11
TCA_BPF_FLAG_ACT_DIRECT = TCA_CLS_FLAGS_SKIP_HW = 1
TC_ACT_OK, ETH_P_ALL, PACKET_HOST = 0, 3, 0
# linux/bpf.h: helpers, and where struct __sk_buff has the interface
LOOKUP, REDIRECT, LOAD_BYTES, CHANGE_TYPE, REDIRECT_PEER = 1, 23, 26, 32, 155
SKB_IFINDEX = 40

BLOCK = 1
#: All filters of the block; and ours, the first, for every protocol.
_FILTERS = TCMSG.pack(socket.AF_UNSPEC, TCM_IFINDEX_MAGIC_BLOCK, 0, BLOCK, 0)
_FILTER = TCMSG.pack(
    socket.AF_UNSPEC, TCM_IFINDEX_MAGIC_BLOCK, 1, BLOCK, 1 << 16 | socket.htons(ETH_P_ALL)
)


def shortcuts_for(resources: Collection[Resource], local: Collection[str]) -> Iterator[Resource]:
    """Return those that go with *resources*, in which each port has all that is said of it. Pure.

    Where another host has one of the *local* MACs, too, the bridge prefers its own port.
    """
    ports = {(r.namespace, r.name): r for r in resources if isinstance(r, PortSettings)}
    shaped = {(r.namespace, r.link) for r in resources if isinstance(r, Shaper)}
    remote = 0
    for resource in resources:
        match resource:
            case Bridge(namespace, name):
                # The block is there as long as any interface has it.
                yield ShortcutPort(namespace, name)
                yield ShortcutProgram(namespace, EDITION)
            case PortSettings(namespace=namespace, name=name):
                yield ShortcutPort(namespace, name)
            case PortEntry(namespace, link, mac) if port := ports.get((namespace, link)):
                yield Shortcut(namespace, mac, link, port.isolated, (namespace, link) in shaped)
            case FdbEntry(namespace, link, mac) if mac != EVERYBODY and mac not in local:
                if (remote := remote + 1) <= REMOTE_MAX:
                    yield Shortcut(namespace, mac, link, queued=True)


def program(macs: int, links: int) -> bytes:
    """Return the instructions, for the table of MACs and that of the ports that are still there."""
    frame, arrived, sender, port, stack = 6, 7, 8, 9, 10  # registers that outlast a call
    head, index = -48, -4  # on the stack
    receiver_mac, sender_mac = head, head + MAC_BYTES

    def address(register: int, place: int) -> tuple[Instruction, ...]:
        return Instruction(MOVE_REGISTER, register, stack), Instruction(ADD, register, number=place)

    def look_up(table: int, key: int) -> tuple[Instruction, ...]:
        call = Instruction(CALL, number=LOOKUP), Instruction(IF_EQUAL, 0, offset="bridge")
        return *ebpf.table_into(1, table), *address(2, key), *call

    def entry_of(mac: int) -> tuple[Instruction, ...]:
        """Its index into the register *port*, its flags into 0."""
        return *look_up(macs, mac), Instruction(LOAD, port, 0), Instruction(LOAD, 0, 0, offset=4)

    def hand_over(helper: int) -> tuple[Instruction, ...]:
        arguments = Instruction(MOVE_REGISTER, 1, port), Instruction(MOVE, 2)
        return *arguments, Instruction(CALL, number=helper), Instruction(EXIT)

    receiver = arrived  # its flags, once the port of arrival is done with
    return ebpf.assemble(
        [
            Instruction(MOVE_REGISTER, frame, 1),
            Instruction(LOAD, arrived, frame, SKB_IFINDEX),
            Instruction(MOVE, 2),
            *address(3, head),
            Instruction(MOVE, 4, number=HEAD_BYTES),
            Instruction(CALL, number=LOAD_BYTES),
            Instruction(IF_UNEQUAL, 0, offset="bridge"),
            Instruction(LOAD_BYTE, 0, stack, head + AT_PROTOCOL),
            Instruction(IF_UNEQUAL, 0, offset="plain", number=socket.IPPROTO_UDP),
            Instruction(LOAD_BYTE, 0, stack, head + AT_VERSION),
            Instruction(IF_UNEQUAL, 0, offset="bridge", number=PLAIN_IPV4),
            Instruction(LOAD_HALF, 0, stack, head + AT_PORT),
            Instruction(IF_EQUAL, 0, offset="bridge", number=socket.htons(DHCP_CLIENT_PORTS[4])),
            "plain",
            *entry_of(sender_mac),
            Instruction(IF_UNEQUAL_REGISTER, port, arrived, "bridge"),
            Instruction(MOVE_REGISTER, sender, 0),
            *entry_of(receiver_mac),
            Instruction(IF_EQUAL_REGISTER, port, arrived, "bridge"),
            Instruction(MOVE_REGISTER, receiver, 0),
            Instruction(AND_REGISTER, sender, receiver),
            Instruction(IF_ANY_BIT, sender, offset="bridge", number=ISOLATED),
            # Release 0.2.0 knows nothing of the entries, and leaves those of deleted ports.
            Instruction(STORE, stack, port, index),
            *look_up(links, index),
            Instruction(IF_ANY_BIT, receiver, offset="queue", number=QUEUED),
            # The port took it for another host's frame, and so would the receiver.
            Instruction(MOVE_REGISTER, 1, frame),
            Instruction(MOVE, 2, number=PACKET_HOST),
            Instruction(CALL, number=CHANGE_TYPE),
            *hand_over(REDIRECT_PEER),
            "queue",
            *hand_over(REDIRECT),
            "bridge",
            Instruction(MOVE, 0, number=TC_ACT_OK),
            Instruction(EXIT),
        ]
    )


def port_request(index: int, *, create: bool) -> Message:
    body = TCMSG.pack(socket.AF_UNSPEC, index, INGRESS_HANDLE, TC_H_INGRESS, 0)
    if not create:
        return Message(RTM_DELQDISC, 0, body)
    body += text(TCA_KIND, "ingress") + u32(TCA_INGRESS_BLOCK, BLOCK)
    return Message(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, body)


class FastPath:
    """Those in *namespace*, which *sock* is of. Sync; what the kernel refuses is an OSError."""

    def __init__(self, sock: NetlinkSocket, namespace: str) -> None:
        self._sock = sock
        self._namespace = namespace
        self._open: list[int] = []  # the tables, as program() takes them

    def close(self) -> None:
        while self._open:
            os.close(self._open.pop())

    def read(self, names: Mapping[int, str]) -> Iterator[Resource]:
        """*names* are those of the interfaces there, by their indexes."""
        namespace, has_block = self._namespace, False
        for body in self._sock.dump(RTM_GETQDISC, TCMSG.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
            _, index, _, parent, _ = TCMSG.unpack_from(body)
            if parent == TC_H_INGRESS and index in names:
                values = attributes(body[TCMSG.size :])
                if number(values.get(TCA_INGRESS_BLOCK)) == BLOCK:
                    has_block = True
                    yield ShortcutPort(namespace, names[index])
        edition = self._program()[0] if has_block else None
        entries: dict[bytes, bytes] = {}
        if edition == EDITION:
            try:
                entries = ebpf.entries(self._tables()[0], MAC_BYTES, _ENTRY.size, ENTRIES_MAX)
            except OSError:
                edition = "?"  # the daemon may no longer use eBPF: nobody wants this one
        if edition is not None:
            yield ShortcutProgram(namespace, edition)
        for mac, entry in entries.items():
            index, flags = _ENTRY.unpack(entry)
            port = names.get(index, "?")
            yield Shortcut(
                namespace, mac.hex(":"), port, bool(flags & ISOLATED), bool(flags & QUEUED)
            )

    def set_program(self, is_wanted: bool) -> None:
        """Put it there with an empty table, or take away whichever is there."""
        self.close()
        if not is_wanted:
            self._sock.request(Message(RTM_DELTFILTER, 0, _FILTERS))
            return
        with ExitStack() as stack:
            macs = ebpf.new_table(MAC_BYTES, _ENTRY.size, ENTRIES_MAX, "swl_macs")
            stack.callback(os.close, macs)
            links = ebpf.new_table_of_links(PORTS_MAX, "swl_ports")
            stack.callback(os.close, links)
            loaded = ebpf.load_classifier(program(macs, links), EDITION)
            stack.callback(os.close, loaded)
            options = nested(
                TCA_OPTIONS,
                u32(TCA_BPF_FD, loaded),
                text(TCA_BPF_NAME, EDITION),
                u32(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT),
                u32(TCA_BPF_FLAGS_GEN, TCA_CLS_FLAGS_SKIP_HW),
            )
            body = _FILTER + text(TCA_KIND, "bpf") + options
            self._sock.request(Message(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL, body))

    def put(self, shortcut: Shortcut, index: int) -> None:
        """*index* is that of its port; the calling thread is in the namespace."""
        flags = ISOLATED * shortcut.isolated | QUEUED * shortcut.queued
        macs, links = self._tables()
        ebpf.put(links, *[struct.pack("=I", index)] * 2)
        ebpf.put(macs, packed_mac(shortcut.mac), _ENTRY.pack(index, flags))

    def remove(self, mac: str) -> None:
        ebpf.remove(self._tables()[0], packed_mac(mac))

    def _tables(self) -> list[int]:
        if len(self._open) < 2:
            self.close()
            edition, program_id = self._program()
            if edition != EDITION:
                raise OSError(errno.ENOENT, "the program for shortcuts is not there")
            self._open.extend(map(ebpf.open_table, ebpf.tables_of(program_id, 2)))
        return self._open

    def _program(self) -> tuple[str | None, int]:
        """Return the name and the id of what filters the block."""
        for body in self._sock.dump(RTM_GETTFILTER, _FILTERS):
            if options := attributes(attributes(body[TCMSG.size :]).get(TCA_OPTIONS, b"")):
                return string(options.get(TCA_BPF_NAME)), number(options.get(TCA_BPF_ID))
        return None, 0


def can_cut_short() -> bool:
    """Whether this kernel runs the program, as found in a namespace made for that. Blocks."""
    if not is_since(COUNTS_SHORTCUTS, os.uname().release):
        return False
    try:
        netns.run_in_thread(_try_out)
    except OSError as exc:
        logger.info("frames go by the bridges, without shortcuts reason=%s", exc)
        return False
    return True


def _try_out() -> None:
    netns.enter_new()
    with NetlinkSocket() as sock, closing(FastPath(sock, "")) as shortcuts:
        index = socket.if_nametoindex("lo")
        sock.request(port_request(index, create=True))
        shortcuts.set_program(True)
        shortcuts.put(Shortcut("", EVERYBODY, "lo"), index)
