"""Pins a service's images to digests, and gives its login only to the registry that it is for."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Protocol

from swarmlet.cluster.state import Draft
from swarmlet.docker.logins import carry_login, login_for
from swarmlet.model import (
    FailureAction,
    Service,
    ServiceSpec,
    TaskTemplate,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.model.identifiers import digest_in
from swarmlet.util.records import dataclass

#: How the status of an update begins that waits for its image.
AWAITS = "update paused until its image is there"


@dataclass(frozen=True, slots=True)
class Pinned:
    """An image with its digest, "busybox:1@sha256:…", and what to tell the user of the choice."""

    image: str
    warning: str = ""
    #: Why its registry could not be asked, if the swarm's own image was taken for that reason.
    registry_fault: str = ""


class PinImage(Protocol):
    """Finds out which image a name means, or raises ControlError."""

    async def __call__(
        self, image: str, registry_auth: str, *, ask_registry: bool = True
    ) -> Pinned: ...


async def pin(
    pin_image: PinImage, image: str, spec: ServiceSpec, login: str, *, ask_registry: bool
) -> Pinned:
    """Return one *image* of the service with *spec* and *login*. Raises ControlError."""
    login = login_for(image, login, spec.task.container.image)
    return await pin_image(image, login, ask_registry=ask_registry)


def images_in(spec: ServiceSpec) -> list[str]:
    return list(dict.fromkeys(container.image for container in spec.task.containers))


def with_images(task: TaskTemplate, images: Mapping[str, str]) -> TaskTemplate:
    """Return *task* with each image that is a key of *images* replaced."""
    return task.changed_containers(lambda one: replace(one, image=images.get(one.image, one.image)))


def hold_update(draft: Draft, service: Service, lacking: Sequence[str]) -> Service:
    """Pause the update of *service* before it begins, if nobody has its images of *lacking*.

    Its first task would fail and pause it anyway, but by then one that serves is stopped.
    """
    status, pauses = service.update, service.spec.update.failure_action is FailureAction.PAUSE
    if not lacking or not pauses or status is None or status.phase is not UpdatePhase.UPDATING:
        return service
    message = f"{AWAITS}: No such image: {lacking[0]}"
    held = replace(status, phase=UpdatePhase.PAUSED, message=message, halted=True)
    draft.put(service := replace(service, update=held))
    return service


def put_image(draft: Draft, service: Service, name: str, pinned: str, now: float) -> None:
    """Give the image *name* its digest in every version of *service*.

    This is not another version: a job does not run again, and a rollback goes where it went before.
    """
    images, spec, previous = {name: pinned}, service.spec, service.previous_spec
    changed = replace(
        service,
        spec=replace(spec, task=with_images(spec.task, images)),
        previous_spec=previous and replace(previous, task=with_images(previous.task, images)),
        image_at=now if spec.task.container.image == name else service.image_at,
        updated_at=now,
    )
    is_held = service.update is not None and service.update.message.startswith(AWAITS)
    if is_held and all(map(digest_in, images_in(changed.spec))):
        resumed = UpdateStatus(
            phase=UpdatePhase.UPDATING, started_at=now, message="update in progress"
        )
        changed = replace(changed, update=resumed)
    draft.put(changed)
    for row in draft.state.revisions.values():
        if row.service == service.id and (task := with_images(row.task, images)) != row.task:
            draft.put(replace(row, task=task))


# A service has one login, which only the registry that it was given for may see.


def login_of(service: Service | None, task: TaskTemplate) -> str:
    """Return the login for a *task* of any version of *service*; "" if there is none."""
    if service is None:
        return ""
    return login_for(task.container.image, service.registry_auth, service.spec.task.container.image)


def with_login(service: Service, login: str, spec: ServiceSpec) -> Service:
    """Return *service* with a *login* that was given for the image of *spec*; "" keeps its own."""
    kept = carry_login(login, spec.task.container.image, service.spec.task.container.image)
    return replace(service, registry_auth=kept or service.registry_auth)
