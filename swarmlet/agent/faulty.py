"""Which records of an assignment cannot be had: the others shall have their network all the same.

Pure. One record that contradicts another, or that this release misunderstands, would keep every
sandbox of the host from its network.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from swarmlet.agent.assignment import Assignment
from swarmlet.cluster.session import EndpointView, ItemKey, Kind, TaskAssignment

#: What is left out first where two records contradict each other: the last of these kinds.
ORDER = (Kind.CLUSTER, Kind.NODE, Kind.NETWORK, Kind.SERVICE, Kind.TASK, Kind.ENDPOINT)


def leave_out(
    assignment: Assignment, build: Callable[[Assignment], object]
) -> tuple[Assignment, dict[ItemKey, Exception]]:
    """Return *assignment* without the records for which *build* raises, and what it raises.

    Of many good records and a few bad ones, which takes few calls: it is tried with halves.
    """
    faults: dict[ItemKey, Exception] = {}
    records = assignment.records
    kept: dict[ItemKey, object] = {}

    def add(keys: Sequence[ItemKey]) -> None:
        tried = kept | {key: records[key] for key in keys}
        try:
            build(replace(assignment, records=tried))
        except Exception as exc:
            if len(keys) == 1:
                faults[keys[0]] = exc
                return
            middle = len(keys) // 2
            add(keys[:middle])
            add(keys[middle:])
        else:
            kept.update(tried)

    if keys := sorted((key for key in records if key.kind in ORDER), key=_place):
        add(keys)
    return replace(assignment, records=kept), faults


def concerned(assignment: Assignment, faults: Mapping[ItemKey, Exception]) -> dict[str, str]:
    """Return the tasks that *faults* keep from their network, each with the reason."""
    reasons: dict[str, str] = {}
    for key, exc in faults.items():
        reason = f"{key.kind.name.lower()} {key.id}: {str(exc) or type(exc).__name__}"
        if key.kind is Kind.TASK:
            reasons[key.id] = reason
        elif endpoint := assignment.find(key.kind, key.id, EndpointView):
            reasons[endpoint.task] = reason
        elif key.kind is Kind.NETWORK:
            for task in assignment.all(Kind.TASK, TaskAssignment):
                if any(endpoint.network == key.id for endpoint in task.endpoints):
                    reasons[task.id] = reason
    return reasons


def _place(key: ItemKey) -> tuple[int, str]:
    return ORDER.index(key.kind), key.id
