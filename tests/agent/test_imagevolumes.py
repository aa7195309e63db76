"""An image's VOLUME never hides what a service mounts, and goes with its task."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.agent.taskvolumes import clear_volumes, free_places, plan
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.engine.files.rootfs import Folder
from swarmlet.engine.taskids import sidecar_id
from swarmlet.engine.volumes.anonymous import remove_unused
from swarmlet.engine.volumes.store import Volumes
from tests.agent.test_worker_faults import VICTIM, assigned

LINKS = {"/link": "/var/db", "/var/run": "/run"}


@pytest.mark.parametrize(
    ("declared", "taken", "free"),
    [
        ("/ /data /database", "/data", "/database"),
        ("/var/db /var/run /link", "/var", ""),
        ("/var", "/var/db", "/var"),
        ("/var /var/db /var/db/log", "/link", ""),
        ("/run /var/run", "/run/secrets/key", "/run"),
    ],
)
def test_where_volumes_are_made(declared: str, taken: str, free: str) -> None:
    def followed(paths: str) -> dict[str, str]:
        return {path: LINKS.get(path, path) for path in paths.split()}

    assert free_places(followed(declared), followed(taken)) == free.split()


async def test_volumes_whose_container_is_gone_go_with_the_task(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path / "volumes")
    image: Any = Folder(str(tmp_path))
    for container in "t1.0", sidecar_id("t1.0", "proxy", 0), sidecar_id("t1.0", "proxy", 1):
        (task,) = assigned(VICTIM).all(Kind.TASK, TaskAssignment)
        (point,) = plan(container, task, ["/data"], image)
        volumes.create(point.source, labels={}, options={}, anonymous=True)
    assert len(volumes.all()) == 3
    await clear_volumes(volumes, "t1")
    assert not volumes.all()


async def test_no_container_is_looked_at_for_a_volume_that_is_gone(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.keepers = Mock(side_effect=AssertionError)
    await remove_unused(volumes, ["gone"])
