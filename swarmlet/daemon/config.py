"""What the daemon is started with, and what it remembers of the cluster it belongs to."""

from __future__ import annotations

import array
import contextlib
import fcntl
import ipaddress
import json
import os
import re
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, field, replace
from pathlib import Path

from overlay.hostbridges import named_links
from overlay.naming import Naming
from overlay.tunnel import is_there
from swarmlet.files.durable import write_atomically
from swarmlet.files.trees import remove_all
from swarmlet.model import nat_tunnel_port, tunnel_port
from swarmlet.network.interfaces import is_own, prefer_lasting
from swarmlet.streams.addresses import format_address
from swarmlet.util.ipv6 import read_six_addresses
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

FORMAT = 1
#: What a host in a cluster has in its state directory, beside Membership.
IDENTITY_FOLDER, RAFT_FOLDER, JOURNAL = "identity", "raft", "agent.db"
#: There while this host stays out of its swarm, because another one is the same node.
COPY_NOTE = "copy-of"
#: There while this host keeps the log of a swarm that was recovered without it.
SUPERSEDED_NOTE = "superseded-by"
#: What Raft makes in its directory. A worker loads nothing of Raft, so it cannot ask.
LOG_FILES = ("wal-*", "snap-*", "damaged-*", "spare", "spare.tmp", "reserve-*", "incoming", "LOCK")
DEFAULT_PORT = 7947
#: Docker's default, so typing it means the same as not typing it.
DOCKER_PORT = 2377
ANY_ADDRESS = "0.0.0.0"
#: How the interfaces begin that we make ourselves (overlay.naming).
OWN_BRIDGES = b"swl-"
IF_FORWARDED = (
    "If a router forwards it to this host, name the address that it is forwarded to as well: "
    "--listen-addr ADDRESS"
)
#: Where tasks have their way out of the host; private, and no default of Docker's.
GATEWAY_SUBNET = "172.31.192.0/20"


