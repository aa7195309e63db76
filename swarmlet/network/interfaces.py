"""The network interfaces of this host, their addresses and their routes."""

from __future__ import annotations

import ipaddress
import socket
from contextlib import suppress
from pathlib import Path

from overlay import netlink
from overlay.hostaddresses import read_local_routes
from overlay.naming import NAT_TUNNEL_SUBNET
from overlay.rtnetlink import NetlinkSocket
from overlay.topology import IPAddress

#: IP_MTU of linux/in.h and IPV6_MTU of linux/in6.h, by the version of IP.
_PATH_MTU = {4: (socket.IPPROTO_IP, 14), 6: (socket.IPPROTO_IPV6, 24)}
IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC = 72, 2  # linux/in6.h, RFC 5014


def can_listen_at(address: str) -> bool:
    with _probe(address) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def is_own(address: str) -> bool:
    """Whether an interface of this host has *address*."""
    if not can_listen_at(address):
        return False
    with suppress(OSError, ValueError):
        parsed = ipaddress.ip_address(address)
        # With this, as beside keepalived, a program can listen at any address.
        setting = Path(f"/proc/sys/net/ipv{parsed.version}/ip_nonlocal_bind")
        if not (parsed.is_loopback or parsed.is_unspecified) and int(setting.read_text()):
            with NetlinkSocket() as sock:
                return any(packed == parsed.packed for packed, _ in read_local_routes(sock))
    return True


def is_lost(address: str) -> bool:
    """Whether the *address* that this host advertises no longer leads here.

    No interface need have one of the internet, and that of a NAT tunnel comes with its tunnel.
    """
    with suppress(OSError, ValueError):
        parsed = ipaddress.ip_address(address)
        return not (parsed.is_global or parsed in NAT_TUNNEL_SUBNET or is_own(address))
    return False


def advice_for_lost(address: str) -> str:
    return (
        f"other nodes know this one as {address}, which its host no longer has: give it that "
        "address again, or set `advertise` to its interface in the daemon's settings and restart it"
    )


def local_address_toward(address: IPAddress) -> IPAddress | None:
    """Return from which address this host reaches *address*, by which the others know it.

    None if that is its own. Else something on the way translates it: clouds do that with addresses
    of the internet. One of a LAN that is missing now, as without a cable, comes back.
    """
    if not address.is_global or is_own(str(address)):
        return None
    return source_toward(address)


def source_toward(address: IPAddress) -> IPAddress | None:
    """Return the address that this host's route to *address* sends from; None without a route."""
    with _probe(str(address)) as probe, suppress(OSError):
        prefer_lasting(probe)
        probe.connect((str(address), 9))  # of UDP: no packet is sent
        return ipaddress.ip_address(probe.getsockname()[0])
    return None


def prefer_lasting(probe: socket.socket) -> None:
    """Have *probe* not take a temporary IPv6 address, which the host changes every day."""
    if probe.family == socket.AF_INET6:
        probe.setsockopt(socket.IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC)


def is_unplugged(toward: str) -> bool:
    """Whether the link toward an address is down; in doubt it is not. May wait for the kernel.

    Network managers take the address and routes of an interface without a carrier away.
    """
    with suppress(OSError, ValueError), NetlinkSocket() as sock:
        if (source := source_toward(ipaddress.ip_address(toward))) is None:
            return True
        for interface, _, address, _ in netlink.read_addresses(sock, netlink.family_of(source)):
            if address == source:
                return not netlink.has_carrier(sock, interface)
    return False


def mtu_toward(address: IPAddress) -> int:
    """Return what the kernel takes for the MTU of the path to *address*; 0 without a route."""
    with suppress(OSError), _probe(str(address)) as probe:
        probe.connect((str(address), 9))
        return probe.getsockopt(*_PATH_MTU[address.version])
    return 0


def way_to(address: str, own: str) -> str:
    """Return where to connect to for the node at *address*; *own* is that of this host.

    What translates addresses mostly lets no host reach itself.
    """
    if address != own or is_own(own):
        return address
    return str(
        local_address_toward(ipaddress.ip_address(own)) or ("::1" if ":" in own else "127.0.0.1")
    )


def _probe(address: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
