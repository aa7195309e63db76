"""Which starts wait for a listener, and how long."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.containers.projects import LISTENER_SECONDS, ONE_OFF, Projects
from swarmlet.engine.records import PROJECT

SERVICE = {PROJECT: "shop", ONE_OFF: "False"}


@pytest.mark.parametrize(
    ("agent", "labels", "asked", "seconds"),
    [
        ("compose/2.26.1", SERVICE, [f"{PROJECT}=shop", "a=b"], 0),
        ("compose/2.26.1", SERVICE, [f"{PROJECT}=other"], LISTENER_SECONDS),
        ("compose/2.26.1", SERVICE, [], LISTENER_SECONDS),
        ("compose/2.26.1", SERVICE | {ONE_OFF: "True"}, [], 0),
        ("Docker-Client/28.2.2 (linux)", SERVICE, [], 0),
    ],
)
async def test_only_a_service_of_compose_waits_and_not_for_ever(
    agent: str, labels: dict[str, str], asked: list[str], seconds: float, autojump_clock: MockClock
) -> None:
    projects = Projects()
    with projects.listening([f"{PROJECT}=shop"]):
        pass  # one who has left does not count
    with projects.listening(asked):
        await projects.wait_for_listener(agent, labels)
    assert trio.current_time() == seconds
