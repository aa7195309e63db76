"""Bridges in the host's own namespace that stay, with or without sandboxes.

Users put a card or a tunnel into one before the first container runs, so the reconciler neither
makes nor removes them. Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping
from dataclasses import replace

from overlay import netlink, netlinkwrites
from overlay.indexes import new_index
from overlay.naming import Naming, derived_mac
from overlay.resources import HOST, Bridge, InterfaceAddress, LinkSettings
from overlay.rtnetlink import NetlinkSocket
from overlay.savedsettings import PROC_SYS_NET
from overlay.topology import ETHERNET_MTU_BYTES, IPAddress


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
