"""The leader's search for images that nobody had when their service was stored. Trio.

Docker takes such a service, and its tasks fail until the image is there. Here it is stored with the
name alone. Once a node or the registry has that name, the service gets its digest, by which every
other node fetches the image.
"""

from __future__ import annotations

import logging
from collections.abc import Hashable

import trio

from swarmlet.cluster.state import Draft
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown
from swarmlet.daemon.pinning import NO_IMAGE
from swarmlet.images.reference import parse_reference
from swarmlet.manager.errors import ControlError
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.pins import PinImage, images_in, pin, put_image
from swarmlet.model import Service, ServiceId, ServiceSpec, Table
from swarmlet.model.identifiers import digest_in
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Seconds from one look at the services and the nodes' images to the next.
LOOK_SECONDS = 1.0
#: Seconds until a registry is asked again: twice as long each time.
AGAIN_MIN, AGAIN_MAX = 5.0, 60.0
AT_ONCE = 8


def awaited_images(spec: ServiceSpec) -> list[str]:
    return [one for one in images_in(spec) if not digest_in(one) and _with_tag(one) != NO_IMAGE]


def _with_tag(image: str) -> str:
    return parse_reference(image).tagged.familiar


@dataclass(slots=True)
class _Search:
    """For one image of one service."""

    due: float = 0.0
    pause: float = AGAIN_MIN
    #: What was known when it last began. If that changes, it need not wait until it is due.
    clues: Hashable = None
    is_under_way: bool = False


class LateImages:
    """Of one term of leadership."""

    def __init__(self, leadership: Leadership, pin_image: PinImage) -> None:
        self._leadership = leadership
        self._pin_image = pin_image
        self._searches: dict[tuple[ServiceId, str], _Search] = {}
        self._turns = trio.CapacityLimiter(AT_ONCE)

    async def run(self) -> None:
        """Look for awaited images, until cancelled."""
        store, self._searches = self._leadership.store, {}
        async with trio.open_nursery() as nursery:
            while True:
                index = store.state.index
                self._look(nursery)
                await trio.sleep(LOOK_SECONDS)
                if not self._searches:
                    await store.wait_beyond(index)

    def _look(self, nursery: trio.Nursery) -> None:
        state = self._leadership.store.state
        before, self._searches = self._searches, {}
        pushed = max((tag.version for tag in state.rows(Table.IMAGE_TAG).values()), default=0)
        for service in state.services.values():
            with self._leadership.boundary.contained(f"images of {service.id}"):
                for image in awaited_images(service.spec):
                    key = service.id, image
                    search = self._searches[key] = before.get(key) or _Search()
                    clues = pushed, service.registry_auth, self._held(image)
                    is_due = clues != search.clues or search.due <= trio.current_time()
                    if is_due and not search.is_under_way:
                        search.clues, search.is_under_way = clues, True
                        nursery.start_soon(self._search, service, image, search)

    def _held(self, image: str) -> frozenset[str]:
        named = self._leadership.observations.images_named(_with_tag(image))
        return frozenset(one.digest for _, one in named)

    async def _search(self, service: Service, image: str, search: _Search) -> None:
        spec, login = service.spec, service.registry_auth
        with self._leadership.boundary.contained(f"images of {service.id}"):
            try:
                async with self._turns:
                    # The registry is asked all the same, but only if no node has the image.
                    found = await pin(self._pin_image, image, spec, login, ask_registry=False)
                await self._write(service.id, image, found.image)
            except (ControlError, ChangeConflict, NotLeader, OutcomeUnknown) as exc:
                logger.debug("image still awaited service=%s reason=%s", service.id, exc)
        search.due, search.is_under_way = trio.current_time() + search.pause, False
        search.pause = min(2 * search.pause, AGAIN_MAX)

    async def _write(self, service_id: ServiceId, name: str, pinned: str) -> None:
        async with self._leadership.writing:
            state = self._leadership.store.state
            service = state.services.get(service_id)
            if service is None or name not in awaited_images(service.spec):
                return
            draft = Draft(state)
            put_image(draft, service, name, pinned, self._leadership.now())
            await self._leadership.commit(draft)
        logger.info("awaited image found service=%s image=%s", service.spec.name, pinned)
