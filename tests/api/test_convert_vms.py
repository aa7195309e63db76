"""Warnings of what a virtual machine is made without."""

from __future__ import annotations

from typing import Any

from swarmlet.api.convert.create import read_create
from swarmlet.api.convert.service import read_service_spec
from swarmlet.api.convert.vms import discarded_in_machine, discarded_in_machines


def subjects(warnings: list[str]) -> list[str]:
    return [text.partition(" discarded")[0] for text in warnings]


def test_what_a_container_does_without_is_said() -> None:
    host = {
        "SecurityOpt": ["landlock=ro:/", 'seccomp={"defaultAction": "SCMP_ACT_LOG"}', "apparmor=a"],
        "PidsLimit": 50,
        "Tmpfs": {"/tmp": "", "/run": "exec,suid", "/dev/shm": ""},
        "Binds": ["/srv:/dev/x", "/srv:/devel"],
    }

    def said(host: dict[str, Any]) -> list[str]:
        return subjects(discarded_in_machine(read_create({"Image": "box", "HostConfig": host})))

    assert said(host | {"Runtime": "vm"}) == [
        *("Landlock", "The seccomp profile", "The AppArmor profile", "The limit of processes"),
        "The mount at /dev/x",
    ]
    groups = {"Runtime": "vm", "DeviceCgroupRules": ["c 1:3 r"], "CgroupnsMode": "host"}
    assert said(groups) == ["--device-cgroup-rule", "--cgroupns host"]
    assert said({"Runtime": "vm", "SecurityOpt": ["writable-cgroups"]}) == ["writable-cgroups"]
    assert said(host) == said({"Runtime": "vm", "SecurityOpt": ["seccomp=unconfined"]}) == []


def test_what_the_tasks_of_a_service_do_without_is_said() -> None:
    container = {"Image": "box", "Mounts": [{"Type": "bind", "Source": "/a", "Target": "/dev/a"}]}
    task = {"ContainerSpec": container, "Resources": {"Limits": {"Pids": 50}}}
    spec = read_service_spec({"Name": "a", "TaskTemplate": task, "Swarmlet": {"Runtime": "vm"}})
    said = subjects(discarded_in_machines(spec.task))
    assert said == ["The limit of processes", "The mount at /dev/a"]
