"""The host's firewall: whether it stands in the swarm's way, and the commands that open it.

The firewall is the administrator's, so the daemon makes no hole in it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

from overlay.hostbridges import named_links
from overlay.naming import Naming
from overlay.nftables import Nft, open_nft
from overlay.passage import dropping
from swarmlet.setup.doctor.findings import NOT_TRIED, Finding, feature

WHY = "nodes must reach each other, containers the outside, and clients the published ports"
#: The ports after the node's own are WireGuard's: two for encrypted networks, one for detours.
WIREGUARD_PORTS = 3
#: Clients of IPv6 are redirected to ports that the kernel chooses (agent/sixports.py), which no
#: command of ufw can name. firewalld has such a rule by itself.
UFW_REDIRECTED = "-A ufw6-before-input -m conntrack --ctstate DNAT -j ACCEPT"


def firewall(group: str, port: int, data_path_port: int) -> Finding:
    """Find chains that drop what no rule allows; of ufw and firewalld, read the rules, too."""
    error: str | None = NOT_TRIED
    name, detail, optional = "", "drops nothing by default", False
    named: list[str] = []
    if os.geteuid() == 0:
        try:
            named = named_links(Naming())
            name, error = _look(open_nft(), port, data_path_port, named=named)
            detail, optional = f"{name} lets the swarm pass" if name else detail, True
        except OSError as failure:
            error = f"cannot be read: {failure}"
    fix = opening(name, port, data_path_port, named)
    return feature(group, "firewall", error, why=WHY, fix=fix, optional=optional, detail=detail)


def _look(nft: Nft, *ports: int, named: Sequence[str] = ()) -> tuple[str, str | None]:
    """Return the firewall's name, "" for an unknown one, and how it is in the way."""
    listing = nft("list chains\n")
    chains = dropping(listing)
    if "table inet firewalld " in listing:  # its chains accept by default, and end with a reject
        name, table = "firewalld", "inet firewalld"
    elif "chain ufw-user-input " in listing and chains:
        name, table = "ufw", "ip filter"
    else:
        chains = dropping(listing, nft=nft)  # rules by hand often end with one that stops the rest
        return "", f"drops by default in {', '.join(chains)}" if chains else None
    rules = nft(f"list table {table}\n")
    lacking = [f"port {port}" for port in ports if not names_port(rules, port)]
    links = {"swl-": "the interfaces of containers", **{f'{one}"': one for one in named}}
    for link, words in links.items():
        if not all(re.search(f'{way}ifname .*"{re.escape(link)}', rules) for way in "io"):
            lacking.append(words)
    if name == "ufw" and "ip6 filter INPUT" in chains and "chain ufw6-user-input " in listing:
        # Some builds of nft cannot put a match of iptables into words: it may be the one.
        accepted = r'(\bdnat\b|xt match "?conntrack).* accept'
        if not re.search(accepted, nft("list table ip6 filter\n"), re.IGNORECASE):
            lacking.append("IPv6 clients of published ports")
    return name, f"{name} has no rule for {' or '.join(lacking)}" if lacking else None


def names_port(rules: str, port: int) -> bool:
    """Whether one of *rules* is for *port*, alone or in a list or range. Pure."""
    named = " ".join(re.findall(r"dports? ([-\d:,{ ]+)", rules))
    spans = re.findall(r"(\d+)(?:[-:](\d+))?", named)
    return any(int(first) <= port <= int(last or first) for first, last in spans)


def opening(name: str, port: int, data_path_port: int, named: Sequence[str] = ()) -> str:
    """Return what opens the firewall *name* for the swarm: its commands, or else words. Pure.

    *named* are the interfaces of networks that have a bridge name.
    """
    links = "swl-+", *named
    first, last = port + 1, port + WIREGUARD_PORTS
    if name == "ufw":
        rules = [f"allow {port}", f"allow {data_path_port}/udp", f"allow {first}:{last}/udp"]
        rules += [f"route allow {way} on {link}" for link in links for way in ("in", "out")]
        edit = f"sed -i '/^# End required lines/a {UFW_REDIRECTED}' /etc/ufw/before6.rules"
        return " && ".join((*(f"ufw {rule}" for rule in rules), edit, "ufw reload"))
    if name == "firewalld":
        ports = f"{port}/tcp", f"{port}-{last}/udp", f"{data_path_port}/udp"
        added = " ".join(f"--add-port={one}" for one in ports)
        steps = (
            f"--permanent {added}",
            "--permanent --zone=trusted" + "".join(f" --add-interface={link}" for link in links),
            "--reload",
        )
        return " && ".join(f"firewall-cmd {step}" for step in steps)
    return (
        f"allow {port}/tcp, {port}-{last}/udp and {data_path_port}/udp between nodes, and "
        f"forwarding from and to {''.join(f'{one}, ' for one in named)}the interfaces whose names "
        "begin with swl-"
    )
