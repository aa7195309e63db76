"""State files of other releases: what is not understood would be taken for remains, and removed."""

from __future__ import annotations

import json
import resource
import subprocess
from pathlib import Path
from typing import Any

import pytest

from swarmlet.fields.reader import ENTRIES_MAX
from swarmlet.runtime.pids import start_ticks
from swarmlet.runtime.spec import ContainerSpec, Namespaces, Process, Root
from swarmlet.runtime.state import ContainerState, Status, read_state, write_state
from tests.runtime.lab import Lab, output

#: As release 1 wrote them, with every field given somewhere. Never made again.
RELEASE_1 = Path(__file__).parent / "golden/release-1/states.json"


def with_news(value: Any) -> Any:
    """*value* as a later release may write it: with a field more in each object of its own."""
    if isinstance(value, list):
        return [with_news(item) for item in value]
    if not isinstance(value, dict):
        return value
    # The user's own words are in these, not fields.
    free = ("sysctls", "annotations")
    return {name: x if name in free else with_news(x) for name, x in value.items()} | {"news": 1}


def test_how_long_it_runs_is_not_asked_of_the_clock() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        spec = ContainerSpec(process=Process(args=("cat",)), root=Root(layers=("/",)))
        state = ContainerState(
            id="c",
            spec=spec,
            status=Status.RUNNING,
            created_at=0.0,
            started_at=0.0,  # in 1970
            start_ticks=start_ticks(process.pid),
        )
        assert -1 < state.seconds_up < 300


@pytest.mark.parametrize("number", range(4))
@pytest.mark.parametrize("release", ["earlier", "later"])
def test_states_of_another_release_are_read(tmp_path: Path, release: str, number: int) -> None:
    left = json.loads(RELEASE_1.read_text())[number]
    there = with_news(left) if release == "later" else left
    (tmp_path / "state.json").write_text(json.dumps(there))
    state = read_state(str(tmp_path))
    assert state is not None
    write_state(str(tmp_path), state)
    added = {"exit": left["exit"] | {"unseen": False}} if "exit" in left else {}
    assert json.loads((tmp_path / "state.json").read_text()) == left | added


def test_a_state_with_more_words_than_a_request_may_have_is_read(tmp_path: Path) -> None:
    """An entry point and a command add up, as do the variables of an image and of its user."""
    process = Process(args=("a",) * (ENTRIES_MAX + 1))
    spec = ContainerSpec(process=process, root=Root(layers=("/",)))
    state = ContainerState(id="c", spec=spec, status=Status.RUNNING, created_at=0.0)
    write_state(str(tmp_path), state)
    assert read_state(str(tmp_path)) == state


def test_a_state_that_fits_only_in_part_does_not_replace_the_last(tmp_path: Path) -> None:
    spec = ContainerSpec(process=Process(args=("a",)), root=Root(layers=("/",)))
    state = ContainerState(id="c", spec=spec, status=Status.RUNNING, created_at=0.0)
    write_state(str(tmp_path), state)
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, before[1]))  # cuts a write as a full disk does
    try:
        with pytest.raises(OSError, match="too large"):
            write_state(str(tmp_path), state.changed(status=Status.PAUSED))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert read_state(str(tmp_path)) == state


@pytest.mark.level4
async def test_the_names_of_the_host_are_only_in_the_containers_file(lab: Lab) -> None:
    hosts = "0.0.0.0 blocked.test\n"
    spec = lab.spec("cat", "/etc/hosts", hosts=hosts, namespaces=Namespaces(network="host"))
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", spec, start=True)
        assert await output(supervisor, "c", follow=True) == hosts
        assert "blocked" not in repr(supervisor.containers["c"])
        assert "blocked" not in (lab.state_dir / "containers/c/state.json").read_text()
