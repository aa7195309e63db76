"""`swarmlet network`: create, ls, inspect, connect, disconnect, rm, prune."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_network

from swarmlet.cli.app import App, Misuse, emit, progress
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    listed,
    no_trunc_option,
    quiet_option,
)
from swarmlet.cli.declare import (
    Parsed,
    argument,
    command,
    option,
    pass_app,
)
from swarmlet.cli.output import by_name, inspect_each, label_fields, short_id, show
from swarmlet.docker.parsing import parse_driver_options, parse_pair
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


COLUMNS = (("NETWORK ID", "ID"), ("NAME", "Name"), ("DRIVER", "Driver"), ("SCOPE", "Scope"))

BRIDGE_OPTIONS = "com.docker.network.bridge."

_pair = Parsed(parse_pair, "key=value")


@command()
@option(
    "-d",
    "--driver",
    default="",
    help="overlay (between all nodes), bridge (on this host), macvlan or ipvlan (on its LAN).",
)
@option(
    "--subnet",
    "subnets",
    multiple=True,
    help="Subnet, such as 10.7.0.0/24 (default: a free one); give another one for IPv6.",
)
@option("--gateway", "gateways", multiple=True, help="Address of the gateway in the subnet.")
@option(
    "-o",
    "--opt",
    "options",
    type=_pair,
    multiple=True,
    help="Set an option of the driver, such as com.docker.network.driver.mtu=1400.",
)
@option("--label", "labels", type=_pair, multiple=True, help="Set a label, such as zone=north.")
@option(
    "--attachable",
    is_flag=True,
    help="Let standalone containers join the overlay, too.",
)
@option(
    "--internal", is_flag=True, help="Do not let containers reach anything outside of the network."
)
@option(
    "--ingress",
    is_flag=True,
    help="Use it as the ingress network, which carries published ports.",
)
@option(
    "--scope",
    default="",
    help="With swarm, a macvlan or ipvlan network is for services on all nodes.",
)
@option(
    "--ipv4/--no-ipv4", default=True, help="Give containers an IPv4 address (--ipv4=false: none)."
)
@option("--ipv6", is_flag=True, help="Give containers an IPv6 address, too.")
@option(
    "--config-only", is_flag=True, help="Create no network, but its settings for --config-from."
)
@option("--config-from", default="", help="Take the settings from this one, made by --config-only.")
@option(
    "--ip-range",
    "ranges",
    multiple=True,
    help="Part of the subnet from which containers get their addresses.",
)
@option(
    "--aux-address",
    "reserved",
    type=_pair,
    multiple=True,
    help="Do not give this address to containers, such as printer=10.7.0.9.",
)
@option("--ipam-driver", default="default", help="Driver of addresses: default is the only one.")
@option(
    "--ipam-opt",
    "ipam_options",
    type=_pair,
    multiple=True,
    help="Set an option of that driver; it is shown, and has no effect.",
)
@argument("name")
@pass_app
def create(
    app: App,
    name: str,
    driver: str,
    subnets: tuple[str, ...],
    gateways: tuple[str, ...],
    options: tuple[tuple[str, str], ...],
    labels: tuple[tuple[str, str], ...],
    attachable: bool,
    internal: bool,
    ingress: bool,
    scope: str,
    ipv4: bool,
    ipv6: bool,
    ranges: tuple[str, ...],
    reserved: tuple[tuple[str, str], ...],
    config_only: bool,
    config_from: str,
    ipam_driver: str,
    ipam_options: tuple[tuple[str, str], ...],
) -> None:
    """Create a network: an overlay between all nodes if this node is in a swarm, else a bridge.

    swarmlet network create shop
    """
    # An overlay would pass over the options of a bridge, also those that keep containers apart.
    as_bridge = scope != "swarm" and any(key.startswith(BRIDGE_OPTIONS) for key, _ in options)
    if config_only or config_from or scope == "local" or as_bridge:
        driver = driver or "bridge"
    if not driver:
        in_swarm = app.client.get("/info")["Swarm"]["LocalNodeState"] == "active"
        driver = "overlay" if in_swarm else "bridge"
    configs: list[dict[str, Any]] = [{"Subnet": subnet} for subnet in listed(subnets)]
    for key, values in (("Gateway", gateways), ("IPRange", ranges)):
        for value in listed(values):
            config = _config_of(value, configs)
            if key in config:
                of = f" of {config['Subnet']}" if "Subnet" in config else ""
                raise Misuse(f"{value}: the {NAMES[key]}{of} is {config[key]} already")
            config[key] = value
    for what, address in reserved:
        _config_of(address, configs).setdefault("AuxiliaryAddresses", {})[what] = address
    body = {
        "Name": name,
        "Driver": driver,
        "Scope": scope,
        "Internal": internal,
        "Attachable": attachable,
        "Ingress": ingress,
        "Options": dict(options),
        "Labels": dict(labels),
        "IPAM": {
            "Driver": ipam_driver,
            "Options": dict(ipam_options),
            "Config": sorted(configs, key=_is_ipv6),
        },
        "EnableIPv4": ipv4,
        "EnableIPv6": ipv6,
        "ConfigOnly": config_only,
    }
    if config_from:
        body["ConfigFrom"] = {"Network": config_from}
    made = app.client.post("/networks/create", body)
    if made.get("Warning"):
        progress(f"WARNING: {made['Warning']}")
    emit(made["Id"])


NAMES = {"Gateway": "gateway", "IPRange": "IP range"}


def _config_of(value: str, configs: list[dict[str, Any]]) -> dict[str, Any]:
    """Return what *value* belongs to: of several subnets of its kind the one that it is in."""
    alike = [config for config in configs if _is_ipv6(config) == (":" in value)]
    if len(alike) > 1:
        subnets = [config["Subnet"] for config in alike]
        alike = [config for config in alike if _is_within(value, config["Subnet"])]
        if not alike:
            raise Misuse(f"{value} is not in {' or '.join(subnets)}")
    if not alike:
        configs.append({})  # a mistake, which the daemon explains
        return configs[-1]
    return alike[0]


def _is_ipv6(config: dict[str, Any]) -> bool:
    texts = [config.get(key, "") for key in ("Subnet", *NAMES)]
    return any(":" in text for text in (*texts, *config.get("AuxiliaryAddresses", {}).values()))


def _is_within(part: str, subnet: str) -> bool:
    with suppress(ValueError):
        first, whole = ip_network(part, strict=False).network_address, ip_network(subnet)
        return first in whole
    return False


@command()
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_app
def ls(app: App, filters: Any, format_: str, quiet: bool, no_trunc: bool) -> None:
    """List networks.

    swarmlet network ls
    """
    networks = app.client.get("/networks", filters=filters_query(filters))
    rows = [
        {
            "ID": short_id(n["Id"], no_trunc),
            "Name": n["Name"],
            "Driver": n["Driver"],
            "Scope": n["Scope"],
            "IPv4": "true" if n.get("EnableIPv4", True) else "false",
            "IPv6": "true" if n["EnableIPv6"] else "false",
            "Internal": "true" if n["Internal"] else "false",
            "CreatedAt": n["Created"],
            **label_fields(n["Labels"]),
        }
        for n in networks
    ]
    show(by_name(rows), COLUMNS, format_, quiet=quiet)
    for warning in (text for n in networks for text in n.get("Warnings") or ()):
        progress(f"WARNING: {warning}")


@command()
@document_format_option
@option("-v", "--verbose", is_flag=True, help="Show its services and nodes, too.")
@argument("networks", metavar="NETWORK...", nargs=-1, required=True)
@pass_app
def inspect(app: App, networks: tuple[str, ...], format_: str, verbose: bool) -> None:
    """Show details of networks, as JSON.

    swarmlet network inspect shop
    """
    inspect_each(
        networks,
        lambda name: app.client.get(f"/networks/{name}", verbose=verbose or None),
        format_,
    )


@command()
@option("-f", "--force", is_flag=True, help="Ignore networks that do not exist.")
@argument("networks", metavar="NETWORK...", nargs=-1, required=True)
@pass_app
def rm(app: App, networks: tuple[str, ...], force: bool) -> None:
    """Remove networks that no service and no container uses.

    swarmlet network rm shop
    """

    def remove(name: str) -> None:
        try:
            app.client.delete(f"/networks/{name}")
        except Refused as exc:
            if not (force and exc.status == 404):
                raise
            return
        emit(name)

    for_each(networks, remove)


@command()
@option("--alias", "aliases", multiple=True, help="Add a name of the container on that network.")
@option("--ip", default="", help="IPv4 address on that network.")
@option("--ip6", default="", help="IPv6 address on that network.")
@option(
    "--link",
    "links",
    multiple=True,
    help="Add a name that this container alone has for another on the network, as name:alias.",
)
@option("--link-local-ip", "link_local", multiple=True, help="Add a link-local address there.")
@option(
    "--driver-opt",
    "options",
    type=Parsed(parse_driver_options, "key=value"),
    multiple=True,
    help="Set an option of the container's interface, as key=value.",
)
@option(
    "--gw-priority",
    "priority",
    type=int,
    default=0,
    help="The network with the highest number carries outbound traffic (default 0).",
)
@argument("network")
@argument("container")
@pass_app
def connect(
    app: App,
    network: str,
    container: str,
    aliases: tuple[str, ...],
    ip: str,
    ip6: str,
    link_local: tuple[str, ...],
    links: tuple[str, ...],
    options: tuple[dict[str, str], ...],
    priority: int,
) -> None:
    """Connect a container to another network, also while it runs.

    swarmlet network connect --alias db shop postgres
    """
    endpoint: dict[str, Any] = {
        "Aliases": list(listed(aliases)),
        "DriverOpts": {key: value for some in options for key, value in some.items()},
        "Links": list(links),
    }
    if priority:
        endpoint["GwPriority"] = priority
    if ip or ip6 or link_local:
        asked = {"IPv4Address": ip, "IPv6Address": ip6, "LinkLocalIPs": list(listed(link_local))}
        endpoint["IPAMConfig"] = asked
    body = {"Container": container, "EndpointConfig": endpoint}
    app.client.post(f"/networks/{network}/connect", body)


@command()
@option(
    "-f", "--force", is_flag=True, help="Accepted for compatibility with Docker; has no effect."
)
@argument("network")
@argument("container")
@pass_app
def disconnect(app: App, network: str, container: str, force: bool) -> None:
    """Disconnect a container from a network.

    swarmlet network disconnect shop postgres
    """
    body = {"Container": container, "Force": force}
    app.client.post(f"/networks/{network}/disconnect", body)
