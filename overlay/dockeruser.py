"""Lets our traffic pass the firewall rules of a Docker daemon on the same host.

Docker sets the policy of `ip filter FORWARD` to drop, for IPv6 as well, and a packet that one table
drops no other can save: published ports would hang, and containers have no way out. The chain
DOCKER-USER, which Docker makes for the rules of others and never empties, comes first there. At its
end, after the administrator's rules, ours let our interfaces pass. What passes is for our own table
to say. But packets between our interfaces and Docker's bridges go on to Docker's
rules, or our containers would reach every port of its containers, on internal networks too.

Administrators often allow a client there by RETURN, which leaves the rest to Docker's rules and so
skips ours. Where there is such a rule, ours are at the end of FORWARD as well.

Any other firewall is the administrator's, and no hole is made in it: `swarmlet doctor` names it.
What iptables-legacy keeps is not in nftables, and neither seen nor opened.

Sync; works in the namespace of the calling thread.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Container, Sequence
from itertools import takewhile
from typing import NamedTuple

from overlay.nftables import Nft, NftError

CHAIN = "DOCKER-USER"
TABLES = "ip filter", "ip6 filter"
#: Where Docker names its bridges: the first two up to version 28, the others since.
BRIDGE_CHAINS = (
    "DOCKER-ISOLATION-STAGE-1",
    "DOCKER-ISOLATION-STAGE-2",
    "DOCKER-BRIDGE",
    "DOCKER-INTERNAL",
)
#: A rule without a condition. Some builds of nft cannot put a target of iptables into words.
_STOPS = re.compile(
    r'^\s*(counter |log (prefix "[^"]*" )?)*(drop|reject|xt target "?REJECT)\b', re.MULTILINE
)
#: A return without a condition, as Docker ends its chain with up to version 28.
_ENDS = re.compile(r"(counter )?return")
FORWARD = "FORWARD"


def is_open(nft: Nft, links: str, named: Sequence[str] = ()) -> bool | None:
    """Whether interfaces that are called *links*, and of others just the *named*, may pass.

    None where there is no such chain.
    """
    chains = [one for table in TABLES for one in _chains(nft, table, links, named)]
    return all(one.is_right for one in chains) if chains else None


def has_rules(nft: Nft, links: str) -> bool:
    return any(one.ours for table in TABLES for one in _chains(nft, table, links))


def open_to(nft: Nft, links: str, named: Sequence[str] = ()) -> None:
    for table in TABLES:
        wrong = (one for one in _chains(nft, table, links, named) if not one.is_right)
        if commands := "".join(one.addition + one.removal for one in wrong):
            nft(commands)


def close_to(nft: Nft, links: str) -> bool:
    """Take the rules away; False if there were none."""
    commands = "".join(one.removal for table in TABLES for one in _chains(nft, table, links))
    if commands:
        nft(commands)
    return bool(commands)


class _Chain(NamedTuple):
    """A chain with its *rules* by their handles, of which some are *ours*."""

    name: str  # with its table
    rules: dict[int, str]
    ours: list[int]
    wanted: list[str]

    @property
    def end(self) -> int | None:
        """The handle of the rule that no packet gets past."""
        return next((n for n, rule in self.rules.items() if _ENDS.fullmatch(rule)), None)

    @property
    def reached(self) -> list[int]:
        end = self.end
        return list(takewhile(lambda handle: handle != end, self.rules))

    @property
    def is_right(self) -> bool:
        is_last = not self.ours or self.reached[-len(self.ours) :] == self.ours
        return is_last and [self.rules[handle] for handle in self.ours] == self.wanted

    @property
    def addition(self) -> str:
        verb, place = ("add", "") if self.end is None else ("insert", f" handle {self.end}")
        return "".join(f"{verb} rule {self.name}{place} {rule}\n" for rule in self.wanted)

    @property
    def removal(self) -> str:
        return "".join(f"delete rule {self.name} handle {handle}\n" for handle in self.ours)


def _chains(nft: Nft, table: str, links: str, named: Sequence[str] = ()) -> list[_Chain]:
    """Return the chains of *table* that may have rules of ours; none without Docker's."""
    if (rules := _by_handle(nft, table, CHAIN)) is None:
        return []
    passing, mark = _rules(links, []), f' comment "{links}"'
    wanted = _rules(links, _bridges(nft, table), named)
    ours = [n for n, rule in rules.items() if rule in passing or rule.endswith(mark)]
    user = _Chain(f"{table} {CHAIN}", rules, ours, wanted)
    if (later := _by_handle(nft, table, FORWARD)) is None:
        return [user]
    is_skipped = any(re.search(r"\breturn\b", rules[n]) for n in user.reached if n not in ours)
    # All have the comment there: the administrator may have rules for our interfaces, too.
    again = [rule.removesuffix(mark) + mark for rule in wanted if is_skipped]
    ours = [n for n, rule in later.items() if rule.endswith(mark)]
    return [user, _Chain(f"{table} {FORWARD}", later, ours, again)]


