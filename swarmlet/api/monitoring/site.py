"""What is known of a site at one moment, and the conditions that are found in it. Pure."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from swarmlet.api.backend import AlertFailure, FloatingIpState, LocalStatus, Member
from swarmlet.api.raftstate import RaftPeer
from swarmlet.docker.units import human_age
from swarmlet.manager.stacks import Activity
from swarmlet.manager.view import View
from swarmlet.util.records import dataclass


class Severity(enum.IntEnum):
    """The numbers are the exit codes of `swarmlet status`, and of Nagios' plugins."""

    NOTE = 0  # a choice of the user, or something that passes by itself
    WARNING = 1  # the site works, but somebody should act
    CRITICAL = 2  # something does not work


@dataclass(frozen=True, slots=True)
class Condition:
    kind: str  # such as "node-down"
    subject: str  # the name of the node, service or volume; "" for the swarm as a whole
    severity: Severity
    summary: str
    cause: str
    command: str  # which helps, or tells more

    @property
    def id(self) -> str:
        return f"{self.kind}/{self.subject}" if self.subject else self.kind


@dataclass(frozen=True, slots=True)
class ProxyState:
    """What a node says of its ingress, function gateway or dashboard."""

    version: int = 0  # of the settings
    state: str = ""
    error: str = ""
    listens: bool = False  # an ingress, which may also be one of `ingress serve`
    #: By service, the requests and the errors within each of requestcounts.WINDOWS.
    errors: Mapping[str, Sequence[tuple[int, int]]] = frozendict()


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    here: LocalStatus
    #: The leader's view, or without a leader a manager's own copy. None if this node has neither.
    view: View | None = None
    no_leader: str = ""  # why no leader has answered
    is_masked: bool = False  # for a worker, which is not shown what tasks wrote, or the backups
    peers: Mapping[int, RaftPeer] = frozendict()
    members: Sequence[Member] = ()
    floating_ips: Sequence[FloatingIpState] = ()
    #: For the ingress and the function gateway, their states on the nodes (cluster/proxies.py).
    proxies: Mapping[str, Sequence[Mapping[str, str]]] = frozendict()
    #: The answers about the ingress. None if the nodes were not asked.
    ingress: Sequence[ProxyState] | None = None
    stack_activity: Activity | None = None  # only the leader has it
    alert_failures: Mapping[str, AlertFailure] = frozendict()
    #: In a fleet, the state of its process on the leader (api/fleet/processclient.py).
    fleet: Mapping[str, Any] | None = None


def worst(conditions: Iterable[Condition]) -> Severity:
    return max((condition.severity for condition in conditions), default=Severity.NOTE)


def verdict(conditions: Iterable[Condition]) -> str:
    severity = worst(conditions)
    return "well" if severity is Severity.NOTE else severity.name.lower()


def duration(seconds: float) -> str:
    return human_age(seconds).lower()
