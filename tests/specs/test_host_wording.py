"""Ansible makes a container again whenever what it reads differs from what it sent."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from swarmlet.agent.taskconfig import _host_entry
from swarmlet.api.convert.containers import write_host_config
from swarmlet.api.convert.create import read_create
from swarmlet.engine.records import ContainerRecord

BIND = {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True}
VOLUME = {"Type": "volume", "Source": "v", "Target": "/v"}
TMPFS = {"Type": "tmpfs", "Target": "/t"}
PLAIN = {"HostIp": "", "HostPort": "81"}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PortBindings", {"80/tcp": [PLAIN, {"HostIp": "", "HostPort": "0"}], "81/udp": [PLAIN]}),
        ("PortBindings", {"80/tcp": [{"HostIp": "2001:DB8:0::1", "HostPort": "80-80"}]}),
        ("DnsSearch", ["", "example.com"]),
        ("DnsOptions", [""]),
        ("ExtraHosts", ["a:[2001:db8::1]", "b:192.0.2.1"]),
        ("Mounts", [VOLUME, BIND | {"BindOptions": {"ReadOnlyForceRecursive": True}}]),
        ("Mounts", [VOLUME | {"VolumeOptions": {"Subpath": "current/", "NoCopy": True}}]),
        ("Mounts", [VOLUME | {"VolumeOptions": {"DriverConfig": {}}}]),
        ("Mounts", [TMPFS | {"TmpfsOptions": {"Options": [["noexec"], ["uid", "5"]]}}]),
    ],
)
def test_values_come_back_as_written(name: str, value: Any) -> None:
    config = read_create({"Image": "a", "HostConfig": {name: value}})
    record = ContainerRecord(id="c", name="c", image="", image_id="", created_at=0, config=config)
    assert write_host_config(record)[name] == value


def test_what_is_in_our_words_is_not_stored_twice() -> None:
    host = {"PortBindings": {"80": [PLAIN], "81": None}, "ExtraHosts": ["a:::1"], "Mounts": [BIND]}
    assert not read_create({"Image": "a", "HostConfig": host}).as_written


def test_the_place_of_a_volume_keeps_its_slash() -> None:
    assert read_create({"Image": "a", "Volumes": {"/data/": {}}}).volumes == ("/data/",)


def test_the_hosts_of_a_task_are_shown_so_that_a_copy_can_have_them() -> None:
    config = replace(read_create({"Image": "a"}), hosts=(_host_entry("192.0.2.1 db database"),))
    record = ContainerRecord(id="c", name="c", image="", image_id="", created_at=0, config=config)
    copy = read_create({"Image": "a", "HostConfig": write_host_config(record)})
    assert copy.hosts == ("db database:192.0.2.1",)
