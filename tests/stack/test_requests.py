"""What a pod of several containers reserves."""

from __future__ import annotations

import pytest

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import Resources
from tests.stack.test_manifests import one, workload

FIRST = "{name: first, image: x, resources: {requests: {cpu: 1, memory: 8Gi}}}"
SIDE = "{name: side, image: x, restartPolicy: Always, resources: {requests: {cpu: 1, memory: 1Gi}}}"


@pytest.mark.parametrize(
    ("inits", "cpus", "gibibytes"),
    [(FIRST, 2, 8), (f"{FIRST}, {SIDE}", 3, 8), (f"{SIDE}, {FIRST}", 3, 9)],
    ids=["alone", "before a side car", "after a side car"],
)
def test_only_what_runs_together_is_added(inits: str, cpus: int, gibibytes: int) -> None:
    own = "resources: {requests: {cpu: 2, memory: 2Gi}}"
    task = read_service_spec(one(workload("Pod", own, f"initContainers: [{inits}]"))).task
    assert task.reserved == Resources(nano_cpus=cpus * 10**9, memory_bytes=gibibytes << 30)
