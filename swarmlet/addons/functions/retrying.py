"""When an asynchronous call is made again. Pure.

The annotations of a function are OpenFaaS's:

    com.openfaas.retry.attempts     tries in all (10)
    com.openfaas.retry.codes        the statuses that are tried again (408,429,500,502,503,504)
    com.openfaas.retry.min_wait     the first pause, which doubles each time (10s)
    com.openfaas.retry.max_wait     the longest (120s)
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.cli.parsing import NANOSECONDS, parse_duration
from swarmlet.fields.errors import SpecError
from swarmlet.util.records import dataclass

PREFIX = "com.openfaas.retry."


@dataclass(frozen=True, slots=True)
class Retrying:
    attempts: int = 10
    codes: frozenset[int] = frozenset({408, 429, 500, 502, 503, 504})
    least: float = 10.0
    most: float = 120.0

    @classmethod
    def read(cls, annotations: Mapping[str, str]) -> Retrying:
        """Raises SpecError, which names the annotation."""
        default = cls()
        words = {
            key.removeprefix(PREFIX): value.strip()
            for key, value in annotations.items()
            if key.startswith(PREFIX)
        }
        name = ""
        try:
            name = "attempts"
            attempts = int(words.get(name, default.attempts))
            name = "codes"
            codes = default.codes
            if name in words:
                codes = frozenset(int(code) for code in words[name].split(","))
            name = "min_wait"
            least = _seconds(words, name, default.least)
            name = "max_wait"
            most = _seconds(words, name, default.most)
        except ValueError as exc:
            raise SpecError(f"annotations.{PREFIX}{name}", str(exc)) from None
        return cls(attempts, codes, least, most)

    def pause_after(self, status: int, tries: int) -> float | None:
        """Return the seconds until the next try; None if *status* stands."""
        if status not in self.codes or tries >= self.attempts:
            return None
        return min(self.most, self.least * 2.0 ** min(tries - 1, 30))


def _seconds(words: Mapping[str, str], name: str, default: float) -> float:
    return parse_duration(words[name]) / NANOSECONDS if name in words else default
