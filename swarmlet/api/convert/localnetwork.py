"""Networks of this host alone: Docker's JSON to what is asked, and back. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any

from swarmlet.api.convert.network import (
    NEEDS_IPV6,
    Ipam,
    read_families,
    read_ipam,
    read_network_options,
    write_unused,
)
from swarmlet.docker.times import timestamp
from swarmlet.docker.units import NO, YES
from swarmlet.engine.networks.addressing import (
    MASQUERADE_OPTION,
    PREFIX_OPTION,
    TOGETHER_OPTION,
)
from swarmlet.engine.networks.interfaces import INHIBIT_OPTION, NAME_OPTION, name_fault
from swarmlet.engine.networks.ports import ANY_IPV4, BINDING_OPTION
from swarmlet.engine.networks.routing import (
    ISOLATED,
    MODE_OPTIONS,
    MODES,
    SOURCE_OPTIONS,
    TRUSTED_OPTION,
    sources_of,
    trusted_of,
)
from swarmlet.engine.records import (
    BUILT_IN_IDS,
    DEFAULT_NETWORK,
    HOST_NETWORK,
    OF_CONTAINER,
    OF_PATH,
    LocalNetwork,
    NetworkConfig,
    Pool,
)
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.networkoptions import FLAG_OPTION, FLAGS, LAN_MODES, PARENT_OPTION
from swarmlet.model.validation import MTU_OPTION, read_mtu
from swarmlet.network.host import NAMING
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

BRIDGE, OVERLAY = "bridge", "overlay"
NAME_CHARACTERS_MAX = 255
#: What `--config-only` keeps for networks to come.
SETTINGS = ("IPAM", "Options", "Labels", "Internal", "EnableIPv6")
_PREFIX = "com.docker.network.bridge."
_SWITCHES = TOGETHER_OPTION, MASQUERADE_OPTION, INHIBIT_OPTION
#: With a number behind it, the kernel takes it.
INTERFACE_PREFIX = re.compile(r"[A-Za-z][\w-]{0,10}(?<!gw)", re.ASCII)
#: Options that change who reaches whom, with the values that each can have. Others are kept
#: and shown: there is nothing that they could mean.
_AS_IT_IS: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(MODE_OPTIONS.values(), MODES),
    **{option: ("", *modes) for option, modes in LAN_MODES.values()},
    FLAG_OPTION: ("", *FLAGS),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    name: str
    ipam: Ipam
    internal: bool = False
    labels: Mapping[str, str] = frozendict()
    options: Mapping[str, str] = frozendict()
    mtu: int = 0
    ipv4: bool = True
    ipv6: Pool | None = None  # beside IPv4
    driver: str = BRIDGE
    attachable: bool = False

    @property
    def more(self) -> list[Pool]:
        """All subnets but the first of each family."""
        subnets = *self.ipam.more, *(self.ipam.more_ipv6 if self.ipv6 else ())
        return [Pool(one.subnet, one.gateway, one.ip_range) for one in subnets]


def is_config_only(body: Any) -> bool:
    """Whether settings for networks to come are meant, and no network."""
    return Fields(body).flag("ConfigOnly")


def config_source(body: Any) -> str:
    """The name of the settings that the network is to be made with."""
    source = Fields(body).child("ConfigFrom")
    return source.text("Network") if source is not None else ""


def with_config(body: Any, source: str, document: str) -> dict[str, Any]:
    """Return what is asked for with the settings *document* of *source*. Raises SpecError."""
    fields, settings = Fields(body), json.loads(document)
    ipam = fields.child("IPAM")
    named: dict[str, Any] = {"Name": fields.text("Name"), "Driver": fields.text("Driver")}
    named |= {name: True for name in ("Internal", "Attachable") if fields.flag(name)}
    is_of_swarm = fields.text("Scope") == "swarm"
    own = ipam is not None and ipam.field("Config").value
    if own or fields.text_map("Options") or fields.flag("EnableIPv6"):
        reason = f"{source!r} has the settings: give none of them with the network itself"
        raise SpecError("ConfigFrom", reason)
    labels = {**Fields(settings).text_map("Labels"), **fields.text_map("Labels")}
    if not is_of_swarm:
        return {**settings, **named, "Labels": labels}
    kept = {name: value for name in SETTINGS if (value := Fields(settings).take(name))}
    origin = {"ConfigFrom": {"Network": source}} if named["Driver"] in LAN_MODES else {}
    return {**kept, **named, **origin, "Scope": "swarm", "Labels": labels}


def write_config(config: NetworkConfig) -> dict[str, Any]:
    settings = Fields(json.loads(config.document))
    row = _write(config.name, config.id, "null", timestamp(config.created_at), [])
    kept = {name: value for name in SETTINGS if (value := settings.take(name))}
    if (ipam := kept.get("IPAM")) and ipam.get("Config") == []:
        ipam["Config"] = None
    return {**row, **kept, "ConfigOnly": True}


def _check_name(name: str) -> None:
    """Docker takes any name for a network of one host, and Compose makes long ones."""
    if not name.strip():
        raise SpecError("Name", "a network needs a name")
    if len(name) > NAME_CHARACTERS_MAX:
        raise SpecError("Name", f"{len(name)} characters; a name has at most {NAME_CHARACTERS_MAX}")
    # None of these could be named again: after --network, or in a path, which clients tidy up.
    if name.startswith((OF_CONTAINER, f"{OF_PATH}/")) or not name.isprintable():
        reason = "it has a control character, or begins with 'container:' or 'ns:/'"
        raise SpecError("Name", f"{name!r} is not a valid name: {reason}")
    if "/" in name and not {"", ".", ".."}.isdisjoint(name.split("/")):
        reason = "each '/' must stand between two words"
        raise SpecError("Name", f"{name!r} is not a valid name: {reason}")


def read_local_network(body: Any) -> Asked | None:
    """What is asked of this host; None if the network is to be the swarm's. Raises SpecError."""
    fields = Fields(body)
    driver, scope = fields.text("Driver"), fields.text("Scope")
    if driver == "null" and is_config_only(body):  # as such settings are shown; Ansible sends it
        driver = ""
    if driver not in ("", "default", BRIDGE, *LAN_MODES, OVERLAY):
        known = "there are bridge, ipvlan, macvlan and overlay"
        raise SpecError("Driver", f"{driver[:40]!r} is not supported; {known}")
    if driver == OVERLAY or scope == "swarm":
        return None
    name = fields.text("Name")
    _check_name(name)
    has_ipv4, has_ipv6 = read_families(fields)
    ipam = read_ipam(fields.child("IPAM"), has_ipv4=has_ipv4)
    has_ipv6 |= bool(ipam.ipv6) and driver in LAN_MODES  # Docker's manual leaves out --ipv6 there
    options = read_network_options(fields, has_ipv6=has_ipv6)
    is_bridge = driver not in LAN_MODES and not fields.flag("ConfigOnly")
    has_more = ipam.more or (has_ipv6 and ipam.more_ipv6)
    if has_more and is_bridge:
        version = 4 if has_ipv4 and ipam.more else 6
        reason = f"a bridge has one subnet of IPv{version}; give one, or make an overlay"
        raise SpecError("IPAM.Config", reason)
    asked = Asked(
        name=name,
        ipam=ipam,
        ipv4=has_ipv4,
        ipv6=(ipam.ipv6 or Pool()) if has_ipv4 and has_ipv6 else None,
        internal=fields.flag("Internal"),
        labels=fields.text_map("Labels"),
        options=options,
        mtu=_read_options(options, is_bridge=is_bridge),
        driver=driver if driver in LAN_MODES else BRIDGE,
        attachable=fields.flag("Attachable"),
    )
    for key in MODE_OPTIONS.values():
        if options.get(key) == ISOLATED and not asked.internal:
            raise SpecError(f"Options.{key}", "'isolated' is for a network with --internal")
    if scope not in ("", "local"):
        raise SpecError("Scope", f"{scope[:40]!r} is not local or swarm")
    fields.refuse("Ingress", "the ingress network is the swarm's: say --driver overlay")
    fields.ignore("ConfigFrom", "ConfigOnly")  # the caller has seen to them
    fields.ignore("CheckDuplicate")
    return asked


