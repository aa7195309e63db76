"""Our way through the rules of a Docker on the same host.

Docker sets the policy of `ip filter FORWARD` to drop, for IPv6 as well, and a packet that one table
drops no other can save: published ports would hang, and containers have no way out. The chain
DOCKER-USER, which Docker makes for the rules of others and never empties, comes first there; ours
let our interfaces pass, as `iptables -I DOCKER-USER -i swl-+ -j ACCEPT` does. What passes is for
our own table to say.

Any other firewall is the administrator's, and no hole is made in it: `swarmlet doctor` names it.
What iptables-legacy keeps is not in nftables, and neither seen nor opened.

Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterable

from overlay.nftables import Nft, NftError

CHAIN = "DOCKER-USER"
TABLES = "ip filter", "ip6 filter"
CHAINS = tuple(f"{table} {CHAIN}" for table in TABLES)


def is_open(nft: Nft, links: str) -> bool | None:
    """Whether interfaces that are called *links* may pass; None where there is no such chain."""
    found = [handles for chain in CHAINS if (handles := _handles(nft, chain, links)) is not None]
    return all(len(handles) == len(_rules(links)) for handles in found) if found else None


def open_to(nft: Nft, links: str) -> None:
    for chain in CHAINS:
        handles = _handles(nft, chain, links)
        if handles is not None:
            rules = "".join(f"insert rule {chain} {rule}\n" for rule in _rules(links))
            nft(rules + _removal(chain, handles))


def close_to(nft: Nft, links: str) -> bool:
    """Take the rules away; False if there were none."""
    removals = (_removal(chain, _handles(nft, chain, links) or ()) for chain in CHAINS)
    commands = "".join(removals)
    if commands:
        nft(commands)
    return bool(commands)


def _rules(links: str) -> tuple[str, ...]:
    # With a counter, so that iptables takes them for its own.
    return tuple(f'{side} "{links}" counter accept' for side in ("iifname", "oifname"))


def _removal(chain: str, handles: Iterable[int]) -> str:
    return "".join(f"delete rule {chain} handle {number}\n" for number in handles)


def _handles(nft: Nft, chain: str, links: str) -> list[int] | None:
    try:
        listing = nft(f"list chain {chain}\n", handles=True)
    except NftError as exc:
        if exc.errno == errno.ENOENT:
            return None
        raise
    rules = "|".join(re.escape(rule) for rule in _rules(links))
    return [int(number) for number in re.findall(rf"(?:{rules}) # handle (\d+)", listing)]
