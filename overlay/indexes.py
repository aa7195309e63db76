"""The indexes of new interfaces: random, so that they are known before the kernel answers, and an
end of a pair is not taken for that of an earlier one. One that is not free makes its link fail.
"""

from __future__ import annotations

import re
import secrets
import socket

from overlay.topology import WAY_OUT

#: Those that the kernel itself does not get to: it counts up from 1.
INDEX_MIN, INDEX_MAX = 1 << 24, 1 << 30
#: Places in a sandbox's list: of eth0, which follows lo; of names that users chose; of the way out.
FIRST, NAMED, LAST = 2, 62, 63
_NUMBERED = re.compile(r"eth([0-9]+)")


def new_index() -> int:
    return secrets.randbelow(INDEX_MAX - INDEX_MIN) + INDEX_MIN


def is_of_others(name: str) -> bool:
    """Whether the host has an interface of that *name*, with an index that we do not give."""
    try:
        return socket.if_nametoindex(name) < INDEX_MIN
    except OSError:
        return False


def index_in_order(name: str) -> int:
    """Return one with which a sandbox lists eth0, eth1 and so on, and its way out last.

    Many programs advertise the first address that they find, and no other container reaches that
    of the way out. Newer kernels list by the index, older ones by its lowest byte.
    """
    place = LAST if name == WAY_OUT else NAMED
    if numbered := _NUMBERED.fullmatch(name):
        place = min(FIRST + int(numbered[1]), NAMED)
    return place * INDEX_MIN | secrets.randbits(16) << 8 | place
