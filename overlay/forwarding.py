"""The rules that keep a host which forwards only for us from routing. Pure.

They name what may pass, so they also hold for interfaces that appear later.
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.tables import Chain

#: The base chain. `doctor` looks for it.
ACROSS = "across"


def guard(
    version: int, ours: str, routed: Iterable[str], first: Iterable[str] = ()
) -> tuple[Chain, ...]:
    """Drop what is forwarded between interfaces whose names do not match *ours*.

    What comes by a *routed* interface passes, as it did before. So does what the host translates,
    as for a hotspot or a Docker; that is known only after the hook for forwarding. The rules
    *first* come before that.
    """
    foreign = [
        *(f'{side}ifname != "{ours}"' for side in "io"),
        *(f'iifname != "{link}"' for link in routed),
    ]
    # The host's own packets may have an input interface here, too: that of a tunnel which has
    # wrapped them, or for neighbour discovery the one that they leave by.
    own = ["fib saddr type local accept"]
    if version == 6:
        own.append("ip6 saddr { ::, fe80::/10 } accept")
    return (
        Chain("not_a_router", (*first, *own, "ct status snat,dnat accept", "drop")),
        Chain(
            ACROSS,
            # Frames that a bridge passes on (br_netfilter) have no input interface here.
            (f"iif != 0 {' '.join(foreign)} goto not_a_router",),
            "type filter hook postrouting priority srcnat + 1",
        ),
    )
