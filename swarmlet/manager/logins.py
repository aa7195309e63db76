"""A service has one login, which only the registry that it was given for may see. Pure."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.docker.logins import carry_login, login_for
from swarmlet.model import Service, ServiceSpec, TaskTemplate


def login_of(service: Service | None, task: TaskTemplate) -> str:
    """Return the login for a *task* of any version of *service*; "" if there is none."""
    if service is None:
        return ""
    return login_for(task.container.image, service.registry_auth, service.spec.task.container.image)


def with_login(service: Service, login: str, spec: ServiceSpec) -> Service:
    """Return *service* with a *login* that was given for the image of *spec*; "" keeps its own."""
    kept = carry_login(login, spec.task.container.image, service.spec.task.container.image)
    return replace(service, registry_auth=kept or service.registry_auth)
