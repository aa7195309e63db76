"""Other limits for a container that runs: all of them, or none. Sync: call it in a thread."""

from __future__ import annotations

import os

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
    writes = [*driver.resets(state.id, old, new), *driver.limits(state.id, new)]
    try:
        hostside.execute(groups)
        latejoins.join(driver.host, state.pid, driver.unified(state.id), joins)
        controls.apply_limits(writes)
    except hostside.StepFailure as failed:
        raise failed.explained(state.id) from failed.failure
    except OSError as failure:
        path = str(failure.filename or "")
        step = next((write for write in writes if write.path == path), SetLimit(path, ""))
        raise hostside.StepFailure(step, failure).explained(state.id) from failure
