"""Warns when a swarm of several nodes would not survive the loss of a manager."""

from __future__ import annotations

from swarmlet.cli.app import complain

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

#: The smallest number of managers of which one may fail.
MANAGERS_MIN = 3
#: No more managers than this vote.
VOTERS_MAX = 7


def warn_of_few_managers(managers: int, *, has_workers: bool, has_witness: bool = False) -> None:
    """Say how to add managers if there are too few."""
    if not 0 < managers < MANAGERS_MIN:
        return
    ways = ["`swarmlet node promote NODE` on a manager,"] if has_workers else []
    ways.append("the join command from `swarmlet token manager`")
    witness = (
        "" if has_witness else "\nWith `join --witness`, a small host only votes and runs no tasks."
    )
    complain(
        f"swarmlet: warning: this swarm cannot survive the loss of a manager: it has {managers} "
        f"and needs {MANAGERS_MIN}.\nAdd {'one' if managers == 2 else 'two'} with "
        f"{' or '.join(ways)}.{witness}"
    )


def warn_of_quorum(nodes: Sequence[Mapping[str, Any]], *, roles_changed: bool = False) -> None:
    """Warn if *nodes*, which are all of the swarm, have no manager to spare.

    Just after *roles_changed*, a new manager may be unreachable only because it is starting.
    """
    if len(nodes) < 2:
        return
    managers = [node for node in nodes if node["Spec"]["Role"] == "manager"]
    if len(managers) < MANAGERS_MIN:
        warn_of_few_managers(
            len(managers),
            has_workers=len(nodes) > len(managers),
            has_witness=any(node.get("Witness") for node in managers),
        )
        return
    lost = [
        node["Description"]["Hostname"]
        for node in managers
        if node["Status"]["State"] == "down" or (_is_unreachable(node) and not roles_changed)
    ]
    # An odd number of managers votes. With fewer than a majority, the daemon has warned already.
    majority = (min(len(managers), VOTERS_MAX) + 1) // 2
    if len(managers) - len(lost) == majority:
        complain(
            "swarmlet: warning: this swarm cannot survive the loss of another manager.\n"
            f"Bring {', '.join(lost)} back, or add a manager with `swarmlet node promote NODE` or "
            "the join command from `swarmlet token manager`."
        )


def _is_unreachable(node: Mapping[str, Any]) -> bool:
    return (node.get("ManagerStatus") or {}).get("Reachability") == "unreachable"
