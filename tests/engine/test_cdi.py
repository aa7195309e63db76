"""Devices that vendors' files describe: what is asked for, what a container gets, what is wrong."""

from __future__ import annotations

import json
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmlet.engine.cdi import Edits, Mounted, NoDevice, Registry, with_libraries
from swarmlet.engine.cdifiles import read_registry, soname
from swarmlet.engine.devices import resolve_devices
from swarmlet.engine.records import ContainerConfig, DeviceRequest
from swarmlet.model import RestartCondition, Sidecar
from swarmlet.model.devices import has, task_counts
from tests.agent.conftest import host  # noqa: F401 (a fixture)
from tests.agent.test_next_daemon import KEY, PLAIN, with_one
from tests.agent.test_worker_faults import until

LIB = "/usr/lib/x86_64-linux-gnu"
#: As nvidia-ctk writes it, with nodes that every host has.
GPUS = f"""
cdiVersion: 0.5.0
kind: nvidia.com/gpu
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [{{path: /dev/nvidiactl, hostPath: /dev/zero, permissions: rw}}]
  additionalGids: [44]
  hooks:
  - hookName: createContainer
    path: /usr/bin/nvidia-cdi-hook
    args: [nvidia-cdi-hook, create-symlinks, --link, "libcuda.so.1::{LIB}/libcuda.so"]
  - {{hookName: createContainer, path: /hook, args: [hook, update-ldcache, --folder, {LIB}]}}
  mounts:
  - {{hostPath: /lib/cuda, containerPath: {LIB}/libcuda.so.550, options: [ro, nosuid, bind]}}
devices:
- {{name: "0", containerEdits: {{deviceNodes: [{{path: /dev/nvidia0, hostPath: /dev/full}}]}}}}
- {{name: GPU-a, containerEdits: {{deviceNodes: [{{path: /dev/nvidia0, hostPath: /dev/full}}]}}}}
- {{name: "1", containerEdits: {{deviceNodes: [{{path: /dev/nvidia1, hostPath: /dev/random}}]}}}}
"""
CARD: dict[str, Any] = {
    "cdiVersion": "0.6.0",
    "kind": "intel.com/gpu",
    "devices": [{"name": "card0", "containerEdits": {"deviceNodes": [{"path": "/dev/dri/card0"}]}}],
}


@pytest.fixture
def registry(tmp_path: Path) -> Registry:
    (tmp_path / "nvidia.yaml").write_text(GPUS)
    (tmp_path / "intel.json").write_text(json.dumps(CARD))
    (tmp_path / "broken.yaml").write_text("kind: [")
    (tmp_path / "odd.json").write_text('{"kind": "a.com/b", "devices": [{"name": 1}]}')
    (tmp_path / "notes.txt").write_text("not for us")
    return read_registry([tmp_path, tmp_path / "missing"])


def test_a_file_that_cannot_be_read_harms_its_own_devices_alone(registry: Registry) -> None:
    assert sorted(registry.kinds) == ["intel.com/gpu", "nvidia.com/gpu"]
    assert [Path(path).name for path in registry.faults] == ["broken.yaml", "odd.json"]
    with pytest.raises(NoDevice, match=r"there are .*odd\.json cannot be read: devices\[0\]\.name"):
        registry.choose("a.com/b=1")


@pytest.mark.parametrize(
    ("request_", "names"),
    [
        ("nvidia.com/gpu=GPU-a", ["nvidia.com/gpu=GPU-a"]),
        ("gpu=1", ["nvidia.com/gpu=1"]),
        ("gpu=all", ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]),
        ("intel.com/gpu=0", ["intel.com/gpu=card0"]),
        ("gpu:2", ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]),
        ("gpu:3", None),
        ("gpu=2", None),
        ("amd.com/gpu=all", None),
    ],
)
def test_what_a_request_means(registry: Registry, request_: str, names: list[str] | None) -> None:
    """The leader, which knows names alone, comes to the same."""
    assert has(registry.names, request_) == (names is not None)
    if names is None:
        with pytest.raises(NoDevice):
            registry.choose(request_)
    else:
        assert [name for name, _ in registry.choose(request_)] == names


def test_devices_of_one_s_own_are_those_that_no_other_has(registry: Registry) -> None:
    (only,) = registry.choose("gpu:1", ["nvidia.com/gpu=0"])
    assert only[0] == "nvidia.com/gpu=1"
    with pytest.raises(NoDevice, match=r"gpu:1: 0 of 2 are free on this host"):
        registry.choose("gpu:1", ["nvidia.com/gpu=0", "nvidia.com/gpu=1"])


def test_a_container_by_hand_gets_a_reserved_device_only_by_its_name(registry: Registry) -> None:
    first, second = "nvidia.com/gpu=0", "nvidia.com/gpu=1"
    for request, wanted in ("gpu:1", second), ("gpu=all", second), ("gpu=0", first):
        assert [name for name, _ in registry.choose(request, reserved=[first])] == [wanted]
    with pytest.raises(NoDevice, match="tasks have reserved all"):
        registry.choose("gpu=all", reserved=[first, second])


def test_a_library_is_there_under_each_of_its_names(registry: Registry) -> None:
    ((_, edits),) = registry.choose("gpu=0")
    found = with_libraries(edits, {"/lib/cuda": "libcuda.so.1"})
    targets = {one.target.rpartition("/")[2]: one.source for one in found.mounts}
    assert targets == dict.fromkeys(["libcuda.so.550", "libcuda.so.1", "libcuda.so"], "/lib/cuda")


