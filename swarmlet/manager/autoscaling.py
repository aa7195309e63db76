"""How many tasks a service needs by what they use, as Kubernetes' HorizontalPodAutoscaler has it.

Pure.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence

from swarmlet.model import Autoscale
from swarmlet.util.records import dataclass

#: So near to its target a service is left as it is.
TOLERANCE = 0.1
#: Seconds for which fewer tasks have to be enough until some are taken away.
CALM_SECONDS = 300.0


@dataclass(frozen=True, slots=True)
class Usage:
    """What one task uses."""

    nano_cpus: float
    memory_bytes: int


def needed(scale: Autoscale, replicas: int, tasks: Sequence[Usage], unknown: int = 0) -> int:
    """Return how many tasks would be at the target. *tasks* are those that run and gave figures.

    *unknown* others run too, and may be as busy as they should: they are no reason for fewer.
    """
    shares = []
    if tasks and scale.nano_cpus:
        shares.append(sum(task.nano_cpus for task in tasks) / len(tasks) / scale.nano_cpus)
    if tasks and scale.memory_bytes:
        shares.append(sum(task.memory_bytes for task in tasks) / len(tasks) / scale.memory_bytes)
    share = max(shares, default=1.0)
    wanted = replicas
    if share > 1 + TOLERANCE:
        wanted = max(replicas, math.ceil(len(tasks) * share))
    elif share < 1 - TOLERANCE:
        wanted = min(replicas, math.ceil(len(tasks) * share) + unknown)
    return scale.nearest(wanted)


class Calm:
    """Takes tasks away only after fewer were enough for a while; more come at once."""

    def __init__(self) -> None:
        self._asked: deque[tuple[float, int]] = deque()
        self._since: float | None = None

    def settle(self, now: float, replicas: int, wanted: int) -> int:
        """Return how many there shall be."""
        self._since = now if self._since is None else self._since
        self._asked.append((now, wanted))
        while self._asked[0][0] < now - CALM_SECONDS:
            self._asked.popleft()
        if wanted >= replicas:
            return wanted
        most = max(count for _, count in self._asked)
        return min(most, replicas) if now - self._since >= CALM_SECONDS else replicas
