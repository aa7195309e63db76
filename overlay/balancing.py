"""Which backend gets which connection, as nft expressions. Pure.

A connection takes the next number of a counter in the kernel (`numgen inc`), and the number
says the backend. A backend of weight two has two numbers. The kernel remembers the choice
for the life of the connection.

A packet that is in a chain while the chain gets new rules goes on with the old ones, but finds
their maps empty. So a rule with a map is followed by one that needs none.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from overlay.tables import FAMILY
from overlay.topology import IPAddress

#: A backend on this host gets twice the share of one elsewhere: preferred, because its packets
#: stay here, but every task of the service answers in turn, so that no load hides on one host.
LOCAL_WEIGHT = 2
REMOTE_WEIGHT = 1
#: Up to so many backends share one map. More come in groups, of at least GROUP_LEAST on average.
UNGROUPED_MAX = 48
GROUP_LEAST = 16
#: The reset that answers a SYN (RFC 9293, 3.10.7.1).
REFUSAL = "tcp flags & rst != 0 tcp sequence 0"


@dataclass(frozen=True, slots=True)
class Backend:
    """Where a connection may go. *port* is None where the port stays as it is."""

    address: IPAddress
    port: int | None = None
    weight: int = REMOTE_WEIGHT

    @property
    def target(self) -> str:
        return str(self.address) if self.port is None else f"{self.address} . {self.port}"


def spread(backends: Sequence[Backend]) -> list[Backend]:
    """Return the turns of one round: each backend as often as its weight, evenly spaced.

    A backend of weight two stands at a quarter and at three quarters of the round, one of
    weight one in the middle. Ties keep the order given, so the result depends on nothing else.
    """
    turns = [
        ((2 * turn + 1) / (2 * backend.weight), index)
        for index, backend in enumerate(backends)
        for turn in range(backend.weight)
    ]
    return [backends[index] for _, index in sorted(turns)]


def groups(backends: Sequence[Backend]) -> list[list[Backend]]:
    """Return *backends* in groups of neighbouring addresses; a few are one group.

    A map is written whole, in every sandbox of the network. With a map for each group, a task that
    comes or goes costs its own group and not all hundreds.
    """
    if len(backends) <= UNGROUPED_MAX:
        return [list(backends)]
    return list(blocks(backends, GROUP_LEAST)[1].values())


def blocks(backends: Sequence[Backend], least: int) -> tuple[int, dict[int, list[Backend]]]:
    """Divide *backends* into the smallest blocks of addresses that hold *least* on average.

    Return how many bits of an address count within a block, and the blocks by the other bits.
    """
    found: dict[int, list[Backend]] = {}
    for bits in range(least.bit_length(), backends[0].address.max_prefixlen + 1):
        found = {}
        for backend in backends:
            found.setdefault(int(backend.address) >> bits, []).append(backend)
        if len(found) * least <= len(backends):
            break
    return bits, found


def dispatch(chains: Mapping[str, Sequence[Backend]]) -> tuple[str, ...]:
    """Return the rules that send to each of the *chains* the turns of its backends."""
    elements, first = [], 0
    for name, backends in chains.items():
        after = first + sum(backend.weight for backend in backends)
        turns = f"{first}-{after - 1}" if after - first > 1 else str(first)
        elements.append(f"{turns} : goto {name}")
        first = after
    return f"numgen inc mod {first} vmap {{ {', '.join(elements)} }}", f"goto {next(iter(chains))}"


def translations(backends: Sequence[Backend]) -> tuple[str, ...]:
    """Return translation(), and where that has a map, the statement for a packet that misses it."""
    return tuple(dict.fromkeys((translation(backends), translation(backends[:1]))))


def translation(backends: Sequence[Backend]) -> str:
    """Return the nft statement that sends a connection to the next of *backends*.

    *backends* is not empty, and either all have a port or none has.
    """
    assert backends, "no backend: refuse instead"
    assert len({backend.port is None for backend in backends}) == 1
    family = FAMILY[backends[0].address.version]
    # Every sandbox of the network gets this map: it is no longer than it must be.
    turns = spread(backends) if len({backend.weight for backend in backends}) > 1 else backends
    if len(set(turns)) == 1:
        # No map: one target needs no counter, and 'addr : port' has its own spelling.
        (only,) = set(turns)
        host = str(only.address) if family == "ip" else f"[{only.address}]"
        target = host if only.port is None else f"{host}:{only.port}"
        return f"dnat {family} to {target}"
    elements = ", ".join(f"{turn} : {backend.target}" for turn, backend in enumerate(turns))
    return f"dnat {family} to numgen inc mod {len(turns)} map {{ {elements} }}"