class BadState(OSError):
    """The state directory holds something that this release cannot go on from."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The daemon's options (`swarmlet daemon`)."""

    state_dir: Path
    run_dir: Path
    listen: str = f"0.0.0.0:{DEFAULT_PORT}"
    advertise: str = ""
    data_path_port: int = 4789
    cgroup_parent: str = "swarmlet"
    name: str = ""
    log_level: str = "info"
    gateway_subnet: str = GATEWAY_SUBNET
    address_pools: tuple[str, ...] = ()  # SUBNET:LENGTH, for networks of this host alone
    insecure_registries: tuple[str, ...] = ()
    registry_mirrors: tuple[str, ...] = ()  # "[REGISTRY=]HOST"
    runtimes: tuple[str, ...] = ()  # NAME=PATH
    wasmtime: str = ""  # the path of that program; "": the package, or what is on the PATH
    listen_api: str = ""  # tcp://ADDRESS:PORT
    tlscacert: str = ""
    tlscert: str = ""
    tlskey: str = ""
    listen_metrics: str = ""  # tcp://ADDRESS:PORT
    metrics_token_file: str = ""
    registry_port: int = 5000  # on 127.0.0.1; 0: none
    keep_images: str = "whole"  # or "unpacked", of those that other nodes have
    engine_version: str = ""  # for Docker's clients; "": the one that matches the API

    @property
    def programs(self) -> dict[str, str]:
        """The path of each further OCI runtime by its name."""
        pairs = (pair.partition("=") for pair in self.runtimes)
        return {name: path for name, _, path in pairs}

    @property
    def where(self) -> list[str]:
        """What a node's Reach comes from, unless `init` or `join` were given other addresses."""
        return [self.listen, self.advertise]

    @property
    def own_ports(self) -> frozenset[int]:
        """The ports of this daemon by these settings, also those that it opens only when needed."""
        port = DEFAULT_PORT
        with suppress(ValueError):  # `init` and `join` say what is wrong with it
            port = parse_address(self.listen)[1]
        tunnels = tunnel_port(port, 0), tunnel_port(port, 1), nat_tunnel_port(port)
        return frozenset((self.registry_port, self.data_path_port, port, *tunnels))

    @property
    def socket_path(self) -> Path:
        return self.run_dir / "swarmlet.sock"

    @property
    def users_socket_path(self) -> Path:
        return self.run_dir / "users.sock"

    @property
    def host_name(self) -> str:
        # Linux takes any bytes for a name, and what nodes tell each other is UTF-8.
        return os.fsencode(self.name or socket.gethostname()).decode(errors="replace")

    def reach(self, listen: str, advertise: str, toward: str | None) -> Reach:
        """Return reach_of() what is given, or else of these settings.

        Raises:
            ValueError, OSError: as reach_of(), or the address is where containers have theirs.
        """
        together = bool(listen) == bool(advertise)
        listened, advertised = listen or self.listen, advertise or self.advertise
        reach = reach_of(listened, advertised, toward, may_be_forwarded=together)
        host, port = parse_address(reach.listen)
        is_apart = host not in (ANY_ADDRESS, reach.advertise) and is_own(reach.advertise)
        # A first manager calls itself at that address; a node that joins may only dial out.
        if is_apart and (advertise or toward is None):
            if listen or not advertise:
                raise ValueError(
                    f"a node that listens at {host} only cannot be reached at {reach.advertise}: "
                    f"give both the same address, or listen at {ANY_ADDRESS}"
                )
            # The daemon was started for another address than the one chosen now.
            reach = replace(reach, listen=format_address((reach.advertise, port)))
        check_apart(self.gateway_subnet, reach.advertise)
        return reach


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """Where a node listens, and at which address others reach it."""

    listen: str
    advertise: str
    follows_address: bool = False  # the address was found, not given: it may change (DHCP)
    interface: str = ""  # where it is found, if the user named one
    card: str = ""  # the host's own, if a router forwards an address of a LAN to it

    @property
    def port(self) -> int:
        return parse_address(self.listen)[1]


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """<state>/node.json: the cluster that this node belongs to. There only once a join is whole."""

    cluster: str
    node: str
    listen: str
    advertise: str
    managers: list[str] = field(default_factory=list)  # host:port, the last that were known
    follows_address: bool = False
    interface: str = ""
    settings: list[str] = field(default_factory=list)  # Settings.where when the above was found
    data_address: str = ""  # as in NodeFacts
    card: str = ""
    data_card: str = ""  # the host's own address, where a router forwards *data_address* to it
    name: str = ""  # given to it, or of the node that it has replaced; "": the host's own

    def underlay(self, address: str) -> str:
        """The address that networks are told for the node at *address*."""
        return self.data_address if self.data_card else address

    @property
    def domain(self) -> str:
        """The domain that it advertises, if any. The name of a VLAN's interface has a dot, too."""
        return self.interface if "." in self.interface and not is_there(self.interface) else ""

    def with_managers(self, places: Iterable[tuple[str, int]]) -> Membership:
        """With these in place of the addresses of before. Domains that it joined by stay.

        Such a one follows its manager to a new address, of which nobody else may be able to tell.
        """
        known = sorted(map(format_address, places))
        names = [text for text in self.managers if not _is_address(parse_address(text)[0])]
        return replace(self, managers=list(dict.fromkeys([*known, *names]))) if known else self

    @staticmethod
    def path(state_dir: Path) -> Path:
        return state_dir / "node.json"

    @classmethod
    def load(cls, state_dir: Path) -> Membership | None:
        """Raises BadState."""
        path = cls.path(state_dir)
        try:
            document = dict(json.loads(path.read_bytes()))
            if document.pop("swarmlet-node") == FORMAT:
                return cls(**document)._checked()
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, KeyError) as exc:
            raise BadState(f"{path} cannot be read: {exc}; put a copy back or leave") from exc
        raise BadState(f"{path} is of another release: start that one again")

    def _checked(self) -> Membership:
        """Raises TypeError, ValueError: the file has no checksum, and people edit it."""
        if not isinstance(self.managers, list) or not isinstance(self.settings, list):
            raise TypeError("managers and settings must be lists")
        names = self.cluster, self.node, self.advertise, self.interface, self.data_address
        places = self.listen, *self.managers
        own = self.card, self.data_card
        if not all(isinstance(text, str) for text in (*names, *own, *places, *self.settings)):
            raise TypeError("a name or an address is not a text")
        for place in places:
            parse_address(place)
        for local in filter(None, own):
            ipaddress.ip_address(local)
        if self.data_card:
            ipaddress.ip_address(self.data_address)
        return self

    def store(self, state_dir: Path) -> None:
        document = {"swarmlet-node": FORMAT, **asdict(self)}
        if not self.name:
            del document["name"]  # 1.0.0 refuses a file with fields that it does not know
        write_atomically(self.path(state_dir), json.dumps(document, indent=1).encode())

    @classmethod
    def forget(cls, state_dir: Path) -> None:
        remove_all(cls.path(state_dir))


