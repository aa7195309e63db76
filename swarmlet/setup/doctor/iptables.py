"""What the rules in a listing of `iptables -S` do to the first packet of a connection. Pure.

A rule with a condition that cannot be judged here is passed over. One that accepts a port from
some addresses counts, for those may well be the other nodes'.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from swarmlet.util.records import dataclass

STOPS = "DROP", "REJECT"
#: A word, a text in quotes as comments are, or the two words that name flags of TCP.
_WORD = re.compile(r'"(?:\\.|[^"\\])*"|(?<=--tcp-flags )\S+ \S+|\S+')
_PORTS = "--dport", "--dports"
_ADDRESSES = "-s", "-d", "--src-range", "--match-set"
SYN = "FIN,SYN,RST,ACK SYN"
_ALWAYS = "-m", "--comment", "--limit-burst"


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    protocol: str = "tcp"
    port: int = 0  # 0: one that no rule names
    comes_by: str = ""
    leaves_by: str = ""
    is_translated: bool = False


@dataclass(frozen=True, slots=True)
class _Rule:
    conditions: tuple[tuple[str, str, bool], ...]  # option, value, and whether it is negated
    target: str
    returns: bool  # as after -j, and not after -g


class Table:
    def __init__(self, listing: str) -> None:
        self._policies: dict[str, str] = {}
        self._rules: dict[str, list[_Rule]] = {}
        for line in listing.splitlines():
            match _WORD.findall(line):
                case ["-P", chain, policy, *_]:
                    self._policies[chain] = policy
                case ["-A", chain, *words]:
                    self._rules.setdefault(chain, []).append(_read(words))

    def stops(self, chain: str, packet: Packet) -> bool:
        """Whether *packet* ends in that built-in *chain*."""
        return (self._verdict(chain, packet) or self._policies.get(chain)) in STOPS

    def _verdict(self, chain: str, packet: Packet) -> str:
        """Return "" if *chain* has none. The kernel takes no chains that lead in a circle."""
        for rule in self._rules.get(chain, ()):
            if not all(_holds(rule, packet)):
                continue
            if rule.target in ("ACCEPT", *STOPS):
                return rule.target
            verdict = self._verdict(rule.target, packet)
            if verdict or rule.target == "RETURN" or not rule.returns:
                return verdict
        return ""


def _read(words: Sequence[str]) -> _Rule:
    conditions: list[tuple[str, str, bool]] = []
    for before, word, value in zip(("", *words), words, (*words[1:], ""), strict=False):
        if word in ("-j", "-g"):
            return _Rule(tuple(conditions), value, word == "-j")
        if word.startswith("-") and before != "--comment":
            conditions.append((word, value, before == "!"))
    return _Rule(tuple(conditions), "", True)


def _holds(rule: _Rule, packet: Packet) -> Iterator[bool]:
    names_port = any(option in _PORTS for option, _, _ in rule.conditions)
    for option, value, is_negated in rule.conditions:
        if option in _ADDRESSES:
            yield names_port and rule.target not in STOPS
        elif option == "--limit":
            yield rule.target not in STOPS
        elif option not in _ALWAYS:
            found = _matches(option, value, packet)
            yield found is not None and found != is_negated


def _matches(option: str, value: str, packet: Packet) -> bool | None:
    """None: it cannot be told."""
    if option in _PORTS:
        spans = re.findall(r"(\d+)(?::(\d+))?", value)
        return any(int(first) <= packet.port <= int(last or first) for first, last in spans)
    if option in ("-i", "-o"):
        link = packet.comes_by if option == "-i" else packet.leaves_by
        return link.startswith(value[:-1]) if value.endswith("+") else link == value
    if option in ("--state", "--ctstate"):
        states = value.split(",")
        return "NEW" in states or (packet.is_translated and "DNAT" in states)
    if option == "--dst-type":
        return ("UNICAST" if packet.leaves_by else "LOCAL") in value.split(",")
    if option == "--tcp-flags":  # as `--syn` is listed
        return value == SYN or None
    return value == packet.protocol if option == "-p" else None
