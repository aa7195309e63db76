"""The names and states of tasks, as the API shows them. Pure."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

#: Ids in the filter of one question: half of what a daemon takes.
FILTER_IDS_MAX = 500


def place_of(task: Mapping[str, Any]) -> str:
    """What stands behind the service's name in a task's: its slot, or its node."""
    if name := task.get("Name"):  # of a job, whose slots the API counts from 0
        return str(name.split(".")[-2])
    return str(task.get("Slot") or task.get("NodeID", ""))


def host_names(nodes: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """By the nodes' ids. Those that share a name, as Raspberry Pis do at first, go by their id."""
    names = {node["ID"]: node["Description"]["Hostname"] for node in nodes}
    counts: dict[str, int] = {}
    for node in nodes:
        if node["Status"]["State"] != "down":  # one that has joined again leaves such a row
            counts[names[node["ID"]]] = counts.get(names[node["ID"]], 0) + 1
    return {id_: name if counts.get(name, 0) < 2 else id_ for id_, name in names.items()}


def how_far(task: Mapping[str, Any]) -> str:
    """`fetching the image: 45% of 120 MB` or `waiting for …`, while its node does that."""
    status = task["Status"]
    message = str(status.get("Message", ""))
    is_fetching = status["State"] == "preparing" and message.startswith("fetching")
    return message if is_fetching or message.startswith("waiting for ") else ""


def remark_on(task: Mapping[str, Any]) -> str:
    """What there is to say of a task beside its state: how far it is, or what is amiss."""
    _, _, amiss = str(task["Status"].get("Message", "")).partition("started; ")
    return how_far(task) or amiss