def log_files(state_dir: Path) -> list[Path]:
    """The files of a manager's log. Its directory may be a disk, or a link to one, with others."""
    return [path for name in LOG_FILES for path in (state_dir / RAFT_FOLDER).glob(name)]


def remove_log(state_dir: Path) -> None:
    """Remove a manager's log as far as the disk allows. A mount or a link in its place stays."""
    folder = state_dir / RAFT_FOLDER
    with suppress(OSError):
        for path in log_files(state_dir):
            remove_all(path)
        if not folder.is_symlink():
            remove_all(folder)


def was_in_cluster(state_dir: Path) -> bool:
    """Whether this host belongs to a cluster, or has anything left of coming into one or out."""
    folder = state_dir / IDENTITY_FOLDER
    files = [Membership.path(state_dir), state_dir / JOURNAL, state_dir / COPY_NOTE]
    files += log_files(state_dir)
    return any(path.exists() for path in files) or (folder.is_dir() and any(folder.iterdir()))


def parse_address(text: str, port: int = DEFAULT_PORT) -> tuple[str, int]:
    """Return the host and port in "host", "host:port" or "[v6]:port". Raises ValueError."""
    host, colon, digits = text.rpartition(":")
    if text.startswith("["):
        inner, _, rest = text[1:].partition("]")
        host, digits = inner, rest.removeprefix(":")
        colon = ":" if digits else ""
    elif text.count(":") > 1:
        host, colon, digits = text, "", ""
    elif not colon:
        host, digits = text, ""
    if not host:
        raise ValueError(f"{text!r} names no host")
    if not digits:
        return host, port
    if not is_number(digits) or not 0 < int(digits) <= 65_535:
        raise ValueError(f"{text!r}: {digits!r} is not a port")
    return host, int(digits)


def address_alone() -> str:
    """This host's own address while it is in no cluster; without a route any will do."""
    try:
        return own_address()
    except OSError:
        return "0.0.0.0"


def own_address(toward: str | None = None) -> str:
    """Return the address of this host from which *toward*, or the outside, is reached.

    Raises:
        OSError: the host has no route: it must be told with --advertise.
    """
    address = _source_toward(toward or "192.0.2.1")  # RFC 5737
    if not address or ipaddress.ip_address(address).is_loopback:
        candidates = [a for a in _own_addresses() if not ipaddress.ip_address(a).is_loopback]
        if of_ipv4 := [a for a in candidates if ":" not in a]:
            candidates = of_ipv4  # a LAN without a router has no IPv6 for its nodes to share
        elif address := _source_toward("2001:db8::1"):  # RFC 3849
            return address
        if len(candidates) == 1:
            return candidates[0]
        found = ", ".join(candidates) or "none"
        raise OSError(
            f"cannot tell by which address other nodes reach this host (its addresses: {found}): "
            "say it with --advertise"
        )
    return address


def _source_toward(host: str) -> str:
    """The address of this host that packets to *host* have, of IPv4 if *host* has it, too.

    "" without a route.
    """
    with contextlib.suppress(OSError, UnicodeError):  # the second for a name such as "a..b"
        found = socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)
        for family, kind, _, _, where in sorted(found, key=lambda one: one[0] != socket.AF_INET):
            with socket.socket(family, kind) as probe, contextlib.suppress(OSError):
                prefer_lasting(probe)
                probe.connect(where)  # of UDP no packet is sent: it only looks up the route
                source = str(probe.getsockname()[0])
                # While its interface has no IPv6 address, the kernel takes one of any other link.
                if family == socket.AF_INET or not _is_on_own_bridge(source):
                    return source
    return ""


def _is_on_own_bridge(address: str) -> bool:
    names = (name for name, one in _ipv6_addresses() if one == address)
    return any(name.encode().startswith(OWN_BRIDGES) for name in names)


