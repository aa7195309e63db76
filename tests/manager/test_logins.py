"""A service's login is shown to the registry that it was given for, and to no other."""

from __future__ import annotations

import base64
import json
from dataclasses import replace

import pytest

from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.images.credentials import decode_credentials_untrusted
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.control import Control
from swarmlet.manager.imagepins import Pinned
from swarmlet.model import NodeId
from swarmlet.swim.settings import read_settings
from swarmlet.util.codec import unpack_untrusted
from tests.manager.leading import lead
from tests.manager.world import World, service_spec

A, B, NODE = "a.example/x", "b.example/x", NodeId("n1")


def login(user: str) -> str:
    document = json.dumps({"username": user, "password": "???>>>"})
    return base64.urlsafe_b64encode(document.encode()).decode() if user else ""


def user_of(header: str) -> str:
    found = decode_credentials_untrusted(header)
    return found.username if found else ""


@pytest.mark.parametrize(("second", "seen"), [("", ["a", "", "", "a"]), ("b", ["a", "b", "b", ""])])
async def test_what_the_leader_shows(second: str, seen: list[str]) -> None:
    shown = []

    async def pin(image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        shown.append(user_of(registry_auth))
        return Pinned(image)

    control = Control(lead(World(1)), own=NODE, pin_image=pin, check_gossip=read_settings)
    web = await control.create_service(service_spec(image=A), registry_auth=login("a"))
    for image, user, back in (B, second, False), (B, "", False), (A, second, True), (A, "", False):
        spec = service_spec(image=image)
        web = await control.update_service(
            web.id, spec, version=web.version, registry_auth=login(user), rollback=back
        )
    assert shown == seen


def test_what_tasks_get_in_an_update_and_its_rollback() -> None:
    world = World(1)
    web = world.add_service(service_spec(image=A))
    world.write(replace(world.state.services[web], registry_auth=login("a")))
    world.tick(5)
    world.update(web, service_spec(image=B))
    told, assignments = set(), None
    for second in range(20):
        if second == 10:
            world.roll_back(web)
        world.tick()
        assignments = Assignments(world.view, {}, before=assignments)
        for key, body in assignments.of(NODE).items().items():
            if key.kind is Kind.TASK:
                task = unpack_untrusted(TaskAssignment, body)
                told.add((task.template.container.image, user_of(task.registry_auth)))
    assert told == {(A, "a"), (B, "")}
