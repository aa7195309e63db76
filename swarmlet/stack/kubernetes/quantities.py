"""Parses Kubernetes' quantities, such as `500m`, `128Mi` and `1e-1`. Pure."""

from __future__ import annotations

import math
import re
from decimal import Decimal

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.stack.document import Spot

QUANTITY = re.compile(
    r"([-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?)([numk]|[KMGTPE]i?)?"
)
UNITS = {letter: Decimal(1000) ** power for power, letter in enumerate("num", -3)}
UNITS |= {"": Decimal(1), "k": Decimal(1000)}
UNITS |= {letter: Decimal(1000) ** power for power, letter in enumerate("KMGTPE", 1)}
UNITS |= {f"{letter}i": Decimal(1024) ** power for power, letter in enumerate("KMGTPE", 1)}
QUANTITY_MAX = 2**63 - 1


def quantity(text: str) -> Decimal:
    """Raises ValueError, also for a negative quantity, which no supported field allows."""
    found = QUANTITY.fullmatch(text.strip()) if len(text) < 100 else None
    if found is None:
        raise ValueError(f"{text[:60]!r} is not a quantity; write for example 500m, 2 or 128Mi")
    amount = Decimal(found[1]) * UNITS[found[2] or ""]
    if not 0 <= amount <= QUANTITY_MAX:
        raise ValueError(f"{text!r} is {'negative' if amount < 0 else 'too large'}")
    return amount


def read_bytes(spot: Spot) -> int:
    """Return the size at *spot*, rounded up; 0 if there is none."""
    return math.ceil(spot.read(quantity, Decimal(0)))


def read_nano_cpus(spot: Spot) -> int:
    """Return the CPUs at *spot*, rounded up to thousandths as in Kubernetes; 0 for none."""
    return math.ceil(spot.read(quantity, Decimal(0)) * 1000) * (NANOSECONDS // 1000)
