"""The permanent bridges in the host's namespace, and the indexes of new interfaces.

Users put an interface or a tunnel into one before the first container runs, so the reconciler
neither makes nor removes them. Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

import errno
import re
import secrets
import socket
from collections.abc import Mapping
from dataclasses import replace

from overlay import netlink, netlinkwrites
from overlay.naming import Naming, derived_mac
from overlay.resources import HOST, Bridge, InterfaceAddress, LinkSettings
from overlay.rtnetlink import NetlinkSocket
from overlay.savedsettings import PROC_SYS_NET
from overlay.topology import ETHERNET_MTU_BYTES, WAY_OUT, IPAddress

# The indexes of new interfaces: random, so that they are known before the kernel answers, and an
# end of a pair is not taken for that of an earlier one. One that is not free makes its link fail.


#: Those that the kernel itself does not get to: it counts up from 1.
INDEX_MIN, INDEX_MAX = 1 << 24, 1 << 30
#: Places in a sandbox's list: of eth0, which follows lo; of names that users chose; of the way out.
FIRST, NAMED, LAST = 2, 62, 63
_NUMBERED = re.compile(r"eth([0-9]+)")


def new_index() -> int:
    return secrets.randbelow(INDEX_MAX - INDEX_MIN) + INDEX_MIN


def is_of_others(name: str) -> bool:
    """Whether the host has an interface of that *name*, with an index that we do not give."""
    try:
        return socket.if_nametoindex(name) < INDEX_MIN
    except OSError:
        return False


def index_in_order(name: str) -> int:
    """Return one with which a sandbox lists eth0, eth1 and so on, and its way out last.

    Many programs advertise the first address that they find, and no other container reaches that
    of the way out. Newer kernels list by the index, older ones by its lowest byte.
    """
    place = LAST if name == WAY_OUT else NAMED
    if numbered := _NUMBERED.fullmatch(name):
        place = min(FIRST + int(numbered[1]), NAMED)
    return place * INDEX_MIN | secrets.randbits(16) << 8 | place


def find(name: str) -> netlink.Link | None:
    """Return the host's interface *name*, of whatever kind. Raises OSError."""
    with NetlinkSocket() as sock:
        try:
            return netlink.find_link(sock, HOST, name)
        except OSError as exc:
            if exc.errno != errno.ENODEV:
                raise
    return None


def named_links(naming: Naming) -> list[str]:
    """Return our interfaces of the host that users have named (hostlinks.py). Raises OSError."""
    with NetlinkSocket() as sock:
        links = netlink.read_links(sock, HOST).values()
    ours = (link.name for link in links if link.alias == naming.second_end)
    return sorted(name for name in ours if not naming.is_own(name))


def make(name: str, owner: str, naming: Naming, mtu_bytes: int = 0) -> None:
    """Make the bridge *name* for the network *owner*. Raises OSError."""
    index = new_index()
    create, _ = netlinkwrites.create_bridge(Bridge(HOST, name), index, naming)
    settings = LinkSettings(
        namespace=HOST,
        name=name,
        mac=derived_mac(owner, name),
        mtu_bytes=mtu_bytes or ETHERNET_MTU_BYTES,
    )
    with NetlinkSocket() as sock:
        for error in sock.execute([create, netlinkwrites.set_alias(index, naming.lasting + owner)]):
            if error:
                raise error
        # Else the host would have a link-local address there, and take a container for its router.
        if (switch := PROC_SYS_NET / "ipv6/conf" / name / "disable_ipv6").exists():
            switch.write_text("1")
        sock.request(netlinkwrites.apply_settings(settings, index, 0))


def set_addresses(bridge: netlink.Link, lengths: Mapping[IPAddress, int], *, present: bool) -> None:
    """Give *bridge* those addresses, and bring it up; or take them away. Raises OSError."""
    addresses = (InterfaceAddress(HOST, bridge.name, *one) for one in lengths.items())
    requests = [netlinkwrites.address_request(a, bridge.index, create=present) for a in addresses]
    if present and not bridge.settings.up:
        settings = replace(bridge.settings, mac="", up=True)
        requests.append(netlinkwrites.apply_settings(settings, bridge.index, 0))
    with NetlinkSocket() as sock:
        for error in sock.execute(requests):
            if error and error.errno not in (errno.EEXIST, errno.EADDRNOTAVAIL):
                raise error


def remove(name: str, owner: str, naming: Naming) -> None:
    """Remove the bridge *name* if it was made for *owner*. Raises OSError."""
    if (link := find(name)) is not None and link.alias == naming.lasting + owner:
        with NetlinkSocket() as sock:
            sock.request(netlinkwrites.delete_link(name))
