"""Other limits for a container that runs: all of them, or none. Sync: call it in a thread."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress

from swarmlet.runtime import controls, hostside, latejoins
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.plan import controllers
from swarmlet.runtime.spec import Resources
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.steps import SetLimit


def change_limits(driver: Driver, state: ContainerState, new: Resources) -> None:
    """Set the limits *new*. Raises RuntimeFailure."""
    old = state.spec.resources
    groups = driver.groups(state.id, new)
    joined = set(filter(os.path.isdir, driver.joins(state.id, old, more=controllers(state.spec))))
    joins = [path for path in driver.joins(state.id, new) if path not in joined]
    writes = _writes(driver, state.id, old, new)
    back: list[SetLimit] = []
    try:
        hostside.execute(groups)
        latejoins.join(driver.host, state.pid, driver.unified(state.id), joins)
        back = [*_present(writes), *_writes(driver, state.id, new, old)]
        controls.apply_limits(writes)
    except hostside.StepFailure as failed:
        raise failed.explained(state.id) from failed.failure
    except OSError as failure:
        for write in back * 2:  # one may be refused until a later one is done: memory and swap
            with suppress(OSError):
                controls.set_limit(write)
        path = str(failure.filename or "")
        step = next((write for write in writes if write.path == path), SetLimit(path, ""))
        raise hostside.StepFailure(step, failure).explained(state.id) from failure


def _writes(driver: Driver, container_id: str, old: Resources, new: Resources) -> list[SetLimit]:
    return [*driver.resets(container_id, old, new), *driver.limits(container_id, new)]


def _present(writes: Sequence[SetLimit]) -> list[SetLimit]:
    """Return what their files hold, where that is one value: not all limits have a reset."""
    found = ((write.path, controls.read_if_there(write.path).split()) for write in writes)
    return [SetLimit(path, words[0]) for path, words in found if len(words) == 1]