def address_on(interface: str) -> str:
    """Return the address of *interface*: of IPv4 if it has one (SIOCGIFADDR, netdevice(7)).

    Raises:
        OSError: there is no such interface, or it has none.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        request = struct.pack("16s24x", interface.encode()[:15])
        try:
            return socket.inet_ntoa(fcntl.ioctl(probe.fileno(), 0x8915, request)[20:24])
        except OSError:
            if found := [address for name, address in _ipv6_addresses() if name == interface]:
                return found[0]
            raise


def present_address(
    name: str, toward: str | None = None, before: str = "", *, is_forwarded: bool = False
) -> str:
    """Return this host's address on the interface *name*, or that the domain *name* has.

    Without a name own_address(). Of a domain's addresses, the one from *before* comes first.
    One of another LAN counts only if it *is_forwarded* to this host, and comes last.

    Raises:
        OSError: there is none just now.
        ValueError: the domain does not lead to this host. Routers answer so while their line is
            down, and filters for names that they block.
    """
    if not name:
        return own_address(toward)
    try:
        return address_on(name)
    except OSError:
        if "." not in name:
            raise
    answers = socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)
    found = sorted({str(where[0]) for *_, where in answers}, key=lambda one: (":" in one, one))
    is_ipv6 = ":" in (before or found[0])  # all nodes of a swarm use the same family
    of_family = [one for one in found if (":" in one) == is_ipv6]
    usable = list(filter(_may_lead_here, of_family))
    if is_forwarded:
        usable += filter(_is_of_other_lan, of_family)
    if not usable:
        raise ValueError(_not_leading(name, found[0]))
    return before if before in usable else usable[0]


def _not_leading(name: str, address: str) -> str:
    return f"{name} is {address}, which does not lead other nodes to this host"


def _may_lead_here(text: str) -> bool:
    address = ipaddress.ip_address(text)
    is_local = address.is_loopback or address.is_unspecified or address.is_multicast
    return not is_local and (_is_public(text) or is_own(text))


def reach_of(
    listen: str, advertise: str, toward: str | None, *, may_be_forwarded: bool = False
) -> Reach:
    """Return how this host is reached: at *advertise*, or where *toward* finds it if that is "".

    Both may name an interface instead of an address, as Docker's flags, and *advertise* a domain,
    as of a line whose address changes; they are then followed.

    An address of a LAN that the host lacks is mostly a mistake in typing. It *may_be_forwarded* if
    its user has named *listen* beside it, and that is the interface which a router forwards it to.

    Raises:
        ValueError, OSError: others cannot reach this host so; the text says why.
    """
    if every := re.fullmatch(r"::|\[::\]|(?:\[::\])?(:\d+)", listen):  # as Docker writes it
        listen = ANY_ADDRESS + (every[1] or f":{DEFAULT_PORT}")
    (host, port), local = parse_address(listen), ""
    if host != ANY_ADDRESS:
        host = _given(host)
        listen, local = format_address((host, port)), host
        if not advertise and _takes_place_of_route(host, toward):
            return Reach(listen=listen, advertise=host)
    if not advertise:
        return Reach(listen=listen, advertise=own_address(toward), follows_address=True)
    host, advertised_port = parse_address(advertise, port)
    if advertised_port not in (port, DOCKER_PORT):
        raise ValueError(
            f"{advertise}: nodes are reached at the port that they listen on, here {port}; "
            "leave it out, or choose another with --listen-addr"
        )
    return _advertised(listen, host, local if may_be_forwarded else "")


def _advertised(listen: str, host: str, local: str) -> Reach:
    """*host* is an address or a name for one. A router may forward it to *local*, if any."""
    name = "" if _is_address(host) else host
    address = _named(name, is_forwarded=True) if name else host
    reach = Reach(listen=listen, advertise=address, follows_address=bool(name), interface=name)
    is_interface = bool(name) and "." not in name  # whose IPv6 address may still be tentative
    if is_interface or _may_lead_here(address):
        return reach  # the host has it, or something on the way translates it
    if not _is_of_other_lan(address):
        return replace(reach, advertise=_given(address))  # of the others, only loopback passes
    if local and _may_lead_here(local) and (":" in local) == (":" in address):
        return replace(reach, card=local)
    fault = f"{_not_leading(name, address)}; {_it_has()}" if name else _not_own(address)
    raise ValueError(f"{fault}. {IF_FORWARDED}")


def _takes_place_of_route(listened: str, toward: str | None) -> bool:
    """Whether a node is reached where it listens, and not at the address that its route has."""
    if toward is not None and ipaddress.ip_address(listened).is_loopback:
        return False  # the swarm that it joins could not send it the packets of networks
    with contextlib.suppress(OSError):
        return own_address(toward) != listened
    return True


def local_data_address(text: str, reach: Reach, *, is_named: bool) -> str:
    """Return the interface that a router forwards the data address *text* to; "" if none does.

    As in reach_of(), it is the one that the node listens at, which tells this from a mistake in
    typing if it *is_named* beside it. A node that may come to use the NAT tunnel has none.
    """
    local = parse_address(reach.listen)[0]
    is_other = text != reach.advertise and _is_of_other_lan(text) and not _is_public(text)
    may_use_nat_tunnel = reach.follows_address and not reach.interface
    is_meant = bool(reach.card) or (is_named and not may_use_nat_tunnel and _may_lead_here(local))
    return local if is_other and is_meant and (":" in local) == (":" in text) else ""


def data_address_of(text: str, reach: Reach, local: str = "") -> str:
    """Return the address for the packets of networks that *text* names; "" for that of *reach*.

    A router forwards it to *local*, if there is one.

    Raises ValueError: this host cannot have them there.
    """
    if text in ("", reach.advertise, reach.interface):
        return ""
    is_translated = bool(local) or _is_public(text)
    if not is_translated and _is_of_other_lan(text):
        raise ValueError(f"{_not_own(text)}. {IF_FORWARDED}, with --advertise-addr")
    address = text if is_translated else _given(text)
    if (":" in address) != (":" in reach.advertise):
        raise ValueError(f"{address} and {reach.advertise} must both be IPv4, or both IPv6")
    data, advertised = map(ipaddress.ip_address, (address, reach.advertise))
    if data.is_loopback and not advertised.is_loopback:
        raise ValueError(
            f"other hosts cannot reach {address}: name a network interface that leads to them"
        )
    return "" if address == reach.advertise else address


def _is_public(text: str) -> bool:
    """Of the internet: clouds give hosts such addresses that their interfaces do not have."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    return address.is_global and not address.is_multicast


