"""Resolves a service's image tags to digests, when it is stored or once the image turns up.

The image's registry decides what a tag means now: a new version is often pushed under the old tag.
Where it does not say that, because it is out of reach or never had the image, the name means what
the swarm has, and the user is told so.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import cache
from typing import TYPE_CHECKING, TypeAlias

import trio

from swarmlet.cluster.state import Draft
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown
from swarmlet.fields.errors import SpecError
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import (
    BadReference,
    ImageError,
    ImageNotFound,
    advice_for_services,
)
from swarmlet.images.reference import NO_REGISTRY, parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import ControlError, NoSuchImage
from swarmlet.manager.imagepins import PinImage, Pinned, images_in, pin, put_image
from swarmlet.manager.leadership import Leadership
from swarmlet.model import ImageTag, NodeState, Role, Service, ServiceId, ServiceSpec, Table
from swarmlet.model.identifiers import digest_in
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.manager.leadership import Leadership

logger = logging.getLogger(__name__)

IMAGE_PATH = "task_template.container_spec.image"
#: Docker's word for none, of a service that has names and no tasks.
NO_IMAGE = "scratch:latest"
#: Characters of a digest that are shown: `sha256:` and twelve digits.
SHORT_DIGEST = 19
#: Seconds for the only node with an image to open its next session, on a long line, too.
RETURN_TIMEOUT = 15.0

#: By an image's name, and whether of previous versions: when a service last chose each digest.
_Used: TypeAlias = dict[tuple[str, bool], dict[str, float]]


class ImagePinner:
    def __init__(self, store: ImageStore, leadership: Callable[[], Leadership | None]) -> None:
        self._store = store
        self._leadership = leadership
        self._used: tuple[object, _Used] = None, {}  # with the services that it was made from

    async def choose(self, image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        """Return *image*, as it is written, with its digest; *registry_auth* is for its registry.

        Ansible compares the two names, and would update the service each time if they differed.
        Without *ask_registry* what the swarm has comes first.

        Raises:
            SpecError: it is not the name of an image.
            ControlError: neither a registry nor a node has it; the text says what to do.
        """
        pinned = await self._choose(image, registry_auth, ask_registry=ask_registry)
        if not await self._is_lost(pinned.image):
            return pinned
        return Pinned(
            pinned.image,
            f"image {image.partition('@')[0]}: the node that it was pushed to is down or removed, "
            "and no other has a copy; bring that node back, or push it again",
        )

    async def _is_lost(self, image: str) -> bool:
        """Whether *image* is what a tag of the swarm's registry means, and no node gives it."""
        name, _, digest = image.partition("@")
        leadership, tag = self._leadership(), self._pushed(name)
        if leadership is None or tag is None or tag.digest != digest:
            return False
        node = leadership.store.state.nodes.get(tag.node)
        if node is not None and node.state is NodeState.READY:
            return False  # its report of the image may still be on its way
        await leadership.hear_nodes(until=lambda: digest in leadership.observations.holders)
        return digest not in leadership.observations.holders

    async def _choose(self, image: str, registry_auth: str, *, ask_registry: bool) -> Pinned:
        try:
            reference = parse_reference(image)
        except BadReference as exc:
            raise SpecError(IMAGE_PATH, str(exc)) from exc
        if reference.digest is not None:
            return Pinned(reference.familiar)
        name = reference.tagged.familiar
        if name == NO_IMAGE:
            return Pinned(image)
        own = self._own(image)
        is_id = own is not None and name not in own.references
        swarm_first = not ask_registry or reference.registry == NO_REGISTRY
        if swarm_first and not is_id:
            known = await self._once_all_have_told(image, name)
        else:
            known = self._newest_here(own, name)
        if known and (is_id or swarm_first):
            return Pinned(f"{image}@{_only(known, name)}")
        try:
            found = await self._store.tags.resolve(reference, registry_auth, insists=not known)
        except (ImageError, OSError) as exc:
            reason, advice = str(exc), advice_for_services(exc, registry_auth)
            is_unknown = isinstance(exc, ImageNotFound)
        else:
            return Pinned(f"{image}@{found.digest}")
        known = await self._once_all_have_told(image, name)  # it may have come in the meantime
        if not known and reference.registry == NO_REGISTRY:
            raise NoSuchImage(f"image {reason}")  # it says all of the below
        if not known:
            raise NoSuchImage(
                f"image {reference.familiar}: no node of this cluster has it, and its registry "
                f"does not give it ({reason}). "
                + (f"If it exists, {advice}. " if advice else "")
                + "Load it on any node with `swarmlet image load` or `swarmlet image import`, or "
                "correct the name"
            )
        here = _only(known, name)
        reason = reason.partition("; ")[0]  # without the advice: there is an image
        logger.warning("image named without its registry image=%s reason=%s", name, reason)
        return Pinned(
            f"{image}@{here}",
            f"image {name}: the registry did not say which version this is now ({reason}); "
            f"the swarm's own is used, {here[:SHORT_DIGEST]}",
            registry_fault="" if is_unknown else reason,
        )

    async def pin(self, image: str, registry_auth: str) -> str:
        """As choose(), without the warning."""
        return (await self.choose(image, registry_auth)).image

    async def _once_all_have_told(self, image: str, name: str) -> set[str]:
        """What the swarm has of *name*. A new leader has yet to hear from the nodes."""
        if (leadership := self._leadership()) is not None:
            await leadership.hear_nodes(until=lambda: self._pushed(name))
            with trio.move_on_after(RETURN_TIMEOUT):
                while not self._newest_here(self._own(image), name) and _returns(leadership, name):
                    await leadership.observations.wait_beyond(leadership.observations.changes)
        return self._newest_here(self._own(image), name)

    def retagged(self, image: str, since: float) -> str:
        """Return *image*, which has a digest, with the one that its tag was given after *since*.

        That is by a build, load, tag or pull on a manager, or a push to the swarm's registry.
        """
        written, _, digest = image.partition("@")
        if not digest:
            return image
        name, own = parse_reference(written).tagged.familiar, self._own(written)
        found = list(self._named_by(Role.MANAGER, name))
        if own is not None and name in own.references:
            found.append((own.tagged_at, own.digest))
        if pushed := self._pushed(name):
            found = [(pushed.updated_at, pushed.digest)]
        at, newest = max(found, default=(since, digest))
        return f"{written}@{newest}" if at > since else image

    def known(self, name: str) -> set[str]:
        """What *name* means in the swarm; several digests if it is not known which."""
        return self._newest_here(self._own(name), name)

    def _newest_here(self, own: ImageRecord | None, name: str) -> set[str]:
        """The digest that got the name last, on a manager or by a service; several if unknown.

        A worker's names count only where there is no other: a user of a worker may call anything
        by any name, and it would run wherever the service does.
        """
        if pushed := self._pushed(name):
            return {pushed.digest}
        found = [*self._named_by(Role.MANAGER, name), *self._used_by_services(name)]
        if own is not None:
            found.append((own.tagged_at, own.digest))
        found = found or list(self._named_by(Role.WORKER, name))
        found = found or list(self._used_by_services(name, before=True))
        last = max((at for at, _ in found), default=0.0)
        newest = {digest for at, digest in found if at == last}
        return {own.digest} if own is not None and own.digest in newest else newest

    def _pushed(self, name: str) -> ImageTag | None:
        """What the swarm's own registry says that *name* is; None if it does not say that."""
        leadership, tag = self._leadership(), self._store.hosted.tag_in(parse_reference(name))
        return leadership.store.state.find(Table.IMAGE_TAG, tag) if leadership and tag else None

    def _own(self, image: str) -> ImageRecord | None:
        """What this node's store has, where *image* may also be an id."""
        try:
            return self._store.resolve(image)
        except ImageNotFound:
            return None
        except ImageError as exc:
            raise ControlError(str(exc)) from exc

    def _named_by(self, role: Role, name: str) -> Iterator[tuple[float, str]]:
        leadership = self._leadership()
        if leadership is None:
            return
        nodes = leadership.store.state.nodes
        for node, image in leadership.observations.images_named(name):
            if node in nodes and nodes[node].role is role:
                yield image.tagged_at, image.digest

    def _used_by_services(self, name: str, *, before: bool = False) -> Iterator[tuple[float, str]]:
        """What the name means to services that run already, where a node still has it.

        Mostly it was a registry that said it. *before*: in their previous versions.
        """
        leadership = self._leadership()
        if leadership is None:
            return
        services = leadership.store.state.services
        if self._used[0] is not services:
            self._used = services, _used_by(services.values())
        for digest, at in self._used[1].get((name, before), {}).items():
            if digest in leadership.observations.holders:
                yield at, digest


