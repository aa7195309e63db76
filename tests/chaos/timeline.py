"""All that was done and seen in a run. Times are seconds since its start. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Request:
    """The client's attempt to write one row."""

    began: float
    ended: float
    row: int
    error: str = ""  # "" if the row was acknowledged


@dataclass(frozen=True, slots=True)
class Status:
    """One answer of one of the site's managers."""

    at: float
    node: str
    has_leader: bool
    problems: frozenset[str] = frozenset()  # IDs of the conditions that are not notes
    is_well: bool = True


@dataclass(frozen=True, slots=True)
class Event:
    """An event of an alert, as its receiver has got it."""

    at: float
    receiver: str  # "site" or "hub"
    id: str
    condition: str
    state: str  # "warning", "critical" or "resolved"
    sender: str = ""


@dataclass(slots=True)
class Period:
    """A fault, a command, or a recovery from them."""

    name: str
    began: float
    ended: float = math.inf
    #: Kinds or IDs of the conditions that would explain an outage from it.
    causes: frozenset[str] = frozenset()
    cuts_one_host: bool = False
    cuts_uplink: bool = False
    asks_for_outage: bool = False

    def overlaps(self, began: float, ended: float) -> bool:
        return self.began <= ended and began <= self.ended


@dataclass(frozen=True, slots=True)
class Reading:
    """The rows that the database has had, at the earliest at the time *at*."""

    at: float
    rows: frozenset[int]


@dataclass(frozen=True, slots=True)
class Restore:
    """A command was told to give up what was written since a backup began."""

    at: float
    backup_began: float


@dataclass(frozen=True, slots=True)
class Effect:
    """What was found after a command had exited with 0."""

    at: float
    command: str
    wanted: object
    found: object


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """A backup that was called complete, restored on another host."""

    backup: str
    began: float  # of the backup
    rows: frozenset[int]
    error: str = ""


@dataclass(slots=True)
class Timeline:
    now: float = 0.0
    requests: list[Request] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    faults: list[Period] = field(default_factory=list)
    commands: list[Period] = field(default_factory=list)
    #: Each from the end of all faults until the site was well, or was given up.
    recoveries: list[Period] = field(default_factory=list)
    #: Commands that were typed because `status` named them.
    repairs: list[Period] = field(default_factory=list)
    readings: list[Reading] = field(default_factory=list)
    restores: list[Restore] = field(default_factory=list)
    effects: list[Effect] = field(default_factory=list)
    rehearsals: list[Rehearsal] = field(default_factory=list)