def _is_of_other_lan(text: str) -> bool:
    if not _is_address(text) or is_own(text):
        return False
    address = ipaddress.ip_address(text)
    return not (address.is_unspecified or address.is_multicast or address.is_link_local)


def check_apart(gateway_subnet: str, address: str) -> None:
    """Raises ValueError: this host's own *address* is where its containers have theirs."""
    if ipaddress.ip_address(address) in ipaddress.ip_network(gateway_subnet):
        raise ValueError(
            f"this host's own address, {address}, is in the subnet {gateway_subnet} of its "
            "containers: give them another one with `swarmlet daemon --gateway-subnet`"
        )


def _given(text: str) -> str:
    """Return the address of this host that *text* is, or is a name for."""
    if not _is_address(text):
        return _named(text)
    address = ipaddress.ip_address(text)
    if address.is_unspecified or address.is_multicast or not is_own(text):
        raise ValueError(_not_own(text))
    return text


def _not_own(address: str) -> str:
    return f"{address} is not an address of this host; {_it_has()}"


def _it_has() -> str:
    return f"it has {', '.join(_own_addresses()) or 'none'}"


def _named(text: str, *, is_forwarded: bool = False) -> str:
    try:
        return present_address(text, is_forwarded=is_forwarded)
    except OSError, UnicodeError:
        raise ValueError(
            f"{text} is neither an address of this host nor an interface with one, nor a name "
            f"that is known; {_it_has()}"
        ) from None
    except ValueError as exc:
        raise ValueError(f"{exc}; {_it_has()}") from None


def _own_addresses() -> list[str]:
    """Every address of this host but our bridges' (SIOCGIFCONF, netdevice(7))."""
    buffer = array.array("B", bytes(40 * 256))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        request = struct.pack("iL", len(buffer), buffer.buffer_info()[0])
        answer = fcntl.ioctl(probe.fileno(), 0x8912, request)
        length = struct.unpack("iL", answer)[0]
    rows = (buffer[start : start + 40].tobytes() for start in range(0, length, 40))
    found = [(row[:16].partition(b"\0")[0], socket.inet_ntoa(row[20:24])) for row in rows]
    found += [(name.encode(), address) for name, address in _ipv6_addresses()]
    named = {name.encode() for name in named_links(Naming())}
    return [a for name, a in found if not (name.startswith(OWN_BRIDGES) or name in named)]


def _ipv6_addresses() -> Iterator[tuple[str, str]]:
    """Each interface with an IPv6 address that means something beyond its link.

    Those that will last come first.
    """
    with contextlib.suppress(OSError):
        for one in sorted(read_six_addresses(), key=lambda one: one.passing):
            if one.is_global:
                yield one.interface, str(one.address)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
