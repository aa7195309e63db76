"""Networks: Docker's JSON to a NetworkSpec, and the record of a Network as JSON.

Pure, but for a look at which sysctls the kernel has.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from ipaddress import IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Any
lazy import difflib

from swarmlet.cluster.session import NetworkView
from swarmlet.docker.times import timestamp
from swarmlet.engine.records import Pool
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model import (
    Endpoint,
    Network,
    NetworkSpec,
    PublishMode,
    Service,
    Task,
    VirtualAddress,
)
from swarmlet.model.networkoptions import LAN_MODES, SYSCTLS_OPTION, endpoint_settings
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import ends_of, ipv6_beside, length_of, size_in
from swarmlet.model.validation import MTU_OPTION, SWARM_DRIVERS, VXLAN_OPTION, read_mtu
from swarmlet.util.records import dataclass

IPV6_MTU_MIN = 1280  # RFC 8200
COUNT_MAX = 2**64 - 1  # of addresses: clients read it as a uint64
SPECIAL = {
    ip_network("224.0.0.0/4"): "multicast addresses",
    ip_network("ff00::/8"): "multicast addresses",
    ip_network("fe80::/10"): "link-local addresses",
    ip_network("127.0.0.0/8"): "loopback addresses",
    ip_network("::1/128"): "the loopback address",
    ip_network("::ffff:0:0/96"): "addresses that stand for IPv4 addresses",
}

#: What `GET /networks?asked=true` adds: IPAM without what the swarm has chosen.
ASKED = "AskedIPAM"
NEEDS_IPV6 = "has no effect: it is an IPv6 subnet, which needs --ipv6"


def read_network_spec(body: Any) -> NetworkSpec:
    """Raises SpecError with the path to the first invalid field."""
    fields = Fields(body)
    has_ipv4, has_ipv6 = read_families(fields)
    ipam = read_ipam(fields.child("IPAM"), has_ipv4=has_ipv4)
    beside = ipam.ipv6 or Pool()
    subnets = ipam.subnet, beside.subnet, *(one.subnet for one in (*ipam.more, *ipam.more_ipv6))
    for subnet in filter(size_in, subnets):
        reason = f"{subnet} is only a size, which a bridge takes: name a subnet, or leave it out"
        raise SpecError("IPAM.Config", reason)
    driver = _read_driver(fields)
    is_lan = driver in LAN_MODES
    has_ipv6 |= is_lan and bool(ipam.ipv6)  # Docker's manual leaves out --ipv6 there
    source = fields.child("ConfigFrom") if is_lan else None
    spec = NetworkSpec(
        name=fields.text("Name"),
        driver=driver,
        labels=fields.text_map("Labels"),
        internal=fields.flag("Internal"),
        attachable=fields.flag("Attachable"),
        ingress=fields.flag("Ingress"),
        subnet=ipam.subnet or ("" if has_ipv4 else _subnet_ipv6(fields.text("Name"))),
        gateway=ipam.gateway,
        options=read_network_options(fields, has_ipv6=has_ipv6),
        ipv6=has_ipv6,
        subnet_ipv6=beside.subnet,
        ip_range=ipam.ip_range,
        reserved=ipam.reserved,
        more=ipam.more,
        gateway_ipv6=beside.gateway,
        config_from=source.text("Network") if source else "",
        ipam_options=ipam.options,
        ip_range_ipv6=beside.ip_range,
        more_ipv6=ipam.more_ipv6,
    )
    scope = fields.text("Scope", "swarm")
    if scope not in ("", "swarm", "global"):
        raise SpecError("Scope", f"{scope!r}: an overlay network reaches every node; leave it out")
    for name in ("ConfigOnly",) if is_lan else ("ConfigOnly", "ConfigFrom"):
        fields.refuse(name, "is for networks of one host; give the options with the overlay itself")
    fields.ignore("CheckDuplicate")  # of clients before API 1.44; names are unique here anyway
    return spec


def _subnet_ipv6(name: str) -> str:
    """Unique local addresses (RFC 4193) for the network *name*, which is one in its swarm."""
    digest = sha256(f"swarmlet network {name}".encode()).digest()
    return str(IPv6Network((bytes([0xFD]) + digest[:5] + bytes(10), 64)))


def read_families(fields: Fields) -> tuple[bool, bool]:
    """Whether the network is to have IPv4, and whether IPv6. Raises SpecError: neither."""
    has_ipv4, has_ipv6 = fields.flag("EnableIPv4", default=True), fields.flag("EnableIPv6")
    if not (has_ipv4 or has_ipv6):
        raise SpecError("EnableIPv4", "a network without IPv4 needs --ipv6")
    return has_ipv4, has_ipv6


def read_network_options(fields: Fields, *, has_ipv6: bool) -> dict[str, str]:
    """Raises SpecError."""
    options, path = dict(fields.text_map("Options")), f"Options.{MTU_OPTION}"
    if has_ipv6 and (mtu := options.get(MTU_OPTION)) and 0 < read_mtu(mtu, path) < IPV6_MTU_MIN:
        raise SpecError(path, f"{mtu} is too little for IPv6, which needs {IPV6_MTU_MIN}")
    return options


def without_effect(spec: NetworkSpec) -> list[str]:
    """Warnings of what was asked for, and is passed over as by Docker."""
    unused = () if spec.ipv6 else spec.subnets_ipv6
    of_options = *_misspelt_options(spec), *_unclear_options(spec)
    return [*(f"{one.subnet} {NEEDS_IPV6}" for one in unused), *of_options]


def _unclear_options(spec: NetworkSpec) -> list[str]:
    """All values but a few turn a switch on, also `no` and `off`."""
    return [
        f"option {name}={spec.options[name][:20]} of network {spec.name} turns it on; "
        "to turn it off, write false"
        for name, is_on in (("encrypted", spec.encrypted), ("multicast", spec.multicast))
        if is_on and spec.options[name].lower() not in ("", "1", "t", "true", "yes", "on")
    ]


def _misspelt_options(spec: NetworkSpec) -> list[str]:
    """Unknown options are kept, as by Docker. But a typing error must not pass for encryption."""
    if not spec.options:
        return []
    return [
        f"option {name} of network {spec.name} has no effect: did you mean {near}?"
        for name in spec.options
        for near in difflib.get_close_matches(name.lower(), ("encrypted", "multicast"), n=1)
        if near not in spec.options
    ]


def _read_driver(fields: Fields) -> str:
    driver = fields.text("Driver")
    if driver in SWARM_DRIVERS:
        return driver
    raise SpecError("Driver", f"{driver!r} does not reach other nodes: overlay does")


@dataclass(frozen=True, slots=True)
class Ipam:
    """What is asked of a network's addresses; "" is the daemon's own choice."""

    subnet: str = ""
    gateway: str = ""
    ip_range: str = ""  # the part of the subnet that containers get addresses of
    reserved: Mapping[str, str] = frozendict()  # what has an address -> it
    ipv6: Pool | None = None
    more: tuple[Subnet, ...] = ()  # after *subnet*, of its family
    options: Mapping[str, str] = frozendict()
    more_ipv6: tuple[Subnet, ...] = ()  # after *ipv6*


def read_ipam(fields: Fields | None, *, has_ipv4: bool = True) -> Ipam:
    """What is asked of one of IPv6 alone is in *subnet* and its like. Raises SpecError."""
    if fields is None:
        return Ipam()
    driver = fields.text("Driver", "default")
    if driver not in ("", "default"):
        raise SpecError(fields.at("Driver"), f"{driver!r} is not known; leave it out")
    options: dict[str, str] = {}
    with suppress(SpecError):  # they have no effect, as with Docker's default driver
        options = fields.text_map("Options")
    pools: dict[bool, Pool] = {}  # by whether it is of IPv6
    reserved: dict[str, str] = {}
    more: list[Subnet] = []
    more_ipv6: list[Subnet] = []
    for config in fields.children("Config"):
        reserved |= config.text_map("AuxiliaryAddresses") or config.text_map("AuxAddress")
        pool = Pool(config.text("Subnet"), config.text("Gateway"), config.text("IPRange"))
        is_ipv6 = ":" in f"{pool.subnet}{pool.gateway}{pool.ip_range}"
        _refuse_special(pool.subnet, config.at("Subnet"))
        if pools.setdefault(is_ipv6, pool) is pool:
            continue
        alike = more_ipv6 if is_ipv6 and has_ipv4 else more
        alike.append(Subnet(subnet=pool.subnet, gateway=pool.gateway, ip_range=pool.ip_range))
    if not has_ipv4 and (
        pools.get(False, Pool()) != Pool() or any(":" not in one.subnet for one in more)
    ):
        raise SpecError(fields.at("Config"), "the network has no IPv4: give IPv6 addresses")
    own = pools.get(not has_ipv4, Pool())
    ipv6 = pools.get(True) if has_ipv4 else None
    return Ipam(
        own.subnet,
        own.gateway,
        own.ip_range,
        reserved,
        ipv6,
        tuple(more),
        options,
        tuple(more_ipv6),
    )


def _refuse_special(text: str, path: str) -> None:
    try:
        subnet = ip_network(text)
    except ValueError:
        return  # whoever uses it says what is wrong with it
    if size_in(text):
        return
    for special, what in SPECIAL.items():
        if special.version == subnet.version and special.overlaps(subnet):
            raise SpecError(path, f"{text} has {what}, which no container can have; choose another")


def write_network(network: Network, *, brief: bool = False) -> dict[str, Any]:
    """What `GET /networks` and `GET /networks/{id}` show.

    A node asks for it *brief*, and gives its container an address in each subnet that it finds.
    """
    spec = network.spec
    options = dict(spec.ipam_options) or None
    configs = _write_ipam(network) + write_unused(() if brief or spec.ipv6 else spec.subnets_ipv6)
    return {
        "Name": spec.name,
        "Id": network.id,
        "Created": timestamp(network.created_at),
        "Scope": "swarm",
        "Driver": spec.driver,
        "EnableIPv4": ":" not in network.subnet,
        "EnableIPv6": ":" in f"{network.subnet}{network.subnet_ipv6}",
        "IPAM": {"Driver": "default", "Options": options, "Config": configs},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": False,
        "Containers": None,
        "Options": {
            **spec.options,
            **_write_vni(network),
            **_write_encrypted(network.encrypted_by_default),
        },
        "Labels": dict(spec.labels),
    }


def write_unused(pools: Iterable[Subnet | Pool]) -> list[dict[str, str]]:
    """IPv6 subnets on a network without it. Docker shows them, and Ansible looks for them."""
    configs = []
    for pool in (one for one in pools if ":" in one.subnet):
        given = (
            ("Subnet", pool.subnet, ip_network),
            ("IPRange", pool.ip_range, ip_network),
            ("Gateway", pool.gateway, ip_address),
        )
        # Nothing has checked them, and a client that cannot parse one fails for the whole list.
        with suppress(ValueError):
            configs.append({name: str(parse(text)) for name, text, parse in given if text})
    return configs


def write_assigned(network: NetworkView) -> dict[str, Any]:
    """The same from what a worker is told: no labels, options or age, nor if it is attachable."""
    others = [subnet for subnet in (network.subnet_ipv6, *network.more_subnets) if subnet]
    first = {"Subnet": network.subnet} | ({"Gateway": network.gateway} if network.gateway else {})
    configs = [first, *({"Subnet": subnet} for subnet in others)]
    return {
        "Name": network.name,
        "Id": network.id,
        "Created": timestamp(0),
        "Scope": "swarm",
        "Driver": network.lan.driver if network.lan else "overlay",
        "EnableIPv4": ":" not in network.subnet,
        "EnableIPv6": ":" in f"{network.subnet}{network.subnet_ipv6}",
        "IPAM": {"Driver": "default", "Options": None, "Config": configs},
        "Internal": network.internal,
        "Ingress": network.ingress,
        "ConfigFrom": {"Network": network.lan.config if network.lan else ""},
        "ConfigOnly": False,
        "Containers": None,
        "Options": _write_encrypted(network.encrypted),
        "Labels": {},
    }


def _write_encrypted(is_on: bool) -> dict[str, str]:
    return {"encrypted": ""} if is_on else {}


def _write_vni(network: Network) -> dict[str, str]:
    """Docker has one for each subnet. A list of which ours is the first is shown as it came."""
    asked, own = network.spec.options.get(VXLAN_OPTION, ""), str(network.vni)
    return (
        {} if network.spec.is_lan else {VXLAN_OPTION: asked if asked.startswith(f"{own},") else own}
    )


def read_driver_options(endpoint: Fields) -> dict[str, str]:
    """The options of a container's or a service's *endpoint* on a network. Raises SpecError."""
    options = dict(endpoint.text_map("DriverOpts"))
    try:
        for folder, name, _ in endpoint_settings(options):
            # The networks pass over what a kernel lacks, so a typing error would do nothing.
            known = Path(f"/proc/sys/net/{folder}/lo")
            if known.exists() and not (known / name).exists():
                raise ValueError(
                    f"the kernel has no sysctl {name} in net.{folder.replace('/', '.')}"
                )
    except ValueError as exc:
        raise SpecError(endpoint.at(f"DriverOpts.{SYSCTLS_OPTION}"), str(exc)) from None
    return options


def write_asked(network: Network) -> dict[str, Any]:
    spec = network.spec
    configs = _write_subnets((*spec.subnets, *spec.subnets_ipv6), spec.reserved)
    # Without the swarm's default: an exported file follows that of the swarm where it is deployed.
    options: dict[str, Any] = {"Options": {**spec.options, **_write_vni(network)}}
    return options | ({ASKED: {"Config": configs}} if configs else {})


def write_network_spec(spec: NetworkSpec) -> dict[str, Any]:
    """The request that creates a network with *spec*."""
    subnets = [one for one in (*spec.subnets, *spec.subnets_ipv6) if one.subnet]
    return {
        "Name": spec.name,
        "Driver": spec.driver,
        "EnableIPv4": spec.has_ipv4,
        "EnableIPv6": spec.ipv6,
        "IPAM": {
            "Options": dict(spec.ipam_options),
            "Config": _write_subnets(subnets, spec.reserved),
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Options": dict(spec.options),
        "Labels": dict(spec.labels),
    } | ({"ConfigFrom": {"Network": spec.config_from}} if spec.config_from else {})


def addresses_on(network: Network, holder: Endpoint | VirtualAddress) -> list[str]:
    """The address of *holder*, and the IPv6 one beside it, each with the length of its prefix."""
    if not (address := holder.address):
        return []
    more = [one.subnet for one in network.more]
    found = [f"{address}/{length_of(address, network.subnet, *more)}"]
    if subnet := network.subnet_ipv6:
        beside = holder.address_ipv6 or str(ipv6_beside(address, network.subnet, subnet))
        found.append(f"{beside}/{length_of(beside, subnet, *more)}")
    return found


def with_warnings(document: dict[str, Any], warnings: Sequence[str]) -> dict[str, Any]:
    """*document* with what is wrong with the network, if anything is; Docker has no word for it."""
    return {**document, "Warnings": list(warnings)} if warnings else document


def write_status(document: Mapping[str, Any], held: Iterable[str]) -> dict[str, Any]:
    """Count the addresses of the network that *document* shows; *held* are those given out."""
    given = {ip_address(text.partition("/")[0]) for text in held if text}
    subnets = {}
    for config in document["IPAM"]["Config"] or ():
        if ":" in config["Subnet"] and not document["EnableIPv6"]:
            continue
        subnet = ip_network(config["Subnet"])
        pool = ip_network(config.get("IPRange") or subnet)
        named = (config.get("Gateway"), *config.get("AuxiliaryAddresses", {}).values())
        taken = given | ends_of(subnet) | {ip_address(text) for text in named if text}
        free = pool.num_addresses - sum(address in pool for address in taken)
        subnets[str(subnet)] = {
            "IPsInUse": sum(address in subnet for address in taken),
            "DynamicIPsAvailable": min(free, COUNT_MAX),
        }
    return {"Status": {"IPAM": {"Subnets": subnets}}} if subnets else {}


def write_network_service(
    service: Service, vip: str, tasks: Iterable[tuple[Task, str, str]]
) -> dict[str, Any]:
    """What `?verbose=true` adds. Each of *tasks* comes with its address and its host's."""
    ports = (port for port in service.ports if port.mode is PublishMode.INGRESS)
    return {
        "VIP": vip,
        "Ports": [f"Target: {port.target}, Publish: {port.published}" for port in ports],
        "LocalLBIndex": 0,
        "Tasks": [
            {
                "Name": f"{service.spec.name}.{task.slot or task.node}.{task.id}",
                "EndpointID": task.id,
                "EndpointIP": address.partition("/")[0],
                "Info": {"Host IP": host},
            }
            for task, address, host in tasks
        ],
    }


