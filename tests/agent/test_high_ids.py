"""A task has the host's users if its ids or its binds need them."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.agent.taskconfig import users_of
from swarmlet.model import ContainerTemplate, FileReference, Mount, MountType, TaskTemplate


@pytest.mark.parametrize(
    ("settings", "users"),
    [
        ({"user": "65535:app"}, "private"),
        ({"user": "65536"}, "host"),
        ({"user": "app:1000660000"}, "host"),
        ({"groups": ("audio", "70000")}, "host"),
        ({"secrets": (FileReference(id="s", name="s", target="s", gid=70000),)}, "host"),
        ({"user": "65536", "userns": "private"}, "private"),
    ],
)
def test_users(settings: dict[str, Any], users: str) -> None:
    template = TaskTemplate(container=ContainerTemplate(image="a", **settings))
    assert users_of(template, "") == users


@pytest.mark.parametrize(
    ("source", "propagation", "added", "users"),
    [
        ("/mnt", "rslave", (), "host"),
        ("/mnt", "shared", (), "host"),
        ("/mnt", "rprivate", ("SYS_PTRACE",), "private"),
        ("/proc/", "", ("CAP_SYS_PTRACE",), "host"),
        ("/proc", "", (), "private"),
    ],
)
def test_binds_that_only_the_hosts_users_can_use(source, propagation, added, users):
    bind = Mount(type=MountType.BIND, source=source, target="/b", propagation=propagation)
    container = ContainerTemplate(image="a", mounts=(bind,), capabilities_add=added)
    assert users_of(TaskTemplate(container=container), "") == users
