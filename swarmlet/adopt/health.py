"""Waits until what was adopted is as well in swarmlet as it was in Docker."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from swarmlet.adopt.inventory import AdoptError, Document
from swarmlet.adopt.plan import Plan
from swarmlet.adopt.projects import name_of
from swarmlet.client.sync import Client
from swarmlet.client.waiting import looks

#: Seconds for which everything has to run without a restart.
STEADY_SECONDS = 5.0


def wait_until(what_is_missing: Callable[[], str], seconds: float) -> None:
    """Poll until *what_is_missing* returns "". Raises AdoptError with its last answer."""
    for _ in looks(None, seconds=seconds):  # Docker has no watch
        if not (missing := what_is_missing()):
            return
    raise AdoptError(f"{missing}, after {seconds:g} seconds")


def wait_until_healthy(client: Client, plan: Plan, seconds: float) -> None:
    """Restarts are allowed at first, since a program may fail until its database is up."""
    starts: list[str] = []
    steady_since = time.monotonic()

    def what_is_missing() -> str:
        nonlocal starts, steady_since
        found = list(_states(client, plan))
        fault = next((fault for _, fault in found if fault), "")
        if fault or starts != [start for start, _ in found]:
            starts, steady_since = [start for start, _ in found], time.monotonic()
        is_steady = time.monotonic() >= steady_since + STEADY_SECONDS
        return fault or ("" if is_steady else "a container restarts again and again")

    wait_until(what_is_missing, seconds + STEADY_SECONDS)


def _states(client: Client, plan: Plan) -> Iterator[tuple[str, str]]:
    """Yield for each container and service what changes when it restarts, and what is wrong."""
    for old in filter(was_well, plan.project.containers):
        state = client.get(f"/containers/{name_of(old)}/json")["State"]
        yield state["StartedAt"], container_fault(old, state)
    for name in plan.services:
        filters = {"service": [name], "desired-state": ["running", "ready"]}
        tasks = sorted(client.get("/tasks", filters=filters), key=lambda task: task["ID"])
        starts = [(task["ID"], task["Status"].get("Attempt")) for task in tasks]
        waiting = (task["Status"] for task in tasks if task["Status"]["State"] != "running")
        faults = (
            f"a task of service {name} is {one['State']}: {one.get('Err') or one['Message']}"
            for one in waiting
        )
        yield str(starts), next(faults, "")


def was_well(old: Document) -> bool:
    """Whether Docker's container was running, and not between two crashes."""
    return bool(old["State"]["Running"] and not old["State"]["Restarting"])


def container_fault(old: Document, state: Document) -> str:
    """How the new container in *state* is worse than Docker's. Raises AdoptError if for good."""
    name = name_of(old)
    if state["Status"] in ("exited", "dead"):
        raise AdoptError(f"container {name} has exited with code {state['ExitCode']}")
    if state["Status"] != "running":
        return f"container {name} is {state['Status']}"
    was, now = ((one.get("Health") or {}).get("Status") for one in (old["State"], state))
    return f"container {name} is not healthy but {now}" if was == "healthy" != now else ""
