"""How many tasks a function needs, from its calls. Pure.

The labels are OpenFaaS's:

    com.openfaas.scale.min              tasks that are always there (1); 0: none until a call comes
    com.openfaas.scale.max              the most (20)
    com.openfaas.scale.target           calls at the same time for each task (50)
    com.openfaas.scale.zero             `true`: none when there were no calls for a time
    com.openfaas.scale.zero-duration    that time (15m)

Several gateways may serve the same functions, and each counts its own calls. They tell each other
by one more label, which a gateway writes when it changes the number of tasks, or when what the
label says is getting old.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import FUNCTION_REPLICAS_MAX, FUNCTION_USED
from swarmlet.util.numerals import parse_duration
from swarmlet.util.records import dataclass

PREFIX = "com.openfaas.scale."
#: A Used in the order of its fields: `3 1790000000 1790000100`.
USED = FUNCTION_USED
REPLICAS_MAX = FUNCTION_REPLICAS_MAX
TARGET_MAX = 1_000_000
#: Seconds for which tasks beyond the need are kept: the next calls may follow soon.
KEEP_SECONDS = 300.0


@dataclass(frozen=True, slots=True)
class Used:
    """What some gateway needed. Times are seconds since 1970."""

    tasks: int = 0  # the most of late
    at: float = 0.0  # when so many were needed last
    called: float = 0.0  # when the function was called last

    @classmethod
    def read(cls, labels: Mapping[str, str]) -> Used:
        words = labels.get(USED, "").split(" ")
        if len(words) != 3 or not all(word.isdecimal() and len(word) < 12 for word in words):
            return cls()
        tasks, at, called = map(int, words)
        return cls(tasks, at, called)

    def write(self) -> str:
        return f"{self.tasks} {self.at:.0f} {self.called:.0f}"

    def and_told(self, told: Used, keep_seconds: float = KEEP_SECONDS) -> Used:
        """Return what is known with *told* by another gateway.

        The later word counts. So does its greater need for a while, whatever few calls came here.
        """
        lasts = keep_seconds if told.tasks > self.tasks else 0
        valid = told if told.at + lasts >= self.at else self
        return Used(valid.tasks, valid.at, max(self.called, told.called))


@dataclass(frozen=True, slots=True)
class Scaling:
    """The labels of a function."""

    least: int = 1
    most: int = 20
    target: int = 50
    to_zero: bool = False
    idle_seconds: float = 900.0

    @classmethod
    def read(cls, labels: Mapping[str, str]) -> Scaling:
        """Raises SpecError, which names the label."""
        least = _number(labels, "min", 1, 0, REPLICAS_MAX)
        most = _number(labels, "max", max(20, least), 1, REPLICAS_MAX)
        if least > most:
            raise SpecError(f"labels.{PREFIX}min", f"{least} is more than the maximum, {most}")
        zero = labels.get(f"{PREFIX}zero", "false").lower()
        if zero not in ("true", "false"):
            raise SpecError(f"labels.{PREFIX}zero", f"{zero[:40]!r} is not true or false")
        try:
            idle = parse_duration(labels.get(f"{PREFIX}zero-duration", "15m")) / NANOSECONDS
        except ValueError as exc:
            raise SpecError(f"labels.{PREFIX}zero-duration", str(exc)) from None
        target = _number(labels, "target", 50, 1, TARGET_MAX)
        return cls(least, most, target, zero == "true" or least == 0, idle)

    def needed(self, calls: int) -> int:
        """How many tasks *calls* at the same time need."""
        return min(self.most, math.ceil(calls / self.target))

    def used_by(self, calls: int, now: float, used: Used) -> Used:
        """Return *used* with *calls* at the same time. Many count for a while after they ended."""
        tasks = self.needed(calls)
        if tasks >= used.tasks or now - used.at >= self.keep_seconds:
            return Used(tasks, now, now)
        return Used(used.tasks, used.at, now)

    def wanted(self, now: float, replicas: int, calls: int, used: Used) -> int:
        """Return how many tasks there should be, where *replicas* are.

        *used* is the latest that is known of any gateway's need.
        """
        needed = self.needed(calls)
        if not (needed or replicas):
            return 0  # also if it was scaled to zero by hand: the next call has one made
        if now - used.at < self.keep_seconds:
            needed = max(needed, used.tasks)
        if not needed and self.to_zero and now - used.called >= self.idle_seconds:
            return 0
        least = max(1, self.least) if self.to_zero else self.least
        wanted = max(needed, least)
        return min(self.most, wanted) if needed > replicas else wanted

    @property
    def keep_seconds(self) -> float:
        """How long what some gateway needed counts, and for all."""
        return min(KEEP_SECONDS, self.idle_seconds) if self.to_zero else KEEP_SECONDS

    def is_news(self, used: Used, told: Used) -> bool:
        """Whether others have to be told of *used*, who know what was *told* last."""
        latest = max(used.at - told.at, used.called - told.called)
        return latest >= self.keep_seconds / 2


def _number(labels: Mapping[str, str], name: str, default: int, least: int, most: int) -> int:
    text = labels.get(PREFIX + name, "")
    if not text:
        return default
    if not (text.isascii() and text.isdecimal() and len(text) < 10 and least <= int(text) <= most):
        raise SpecError(
            f"labels.{PREFIX}{name}", f"{text[:40]!r} is not a number from {least} to {most}"
        )
    return int(text)
