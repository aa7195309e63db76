"""An nft table as chains of rules: as text, and as the commands from one to another. Pure.

Tables are named as nft does it, with their family: "ip swl".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TypeAlias

Verdicts: TypeAlias = tuple[tuple[str, str], ...]

#: What nft calls each version of IP.
FAMILY = {4: "ip", 6: "ip6"}
_ADDRESSES = {"ip": "ipv4_addr", "ip6": "ipv6_addr"}


@dataclass(frozen=True, slots=True)
class Memory:
    """A set of the type *key* that rules fill, or a map if it has a *value*.

    Elements stay for *seconds*; 0: for ever. For each place of a *size* the kernel reserves 32
    bytes at once. Without one it grows as needed, up to 65,535 elements.
    """

    key: str
    seconds: int = 0
    value: str = ""
    size: int = 0

    @property
    def kind(self) -> str:
        return "map" if self.value else "set"

    @property
    def declaration(self) -> str:
        type_ = f"{self.key} : {self.value}" if self.value else self.key
        size = f" size {self.size};" if self.size else ""
        timeout = f", timeout; timeout {self.seconds}s" if self.seconds else ""
        return f"{{ type {type_};{size} flags dynamic{timeout}; }}"


@dataclass(frozen=True, slots=True)
class Chain:
    """*rules* in nft's words; *hook* is "type ... hook ... priority ..." of a base chain.

    *verdicts* say what becomes of an address: a map that the rules know by the chain's name, "vmap
    @name". Where a rule brings its own map, one address more takes the whole of it again. With
    *by_mac* its keys are "MAC . address", with *by_link* quoted names of interfaces.
    *links* are such names without verdicts: a set, "iifname @name".
    *remembers* is known by the chain's name, too: "update @name". What rules add to it is the
    kernel's from then on, and stays when rules change.
    """

    name: str
    rules: tuple[str, ...]
    hook: str = ""
    verdicts: Verdicts | None = None
    remembers: Memory | None = None
    by_mac: bool = False
    by_link: bool = False
    links: tuple[str, ...] | None = None

    @property
    def kind(self) -> str:
        """What nft calls the *elements* that go by its name; "" if it has nothing of the kind."""
        return "map" if self.verdicts is not None else "set" if self.links is not None else ""

    @property
    def elements(self) -> Verdicts:
        return self.verdicts or tuple((link, "") for link in self.links or ())


def whole(table: str, chains: Iterable[Chain]) -> str:
    """Return the commands that make *table* of *chains*, in place of what it was."""
    lines = [f"add table {table}", f"delete table {table}", f"table {table} {{"]
    for chain in chains:
        if chain.kind:
            lines += [f"{chain.kind} {chain.name} {{", _type(table, chain)]
            if chain.elements:
                lines.append(f"elements = {_elements(chain.elements)}")
            lines.append("}")
        if chain.remembers:
            lines.append(f"{chain.remembers.kind} {chain.name} {chain.remembers.declaration}")
        lines.append(f"chain {chain.name} {{")
        if chain.hook:
            lines.append(_declaration(chain))
        lines += [*chain.rules, "}"]
    return "\n".join([*lines, "}", ""])


def difference(
    table: str, old: Sequence[Chain], new: Sequence[Chain], *, refill: bool = False
) -> str | None:
    """Return the commands that turn *table* from *old* into *new*.

    None when a base chain changes its hook: that takes the table as a whole. Chains are emptied
    before any is deleted, and made before any is filled, because rules and maps name chains.

    With *refill*, a map that loses an element is written whole. For `add element` and `delete
    element` nft reads the sets of ranges in all tables: 55 MB for a block list of 50,000.
    """
    # Most are the same object, and there may be hundreds in each of hundreds of tables.
    kept = set(map(id, old)) & set(map(id, new))
    old, new = ([chain for chain in chains if id(chain) not in kept] for chains in (old, new))
    before = {chain.name: chain for chain in old}
    after = {chain.name: chain for chain in new}
    added = [chain for chain in new if chain.name not in before]
    removed = [chain for chain in old if chain.name not in after]
    changed = [
        (was, chain)
        for chain in new
        if (was := before.get(chain.name)) is not None and was != chain
    ]
    if any(
        (was.hook, was.remembers, was.kind) != (chain.hook, chain.remembers, chain.kind)
        or (was.by_mac, was.by_link) != (chain.by_mac, chain.by_link)
        for was, chain in changed
    ):
        return None
    refilled = [chain for was, chain in changed if was.rules != chain.rules]
    lines = [
        f"add chain {table} {chain.name}" + (f" {{ {_declaration(chain)} }}" if chain.hook else "")
        for chain in added
    ]
    lines += [
        f"add {chain.kind} {table} {chain.name} {{ {_type(table, chain)}; }}"
        for chain in added
        if chain.kind
    ]
    lines += [
        f"add {chain.remembers.kind} {table} {chain.name} {chain.remembers.declaration}"
        for chain in added
        if chain.remembers
    ]
    lines += [f"flush chain {table} {chain.name}" for chain in [*refilled, *removed]]
    lines += [
        f"add rule {table} {chain.name} {rule}"
        for chain in [*refilled, *added]
        for rule in chain.rules
    ]
    for was, chain in [*changed, *((Chain(chain.name, ()), chain) for chain in added)]:
        lines += (_refill if refill else _edit)(table, was, chain)
    lines += [f"delete {c.kind} {table} {c.name}" for c in removed if c.kind]
    lines += [f"delete {c.remembers.kind} {table} {c.name}" for c in removed if c.remembers]
    lines += [f"delete chain {table} {chain.name}" for chain in removed]
    return "\n".join([*lines, ""])


def _edit(table: str, was: Chain, chain: Chain) -> Iterator[str]:
    for what, elements in _exchange(was.elements, chain.elements):
        yield f"{what} element {table} {chain.name} {elements}"


def _refill(table: str, was: Chain, chain: Chain) -> Iterator[str]:
    before, after = set(was.elements), set(chain.elements)
    if before - after:
        before.clear()
        yield f"flush {chain.kind} {table} {chain.name}"
    if fresh := sorted(after - before):
        declaration = f"{_type(table, chain)}; elements = {_elements(fresh)};"
        yield f"add {chain.kind} {table} {chain.name} {{ {declaration} }}"


@lru_cache(maxsize=4)  # the sandboxes of a network have the same map
def _exchange(old: Verdicts, new: Verdicts) -> list[tuple[str, str]]:
    """Return what to do with which elements on the way from *old* to *new*."""
    before, after = set(old), set(new)
    changes = []
    if stale := sorted(address for address, _ in before - after):
        changes.append(("delete", f"{{ {', '.join(stale)} }}"))
    if fresh := sorted(after - before):
        changes.append(("add", _elements(fresh)))
    return changes


def _elements(verdicts: Iterable[tuple[str, str]]) -> str:
    texts = (f"{key} : {verdict}" if verdict else key for key, verdict in verdicts)
    return f"{{ {', '.join(texts)} }}"


def _type(table: str, chain: Chain) -> str:
    if chain.kind == "set":
        return "type ifname"
    if chain.by_link:
        return "type ifname : verdict"
    mac = "ether_addr . " if chain.by_mac else ""
    family = table.rpartition(" ")[0] or "ip"  # as nft takes a table without one
    return f"type {mac}{_ADDRESSES[family]} : verdict"


def _declaration(chain: Chain) -> str:
    return f"{chain.hook}; policy accept;"
