"""Warns when a swarm of several nodes would not survive the loss of a manager."""

from __future__ import annotations

from swarmlet.api.convert.quorum import quorum_risk, too_few_managers
from swarmlet.cli.app import complain

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any


def warn_of_few_managers(managers: int, *, has_workers: bool, has_witness: bool = False) -> None:
    _warn(too_few_managers(managers, has_workers=has_workers, has_witness=has_witness))


def warn_of_quorum(nodes: Sequence[Mapping[str, Any]], *, roles_changed: bool = False) -> None:
    _warn(quorum_risk(nodes, roles_changed=roles_changed))


def _warn(lines: list[str]) -> None:
    if lines:
        complain("swarmlet: warning: " + "\n".join(lines))