def test_what_a_container_gets(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.engine.devices.read_registry", lambda: registry)
    asked = (DeviceRequest("gpu:1", "gpu:1"), DeviceRequest("/dev/null", "/dev/nil", "r"))
    config = ContainerConfig(image="a", env=("A=1", "LD_LIBRARY_PATH=/own"), devices=asked)
    handed = resolve_devices(config, ["nvidia.com/gpu=0"])
    assert {one.path for one in handed.devices} == {"/dev/nil", "/dev/nvidia1", "/dev/nvidiactl"}
    assert handed.own == ("nvidia.com/gpu=1",)
    (mount,) = handed.mounts
    assert (mount.source, mount.readonly, mount.options) == ("/lib/cuda", True, ("nosuid",))
    given = handed.added_to(config)
    assert given.groups == ("44",)
    assert given.env == ("A=1", f"LD_LIBRARY_PATH=/own:{LIB}", "NVIDIA_VISIBLE_DEVICES=void")


def test_the_name_of_a_library_is_read_as_the_linker_does(tmp_path: Path) -> None:
    for path in sorted(Path("/usr/lib").glob("*-linux-gnu/lib*.so.*"))[:40]:
        told = subprocess.run(["readelf", "-d", path], capture_output=True, text=True, check=False)
        name = told.stdout.partition("soname: [")[2].partition("]")[0]
        assert soname(path.read_bytes()) == name, path
    data = bytearray(Path("/bin/sh").read_bytes())
    for place in range(0, 4096, 7):
        data[place] ^= 0xFF
        soname(bytes(data))  # whatever is in it


def test_parts_are_there_once() -> None:
    one = Edits(mounts=(Mounted("/a", "/b"),), env=("A=1",))
    assert one + one == one


def test_a_file_that_is_nested_without_end_is_a_fault_of_its_own(tmp_path: Path) -> None:
    (tmp_path / "deep.json").write_text("[" * 200_000)
    assert list(read_registry([tmp_path]).faults.values()) == ["it is nested too deep"]


def test_a_device_that_has_vanished_is_passed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "nvidia.yaml").write_text(GPUS.replace("/dev/full", str(tmp_path / "gone")))
    registry = read_registry([tmp_path])
    monkeypatch.setattr("swarmlet.engine.devices.read_registry", lambda: registry)
    config = ContainerConfig(image="a", devices=(DeviceRequest("gpu:1", "gpu:1"),))
    assert resolve_devices(config).own == ("nvidia.com/gpu=1",)


@pytest.mark.parametrize(
    ("restart", "count"), [(RestartCondition.ON_FAILURE, 1), (RestartCondition.ANY, 2)]
)
async def test_only_what_ends_first_borrows_the_device_of_its_task(
    autojump_clock,
    host,  # noqa: F811
    registry,
    monkeypatch,
    restart,
    count,
):
    monkeypatch.setattr("swarmlet.engine.devices.read_registry", lambda: registry)
    monkeypatch.setattr("swarmlet.engine.executor.touch", AsyncMock(side_effect=lambda _, do: do()))
    asking = replace(PLAIN, devices=("gpu:1",))
    first = Sidecar(name="first", container=asking, init=True, restart=restart)
    given = with_one(asking, sidecars=(first,))
    assert task_counts(given.records[KEY].template) == {"gpu": count}
    async with host.daemon(given):
        await until(lambda: len(host.runtime.containers) == 2)
    assert len({one.spec.devices for one in host.runtime.containers.values()}) == count


def test_each_edit_is_made_or_its_device_is_refused(tmp_path: Path, monkeypatch) -> None:
    node = {"path": "/dev/x", "hostPath": "/dev/full", "uid": 7, "gid": 0, "fileMode": 0o20640}
    memory = {"hostPath": "tmpfs", "containerPath": "/m", "type": "tmpfs", "options": ["size=1m"]}
    edits = {
        "good": {"deviceNodes": [node], "mounts": [memory], "netDevices": []},
        "netDevices": {"netDevices": [{"hostInterfaceName": "eth9", "name": "net0"}]},
        "deviceCgroupRules": {"deviceCgroupRules": [{"type": "c", "major": 1}]},
        "future": {"deviceNodes": [{**node, "future": 1}]},
        "type": {"mounts": [{"hostPath": "proc", "containerPath": "/p", "type": "proc"}]},
    }
    devices = [{"name": name, "containerEdits": one} for name, one in edits.items()]
    (tmp_path / "a.json").write_text(json.dumps({"kind": "a.com/b", "devices": devices}))
    registry = read_registry([tmp_path])
    monkeypatch.setattr("swarmlet.engine.devices.read_registry", lambda: registry)
    request = DeviceRequest("a.com/b=good", "a.com/b=good")
    found = resolve_devices(ContainerConfig(image="a", devices=(request,)))
    assert [(one.path, one.uid, one.gid, one.mode) for one in found.devices] == [
        ("/dev/x", 7, 0, 0o640)
    ]
    assert [(one.target, one.type, one.data) for one in found.mounts] == [
        ("/m", "tmpfs", ("size=1m",))
    ]
    for name in edits.keys() - {"good"}:
        with pytest.raises(NoDevice, match=rf"not supported: .*\.{name}$"):
            registry.choose(f"a.com/b={name}")