def _read_options(options: Mapping[str, str], *, is_bridge: bool) -> int:
    """Return the MTU; 0: as the underlay has it."""
    mtu = 0
    for key, value in options.items():
        if key == MTU_OPTION:
            mtu = read_mtu(value, f"Options.{key}")
        elif key == "encrypted" and value.lower() not in ("0", "f", "false"):
            reason = "only an overlay can be encrypted: say --driver overlay, or leave it out"
            raise SpecError(f"Options.{key}", reason)
        elif key == BINDING_OPTION:
            _check_binding(value)
        elif key == TRUSTED_OPTION:
            _check_trusted(value)
        elif key == NAME_OPTION and is_bridge and (fault := name_fault(value)):
            raise SpecError(f"Options.{key}", f"{value[:40]!r} is not a valid name: {fault}")
        elif key in _SWITCHES and value not in (*YES, *NO):
            raise SpecError(f"Options.{key}", f"{value[:40]!r} is not true or false")
        elif key == PREFIX_OPTION and not INTERFACE_PREFIX.fullmatch(value):
            reason = f"{value[:40]!r} is not the beginning of an interface's name, such as lan"
            raise SpecError(f"Options.{key}", reason)
        elif is_bridge and key not in MODE_OPTIONS.values():
            continue  # of another driver
        elif value not in _AS_IT_IS.get(key, (value,)):
            known = " or ".join(filter(None, _AS_IT_IS[key]))
            advice = f"write {known}, or leave it out" if known else "leave it out"
            raise SpecError(f"Options.{key}", f"{value[:40]!r} is not supported; {advice}")
    return mtu


