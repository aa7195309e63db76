"""Whether a swarm would survive the loss of a manager, from its nodes as the API lists them. Pure.

The command line uses it too, so it imports nothing.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

#: The smallest number of managers of which one may fail.
MANAGERS_MIN = 3
#: No more managers than this vote.
VOTERS_MAX = 7


def too_few_managers(managers: int, *, has_workers: bool, has_witness: bool = False) -> list[str]:
    """Return the problem and then the advice, if there are too few managers."""
    if not 0 < managers < MANAGERS_MIN:
        return []
    ways = ["`swarmlet node promote NODE` on a manager,"] if has_workers else []
    ways.append("the join command from `swarmlet token manager`")
    witness = "With `join --witness`, a small host only votes and runs no tasks."
    return [
        f"this swarm cannot survive the loss of a manager: it has {managers} "
        f"and needs {MANAGERS_MIN}.",
        f"Add {'one' if managers == 2 else 'two'} with {' or '.join(ways)}.",
        *([] if has_witness else [witness]),
    ]


def quorum_risk(nodes: Sequence[Mapping[str, Any]], *, roles_changed: bool = False) -> list[str]:
    """Return the problem and then the advice, if a swarm of several has no manager to spare.

    Just after *roles_changed*, a new manager may be unreachable only because it is starting.
    """
    if len(nodes) < 2:
        return []
    managers = _managers(nodes)
    if len(managers) < MANAGERS_MIN:
        return too_few_managers(
            len(managers),
            has_workers=len(nodes) > len(managers),
            has_witness=any(node.get("Witness") for node in managers),
        )
    # With fewer than a majority there is no leader, and the daemon says so.
    if spare_managers(nodes, roles_changed=roles_changed) != 0:
        return []
    lost = [node["Description"]["Hostname"] for node in managers if _is_lost(node, roles_changed)]
    return [
        "this swarm cannot survive the loss of another manager.",
        f"Bring {', '.join(lost)} back, or add a manager with `swarmlet node promote NODE` or "
        "the join command from `swarmlet token manager`.",
    ]


def spare_managers(nodes: Sequence[Mapping[str, Any]], *, roles_changed: bool = False) -> int:
    """Return how many more managers may be lost; below 0 if the majority is lost already."""
    managers = _managers(nodes)
    # An odd number of managers votes.
    majority = (min(len(managers), VOTERS_MAX) + 1) // 2
    left = sum(not _is_lost(node, roles_changed) for node in managers)
    return min(left - majority, majority - 1)


def _managers(nodes: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    return [node for node in nodes if node["Spec"]["Role"] == "manager"]


def _is_lost(node: Mapping[str, Any], roles_changed: bool) -> bool:
    is_unreachable = (node.get("ManagerStatus") or {}).get("Reachability") == "unreachable"
    return node["Status"]["State"] == "down" or (is_unreachable and not roles_changed)