def shut_to_ipv6(nft: Nft, links: str) -> list[str]:
    """Return the chains that seem to drop what is forwarded over IPv6 to interfaces called *links*.

    They drop by default, and no rule of their table is about those or about what is translated.
    """
    opening = re.compile(rf'"{links.rstrip("*")}|ct stat\w+ \S*dnat', re.IGNORECASE)
    return [
        chain
        for chain in dropping(nft("list chains\n"), ("forward",), nft)
        if chain.startswith(("ip6 ", "inet "))
        and not opening.search(nft(f"list table {chain.rpartition(' ')[0]}\n"))
    ]


def dropping(
    listing: str, hooks: Container[str] = ("input", "forward"), nft: Nft | None = None
) -> list[str]:
    """Base chains of those *hooks* whose policy is to drop, in `list chains`.

    With *nft*, which reads their rules, also those with a rule that stops whatever comes to it.
    Docker's is none of them: the daemon's interfaces pass by its chain for others.
    """
    found: list[tuple[str, str, str]] = []
    passable: set[str] = set()
    table = chain = ""
    for line in listing.splitlines():
        match line.split():
            case ["table", family, name, "{"]:
                table = f"{family} {name}"
            case ["chain", name, "{"]:
                chain = name
                if name == CHAIN:
                    passable.add(table)
            case ["type", _, "hook", hook, *_, "policy", policy] if hook in hooks:
                if policy == "drop;" or (nft and _STOPS.search(_listing(nft, table, chain) or "")):
                    found.append((table, chain, hook))
    return [f"{t} {c}" for t, c, hook in found if hook == "input" or t not in passable]


def _rules(links: str, bridges: list[str], named: Sequence[str] = ()) -> list[str]:
    """With a counter, so that iptables takes them for its own."""
    mark = f' comment "{links}"'
    rules = []
    for ours in (links, *named):
        pairs = (pair for bridge in bridges for pair in ((ours, bridge), (bridge, ours)))
        rules += [f'iifname "{a}" oifname "{b}" counter return{mark}' for a, b in pairs]
        accept = "counter accept" if ours == links else f"counter accept{mark}"
        rules += [f'{side} "{ours}" {accept}' for side in ("oifname", "iifname")]
    return rules


def _by_handle(nft: Nft, table: str, chain: str) -> dict[int, str] | None:
    """Return the rules of a chain, in their order; None where there is no such chain."""
    if (listing := _listing(nft, table, chain)) is None:
        return None
    found = re.findall(r"^\s*(.+) # handle (\d+)$", listing, re.MULTILINE)
    return {int(handle): rule for rule, handle in found if not rule.endswith("{")}


def _bridges(nft: Nft, table: str) -> list[str]:
    listings = "".join(_listing(nft, table, chain) or "" for chain in BRIDGE_CHAINS)
    return sorted(set(re.findall(r'oifname "([\w.-]+)"', listings, re.ASCII)))


def _listing(nft: Nft, table: str, chain: str) -> str | None:
    try:
        return nft(f"list chain {table} {chain}\n", handles=True)
    except NftError as exc:
        if exc.errno == errno.ENOENT:
            return None
        raise
