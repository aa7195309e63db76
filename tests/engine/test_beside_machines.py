"""What the engine does otherwise for a container that is a virtual machine. None is booted."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.engine.errors import Conflict
from swarmlet.engine.records import ContainerConfig, ContainerRecord
from swarmlet.engine.start import Starter
from tests.runtime.recorder import spec_of


def starter_with(**given: Any) -> Starter:
    unused: dict[str, Any] = {name: Mock() for name in inspect.signature(Starter).parameters}
    return Starter(**unused | given)


def running(runtime: str) -> Mock:
    state = Mock(pid=7)
    state.spec = spec_of(runtime=runtime, hostname="box")
    return state


def test_the_ipc_of_a_machine_cannot_be_joined() -> None:
    starter = starter_with(find_task=running)
    with pytest.raises(Conflict, match="ipc namespace of a virtual machine"):
        starter._namespace("container:vm", "ipc")
    assert starter._namespace("container:vm", "pid") == "/proc/7/ns/pid"
    assert starter._namespace("container:crun", "ipc") == "/proc/7/ns/ipc"


@pytest.mark.parametrize("runtime", ["", "vm"])
async def test_a_machine_keeps_its_resolver_when_it_gets_a_network(
    tmp_path: Path, runtime: str
) -> None:
    config = ContainerConfig(image="", command=("true",))
    record = ContainerRecord(id="c", name="c", created_at=0, config=config, image="", image_id="")
    (tmp_path / "c").mkdir()
    (hosts := tmp_path / "c/hosts").touch()
    (resolver := tmp_path / "c/resolv.conf").write_text("nameserver 192.0.0.2\n")
    starter = starter_with(runtime_folder=tmp_path, addresses_of=lambda _: ("10.0.0.5",))
    await starter.follow_networks(Mock(record=record, state=running(runtime)), ())
    assert "10.0.0.5" in hosts.read_text()
    assert ("127.0.0.11" in resolver.read_text()) == (runtime != "vm")
