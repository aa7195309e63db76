"""A task that names an id beyond a user namespace has the host's users."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.agent.container import users_of
from swarmlet.model import ContainerTemplate, FileReference, TaskTemplate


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