def warning_for(asked: Asked, is_own: Callable[[str], bool]) -> str:
    """What would otherwise be found out by a rule that never matches, or answers that never come.

    *is_own* says whether an interface of the host has an address.
    """
    warnings = []
    if asked.ipam.ipv6 and not asked.ipv6:
        warnings.append(f"{asked.ipam.ipv6.subnet} {NEEDS_IPV6}")
    sources, goes_by_host = sources_of(asked.options), asked.driver not in LAN_MODES
    if not (goes_by_host or asked.internal or asked.options.get(PARENT_OPTION)):
        warnings.append(
            f"without a parent, the containers of this {asked.driver} reach only each other: to "
            "put them on a LAN, name the host's interface there, as in -o parent=eth0"
        )
    for version, option in SOURCE_OPTIONS.items():
        if not (text := asked.options.get(option)):
            continue
        if version not in sources:
            warnings.append(
                f"{option} has no effect: {text[:40]!r} cannot be a host's address of IPv{version}"
            )
        elif goes_by_host and not is_own(text):
            warnings.append(
                f"{option}: no interface of this host has {text}, so containers get no answers "
                "from outside unless that address is routed to this host"
            )
    return "; ".join(warnings)


def name_warnings(network: LocalNetwork) -> list[str]:
    """Where a bridge's name does less than its user may think."""
    name = network.options.get(NAME_OPTION, "")
    if network.goes_by_host:
        return [
            f"firewall rules for {name} miss the traffic of these containers with the outside: "
            f"that bridge was there before, so they go out by {NAMING.gateway_link}"
        ]
    if network.host_bridge:
        return [
            f"the containers are ports of the bridge {network.host_bridge}, as on a LAN: this host "
            "publishes no ports for them, and does not translate their addresses"
        ]
    if not name or network.link:
        return []
    text = f"{NAME_OPTION} has no effect: firewall rules for {name[:40]} do not match this network"
    return [f"{text}; make the network again" if network.driver == BRIDGE else text]


def _check_trusted(text: str) -> None:
    try:
        trusted_of(text)
    except ValueError as exc:
        raise SpecError(f"Options.{TRUSTED_OPTION}", str(exc)) from None


def _check_binding(text: str) -> None:
    try:
        ip_address(text.replace("%", "?"))  # no rule can name a link that way
    except ValueError:
        reason = f"{text[:40]!r} is not an address of this host, such as 127.0.0.1"
        raise SpecError(f"Options.{BINDING_OPTION}", reason) from None


def write_local_network(network: LocalNetwork) -> dict[str, Any]:
    configs: list[dict[str, Any]] = []
    for pool in (*network.pools(4), *network.pools(6)):
        config: dict[str, Any] = {"Subnet": pool.subnet, "Gateway": pool.gateway}
        config |= {"IPRange": pool.ip_range} if pool.ip_range else {}
        subnet = ip_network(pool.subnet)
        reserved = {n: at for n, at in network.reserved.items() if at and ip_address(at) in subnet}
        config |= {"AuxiliaryAddresses": reserved} if reserved else {}
        configs.append(config)
    configs += write_unused(network.unused)
    row = _write(network.name, network.id, network.driver, timestamp(network.created_at), configs)
    row["IPAM"]["Options"] = dict(network.ipam_options) or None
    return {
        **row,
        "EnableIPv4": network.has_ipv4,
        "EnableIPv6": network.ipv6 is not None or not network.has_ipv4,
        "Internal": network.internal,
        "Attachable": network.attachable,
        "Options": dict(network.options),
        "Labels": dict(network.labels),
        "ConfigFrom": {"Network": network.config_from},
    }


def name_of_built_in(reference: str) -> str:
    """The name of one of them that *reference* is the id of, or begins it; else *reference*."""
    if len(reference) < SHORT_ID:
        return reference
    found = (name for name, id_ in BUILT_IN_IDS.items() if id_.startswith(reference))
    return next(found, reference)


def write_built_in(name: str, gateway: IPv4Network | IPv6Network, mtu_bytes: int) -> dict[str, Any]:
    """*gateway* are the addresses of the default bridge, and *mtu_bytes* is its MTU if known."""
    driver = {DEFAULT_NETWORK: BRIDGE, HOST_NETWORK: "host"}.get(name, "null")
    id_ = BUILT_IN_IDS[name]
    if name != DEFAULT_NETWORK:
        return _write(name, id_, driver, timestamp(0), [])
    config = {"Subnet": str(gateway), "Gateway": str(gateway[1])}
    options = {
        f"{_PREFIX}default_bridge": "true",
        TOGETHER_OPTION: "true",
        MASQUERADE_OPTION: "true",
        BINDING_OPTION: ANY_IPV4,
        NAME_OPTION: NAMING.gateway_link,
        **({MTU_OPTION: str(mtu_bytes)} if mtu_bytes else {}),
    }
    return {**_write(name, id_, driver, timestamp(0), [config]), "Options": options}


def _write(
    name: str, id_: str, driver: str, created: str, config: list[dict[str, Any]]
) -> dict[str, Any]:
    return {
        "Name": name,
        "Id": id_,
        "Created": created,
        "Scope": "local",
        "Driver": driver,
        "EnableIPv4": True,
        "EnableIPv6": False,
        "IPAM": {"Driver": "default", "Options": None, "Config": config or None},
        "Internal": False,
        "Attachable": False,
        "Ingress": False,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": {},
        "Labels": {},
    }