def write_network_brief(network: Network) -> dict[str, Any]:
    """The network as it stands inside a task."""
    spec = network.spec
    return {
        "ID": network.id,
        "Version": {"Index": network.version},
        "CreatedAt": timestamp(network.created_at),
        "UpdatedAt": timestamp(network.updated_at),
        "Spec": {
            "Name": spec.name,
            "Labels": dict(spec.labels),
            "DriverConfiguration": {"Name": spec.driver},
            "Attachable": spec.attachable,
            "Ingress": spec.ingress,
            "IPAMOptions": {"Driver": {"Name": "default"}},
            "Scope": "swarm",
        },
        "DriverState": {"Name": spec.driver, "Options": _write_vni(network)},
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": _write_ipam(network)},
    }


def _write_ipam(network: Network) -> list[dict[str, Any]]:
    return _write_subnets([one for one in network.all_subnets if one.subnet], network.spec.reserved)


def _write_subnets(subnets: Sequence[Subnet], taken: Mapping[str, str]) -> list[dict[str, Any]]:
    configs = []
    for one in subnets:
        config: dict[str, Any] = {"Subnet": one.subnet}
        if one.ip_range:
            config["IPRange"] = one.ip_range
        addresses = ip_network(one.subnet)
        reserved = {n: a for n, a in taken.items() if ip_address(a) in addresses}
        if reserved:
            config["AuxiliaryAddresses"] = reserved
        if one.gateway:
            config["Gateway"] = one.gateway
        configs.append(config)
    return configs
