"""Keeps the link-local address of an interface in step with its MAC. Sync.

The kernel makes it from the MAC only as the interface comes up. But a container that restarts may
keep its interface and get another MAC, and other hosts know only the address that goes with that.
"""

from __future__ import annotations

import socket

from overlay.links import LINK_LOCAL_LENGTHS
from overlay.naming import link_local_of
from overlay.netlink import IFA_LOCAL, IFADDR, RT_SCOPE_LINK, RTM_DELADDR, RTM_NEWADDR, Link
from overlay.rtnetlink import NLM_F_CREATE, Message, NetlinkSocket, attribute


def follow_mac(sock: NetlinkSocket, link: Link, mac: str) -> None:
    """*link* is about to get *mac*. If it has the address of its old one, replace that."""
    was = link.settings
    if not (was.up and was.mac and mac) or mac == was.mac:
        return
    # Without the flag of our own addresses, it is read as the kernel's.
    head = IFADDR.pack(socket.AF_INET6, LINK_LOCAL_LENGTHS[6], 0, RT_SCOPE_LINK, link.index)
    old, new = (head + attribute(IFA_LOCAL, link_local_of(one).packed) for one in (was.mac, mac))
    if not any(sock.execute([Message(RTM_DELADDR, 0, old)])):
        sock.execute([Message(RTM_NEWADDR, NLM_F_CREATE, new)])