def _used_by(services: Iterable[Service]) -> _Used:
    found: _Used = {}
    familiar = cache(_familiar)  # hundreds of services have a few images
    for service in services:
        for before, spec in (False, service.spec), (True, service.previous_spec):
            at = service.image_at or service.spec_version_at or service.created_at
            for container in spec.task.containers if spec is not None else ():
                tagged, _, digest = container.image.partition("@")
                if digest:
                    times = found.setdefault((familiar(tagged), before), {})
                    times[digest] = max(at, times.get(digest, at))
                at = service.created_at  # when a sidecar got its image is not stored
    return found


def _familiar(name: str) -> str:
    try:
        return parse_reference(name).familiar
    except BadReference:  # of one service, which must not hinder all others
        return ""


def _returns(leadership: Leadership, name: str) -> bool:
    """Whether a node with an image *name* is between two sessions, as when it gets another role."""
    nodes = leadership.store.state.nodes
    away = leadership.observations.away_with(name)
    return any(node in nodes and nodes[node].state is NodeState.READY for node in away)


def _only(digests: set[str], name: str) -> str:
    """Raises ControlError if there are several."""
    if len(digests) > 1:
        raise ControlError(
            f"image {name} means different images on different nodes "
            f"({', '.join(digest[:SHORT_DIGEST] for digest in sorted(digests))}): name one by its "
            "digest, or load the right one on this manager"
        )
    (digest,) = digests
    return digest


# The leader's search for images that nobody had when their service was stored. Trio.
#
# Docker takes such a service, and its tasks fail until the image is there. Here it is stored with
# the name alone. Once a node or the registry has that name, the service gets its digest, by which
# every other node fetches the image.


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
