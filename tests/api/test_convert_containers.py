"""Converters of containers that are run by hand: their mounts, commands and limits."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.api.convert.containers import command_text, write_host_config
from swarmlet.api.convert.create import discarded_of_host, read_create, read_exposed
from swarmlet.api.convert.hostconfigspelling import with_empty_as_sent
from swarmlet.api.convert.limits import LIFTED, read_limits
from swarmlet.api.convert.mounts import read_bind, read_mount, read_tmpfs, write_mount, write_points
from swarmlet.engine.records import BY_MOUNT, ContainerRecord, MountKind, MountPoint
from swarmlet.engine.spec import mount_of
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.validation import validate_mount


def test_a_volume_that_nobody_named_has_no_mode_as_in_docker() -> None:
    volume = MountPoint(kind=MountKind.VOLUME, target="/data", source="v" * 64, anonymous=True)
    by_mount = dataclasses.replace(volume, asked=BY_MOUNT)
    named = dataclasses.replace(volume, anonymous=False, asked="v:/data")
    shown = write_points((volume, by_mount, named), "/volumes")
    assert [entry["Mode"] for entry in shown] == ["", "z", "z"]


def test_the_mode_of_a_mount_is_shown_as_it_was_given() -> None:
    def mode(point: MountPoint) -> object:
        return write_points([point], "/volumes")[0]["Mode"]

    given = {"/a:/a:ro,z": "ro,z", "/a:/a:rw": "rw", "/a:/a": "", "v:/a:rw": "rw", "v:/a": "z"}
    assert {text: mode(read_bind(text, "Binds")) for text in given} == given
    for kind, source, shown in (("bind", "/a", ""), ("volume", "v", "z"), ("tmpfs", "", "")):
        asked = {"Type": kind, "Source": source, "Target": "/a", "ReadOnly": True}
        assert mode(read_mount(Fields(asked))) == shown


@pytest.mark.parametrize(
    ("text", "mode"), [("", 0o1777), ("mode=000", 0), ("mode=7,mode=0", 0), ("mode=0,mode=7", 7)]
)
def test_the_mode_of_a_tmpfs_may_be_zero(text: str, mode: int) -> None:
    mount = mount_of(read_tmpfs("/tmp", text), "/volumes")
    assert (mount.mode, mount.data) == (mode, ())


def test_the_mode_of_a_tmpfs_may_begin_with_zeros() -> None:
    assert read_tmpfs("/tmp", "mode=01777").mode == 0o1777
    with pytest.raises(SpecError, match="is not a mode"):
        read_tmpfs("/tmp", "mode=11777")


def test_a_tmpfs_takes_the_options_that_people_give_every_mount() -> None:
    given = read_tmpfs("/tmp", "defaults,noatime,atime,sync,async,size=1m,rprivate")
    assert (given.size_bytes, given.options) == (1 << 20, read_tmpfs("/tmp", "").options)


def test_two_slashes_at_the_beginning_of_a_path_are_one() -> None:
    point = read_bind("//srv://data", "Binds")
    assert (point.source, point.target) == ("/srv", "/data")
    assert read_tmpfs("//", "").target == "/"
    for target in ("//", "//dev", "//proc/sys"):
        with pytest.raises(SpecError, match="belongs to the runtime"):
            validate_mount("mount", runtime.Mount(target=target, type="tmpfs"))


def test_a_limit_of_an_update_is_shown_where_null_was_sent() -> None:
    body, rates = {"Image": "busybox"}, [{"Path": "/dev/sda", "Rate": 1024}]
    limits = read_limits(Fields({"BlkioDeviceReadBps": rates}))
    config = dataclasses.replace(with_empty_as_sent(read_create(body), body), limits=limits)
    record = ContainerRecord(id="a", name="a", created_at=0, config=config, image="", image_id="")
    shown = write_host_config(record)
    assert (shown["BlkioDeviceReadBps"], shown["BlkioDeviceWriteBps"]) == (rates, None)


def test_a_command_is_shown_whole() -> None:
    assert command_text(["echo", "a" * 200]) == "echo " + "a" * 200


@pytest.mark.parametrize("options", [{"Subpath": "a"}, {"Subpath": "a", "NoCopy": True}])
def test_a_subpath_says_nothing_about_copying(options: dict[str, Any]) -> None:
    mount = {"Type": "volume", "Source": "data", "Target": "/data", "VolumeOptions": options}
    point = read_mount(Fields(mount))
    assert (point.no_copy, write_mount(point)) == ("NoCopy" in options, mount)


@pytest.mark.parametrize("asked", [-1, -2, -(2**31)])
def test_every_negative_limit_of_processes_is_none(asked: int) -> None:
    assert read_limits(Fields({"PidsLimit": asked})).pids == LIFTED


@pytest.mark.parametrize(("word", "is_set"), [("1", True), ("True", True), ("False", False)])
def test_a_security_option_takes_all_of_dockers_words(word: str, is_set: bool) -> None:
    options = [f"no-new-privileges:{word}", f"writable-cgroups={word}"]
    config = read_create({"Image": "box", "HostConfig": {"SecurityOpt": options}})
    assert (config.no_new_privileges, config.writable_cgroups) == (is_set, is_set)


def test_an_annotation_has_a_name() -> None:
    with pytest.raises(SpecError, match="has no name"):
        read_create({"Image": "box", "HostConfig": {"Annotations": {"": "x"}}})


def test_exposed_ranges_that_overlap_name_each_port_once() -> None:
    texts = ("90-92", "80/udp", *(f"{first}-95" for first in range(80, 95)))
    exposed = read_exposed(Fields({"ExposedPorts": {text: {} for text in texts}}))
    assert sorted(exposed) == sorted(["80/udp", *(f"{port}/tcp" for port in range(80, 96))])


def test_an_extra_host_may_have_several_names() -> None:
    def read(text: str) -> tuple[str, ...]:
        return read_create({"Image": "box", "HostConfig": {"ExtraHosts": [text]}}).hosts

    assert read("db db.example:10.0.0.9") == ("db db.example:10.0.0.9",)
    for wrong in (" :10.0.0.9", "db\nweb:10.0.0.9"):
        with pytest.raises(SpecError, match="is not NAME:ADDRESS"):
            read(wrong)


@pytest.mark.parametrize("name", ["CpuCount", "CpuPercent"])
def test_a_limit_of_processors_on_windows_is_shown_and_warned_of(name: str) -> None:
    assert read_create({"Image": "box", "HostConfig": {name: 2}}).as_written == {name: "2"}
    (warning,) = discarded_of_host(Fields({name: 2}))
    assert warning.startswith(f"{name} discarded")
    assert discarded_of_host(Fields({name: 0})) == []


def test_what_says_nothing_about_a_mount_is_taken() -> None:
    assert read_bind("/srv:/data:", "Binds").target == "/data"
    with pytest.raises(SpecError, match="invalid volume specification"):
        read_bind("/srv:", "Binds")
    assert read_tmpfs("/a", "nomand,mpol=default").options == read_tmpfs("/a", "").options
    folder = {"Type": "tmpfs", "Target": "/a", "TmpfsOptions": {"Mode": 1 << 31 | 0o750}}
    assert read_mount(Fields(folder)).mode == 0o750


def test_a_mac_may_be_written_with_dots() -> None:
    dots, colons = (
        {"Image": "box", "MacAddress": mac} for mac in ("0242.AC11.0099", "02:42:ac:11:00:99")
    )
    assert read_create(dots) == read_create(colons)


@pytest.mark.parametrize("host", [{"Isolation": "Default"}, {"SecurityOpt": ["disable"]}])
def test_other_spellings_of_what_holds_anyway_are_taken(host: dict[str, Any]) -> None:
    assert read_create({"Image": "box", "HostConfig": host}).as_written.keys() == host.keys()


@pytest.mark.parametrize("body", [{"Volumes": {"//": {}}}, {"HostConfig": {"Binds": ["a1://"]}}])
def test_a_volume_at_the_root_is_refused_in_dockers_words(body):
    with pytest.raises(SpecError, match="destination can't be '/'"):
        read_create({"Image": "box", **body})


def test_only_a_tmpfs_may_hide_the_hardware_in_proc() -> None:
    validate_mount("mount", runtime.Mount(target="/proc/acpi", type="tmpfs"))
    with pytest.raises(SpecError, match="belongs to the runtime"):
        validate_mount("mount", runtime.Mount(target="/proc/acpi", type="bind", source="/srv"))
