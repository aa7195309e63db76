"""Constraints and preferences, where Docker takes more than has an effect here. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

SPREAD = re.compile(r"(node|engine)\.labels\.[\w./-]+\Z|node\.(id|hostname)\Z")
#: What Docker reads in any case: the key of a constraint, but for the name of a label.
KEY = re.compile(r"(?:^|\|\|)\s*(node|engine)\.(labels\.|[a-z.]+)", re.IGNORECASE)


def plain_constraint(text: str) -> str:
    """`node.labels.Zone==a` for `Node.Labels.Zone==a`."""
    return KEY.sub(lambda found: found[0].lower(), text)


def tight_constraint(text: str) -> str:
    """One spelling for all that mean the same: `node.role==worker` for `Node.Role == Worker`."""
    conditions = (re.split("(==|!=)", one, maxsplit=1) for one in text.split("||"))
    return "||".join(
        plain_constraint(key.strip()) + "".join(part.strip().lower() for part in rest)
        for key, *rest in conditions
    )


def spread_faults(descriptors: Iterable[str]) -> list[str]:
    """Say of each preference that has no effect why. Docker takes those in silence."""
    return [
        f"{text[:80]!r} cannot be spread over; write for example spread=node.labels.zone"
        for text in descriptors
        if not SPREAD.match(text)
    ]
