"""Whose files stay when containers have ended."""

from __future__ import annotations

import pytest

from swarmlet.agent.exited import Room, surplus
from swarmlet.engine.errors import Conflict
from swarmlet.engine.tasks import require_files
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, ExitStatus, KeptFiles, Status

MB = 1_000_000


def ended(id_, at, size=0, inodes=0, layers=("/",)):
    return ContainerState(
        id=id_,
        spec=ContainerSpec(process=Process(args=("web",)), root=Root(layers=layers)),
        status=Status.EXITED,
        created_at=0.0,
        exit=ExitStatus(1, finished_at=at),
        is_reduced=True,
        files=KeptFiles(size=size, inodes=inodes),
    )


def test_the_oldest_go_until_the_rest_has_a_twentieth_of_the_room():
    states = [ended(name, at, 40 * MB) for at, name in enumerate("abc")]
    assert surplus(states, Room(2280 * MB, 1000)) == []
    assert surplus(states, Room(2000 * MB, 1000)) == ["a"]
    assert surplus(states[1:], Room(2040 * MB, 1000)) == [], "what went does not cost another"
    assert surplus(states, Room(0, 1000)) == ["c", "b", "a"]


def test_one_that_is_too_large_goes_alone():
    small = ended("small", 1, MB, 10)
    assert surplus([small, ended("large", 2, 900 * MB)], Room(1000 * MB, 1000)) == ["large"]
    assert surplus([small, ended("many", 2, 0, 500)], Room(1000 * MB, 1000)) == ["many"]


def test_files_are_refused_without_the_image_below_them(tmp_path):
    require_files(ended("a", 0), str(tmp_path))
    with pytest.raises(Conflict, match="its image was removed"):
        require_files(ended("a", 0, layers=(str(tmp_path / "gone"),)), str(tmp_path))
