"""Services whose image nobody has yet."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from swarmlet.daemon.imagepinning import AGAIN_MAX, LOOK_SECONDS, LateImages
from swarmlet.images.errors import ImageNotFound
from swarmlet.manager.control import Control
from swarmlet.manager.errors import NoSuchImage
from swarmlet.model import FailureAction, NodeId, Replicated, UpdateConfig, UpdatePhase
from swarmlet.swim.settings import read_settings
from tests.daemon.test_imagepinning import NAME, NEW, OLD, PUSHED, hold, pinner_of
from tests.manager.world import service_spec

EARLIER = f"127.0.0.1:1/web:0@{OLD}"


class Leader:
    def __init__(self, folder):
        self.pinner, self.leadership = pinner_of(folder, ImageNotFound("manifest unknown"))
        self.registry = self.pinner._store.tags
        self.control = Control(
            self.leadership,
            own=NodeId("n1"),
            pin_image=self.pinner.choose,
            check_gossip=read_settings,
        )

    @property
    def service(self):
        (one,) = self.leadership.store.state.services.values()
        return one

    @property
    def image(self):
        return self.service.spec.task.container.image

    async def update(self, spec, **how):
        await self.control.update_service(
            self.service.id, spec, version=self.service.version, **how
        )


@pytest.fixture
async def leader(tmp_path, nursery, autojump_clock):
    made = Leader(tmp_path)
    nursery.start_soon(LateImages(made.leadership, made.pinner.choose).run)
    return made


async def test_only_who_asks_for_it_gets_a_service_without_its_image(leader, autojump_clock):
    with pytest.raises(NoSuchImage):
        await leader.control.create_service(service_spec(image=NAME))
    await leader.control.create_service(service_spec(image=NAME), awaits_images=True)
    assert leader.image == NAME
    assert "no node of this cluster has it" in leader.control.warnings[0]
    await leader.update(service_spec(image=NAME, replicas=5))
    assert (leader.service.spec.mode, leader.service.update) == (Replicated(5), None)
    with pytest.raises(NoSuchImage):
        await leader.update(service_spec(image=f"{NAME}0"))


async def test_an_image_on_a_node_is_taken_at_once_and_is_not_an_update(leader, autojump_clock):
    await leader.control.create_service(service_spec(image=NAME), awaits_images=True)
    await leader.update(service_spec(image=NAME, replicas=5))
    await trio.sleep(3600)
    before = leader.service
    hold(leader.leadership, "n2", NEW, 5.0)
    await trio.sleep(2 * LOOK_SECONDS)
    after = leader.service
    assert leader.image == f"{NAME}@{NEW}"
    assert (after.spec_version, after.update) == (before.spec_version, None)
    assert after.previous_spec.task == after.spec.task, "else a rollback would replace the tasks"


async def test_a_registry_is_asked_ever_more_rarely_until_it_has_the_image(leader, autojump_clock):
    await leader.control.create_service(service_spec(image=NAME), awaits_images=True)
    await trio.sleep(3600)
    assert 50 < leader.registry.asked < 70
    leader.registry.said = PUSHED
    await trio.sleep(AGAIN_MAX + 2 * LOOK_SECONDS)
    assert leader.image == f"{NAME}@{PUSHED}"
    asked = leader.registry.asked
    await trio.sleep(3600)
    assert leader.registry.asked == asked


async def test_an_update_waits_for_its_image_and_then_goes_on(leader, autojump_clock):
    await leader.control.create_service(service_spec(image=EARLIER))
    await leader.update(service_spec(image=NAME), awaits_images=True)
    await leader.update(service_spec(image=NAME, replicas=5))  # which resumes other pauses
    held = leader.service.update
    assert (held.phase, held.halted) == (UpdatePhase.PAUSED, True)
    assert held.message.endswith(f"No such image: {NAME}")
    hold(leader.leadership, "n2", NEW, 5.0)
    await trio.sleep(2 * LOOK_SECONDS)
    assert leader.service.update.phase is UpdatePhase.UPDATING
    assert leader.service.previous_spec.task.container.image == EARLIER


async def test_an_update_that_is_to_roll_back_begins_and_fails(leader, autojump_clock):
    await leader.control.create_service(service_spec(image=EARLIER))
    config = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    await leader.update(replace(service_spec(image=NAME), update=config), awaits_images=True)
    assert leader.service.update.phase is UpdatePhase.UPDATING


async def test_earlier_versions_get_the_digest_too(leader, autojump_clock):
    await leader.control.create_service(spec := service_spec(image=NAME), awaits_images=True)
    await leader.update(replace(spec, task=replace(spec.task, force_update=1)))
    hold(leader.leadership, "n2", NEW, 5.0)
    await trio.sleep(2 * LOOK_SECONDS)
    (revision,) = leader.leadership.store.state.revisions.values()
    assert revision.task.container.image == f"{NAME}@{NEW}"


async def test_a_service_of_names_alone_awaits_nothing(leader, autojump_clock):
    await leader.control.create_service(service_spec(image="scratch", replicas=0))
    version = leader.service.version
    await trio.sleep(600)
    assert (leader.service.version, leader.registry.asked) == (version, 0)
