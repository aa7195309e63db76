"""The addresses on its networks that a sandbox has sent to, as its rules note them. Pure.

A look at a sandbox's connections takes 5 to 10 ms however few they are: the kernel has one table
for all namespaces. Each task that comes or goes would cost that in every sandbox of its network.
With the notes it does only in those that have talked to the task, or to its virtual IP.
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.tables import FAMILY, Chain, Memory
from overlay.topology import IPNetwork

NAME = "contacts"
#: A sandbox with more is looked at, and its notes begin again. So many fit into one message of
#: netlink: a listing in several may skip some while others are added.
CONTACTS_MAX = 120


def chains(subnets: Iterable[IPNetwork], version: int) -> tuple[Chain, ...]:
    """Return the chain that notes both what was asked for in *subnets*, and where it was sent."""
    family = FAMILY[version]
    sent, asked = f"{family} daddr", f"ct original {family} daddr"
    rules = tuple(
        f"{address} {subnet} add @{NAME} {{ {address} }}"
        for subnet in subnets
        if subnet.version == version
        for address in (sent, asked)
    )
    # It sees only a flow's first packet. Early, for one that another chain has translated skips it.
    hook = "type nat hook postrouting priority -199"
    memory = Memory(f"ipv{version}_addr", size=CONTACTS_MAX)
    return (Chain(NAME, rules, hook, remembers=memory),) if rules else ()


def chain_in(table: tuple[Chain, ...]) -> Chain | None:
    return next((chain for chain in reversed(table) if chain.name == NAME), None)
