"""/swarmlet/volumes: which volumes the swarm's services count on.

A node asks this before it prunes its volumes. It cannot tell by itself: a service may be scaled to
0, or run elsewhere just now.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, json_response
from swarmlet.api.calls.rights import Right
from swarmlet.model import MountType, Service

_ACTION = re.compile(r"\{\{(.*?)\}\}", re.DOTALL)


def volume_patterns(service: Service) -> Iterator[str]:
    """Yield a shell pattern for each volume that *service* names, now or after a rollback."""
    known = {".Service.Name": service.spec.name, ".Service.ID": service.id, ".Task.Slot": "[0-9]*"}
    for spec in filter(None, (service.spec, service.previous_spec)):
        for container in spec.task.containers:
            for mount in container.mounts:
                if mount.type is not MountType.VOLUME or not mount.source:
                    continue
                actions = [action.strip() for action in _ACTION.findall(mount.source)]
                if all(action in known for action in actions):
                    yield _ACTION.sub(lambda found: known[found[1].strip()], mount.source)
                else:  # it may have conditions, so only its two ends are certain
                    start, end = mount.source.partition("{{")[0], mount.source.rpartition("}}")[2]
                    yield f"{start}*{end}"


async def list_needed(call: Call) -> Answer:
    # Not call.view, which shows a worker only the services that it runs now.
    state = (call.known or call.control.view).state
    services = state.services.values()
    names = {service.spec.name for service in services}
    patterns = {pattern for service in services for pattern in volume_patterns(service)}
    patterns.update(*(row.volumes for row in state.bindings.values() if row.service in names))
    # A node knows the anonymous volumes of replicas by their service's name.
    return json_response({"Patterns": sorted(patterns), "Services": sorted(names)})


ROUTES = (Route("GET", "/swarmlet/volumes", list_needed, Right.READ),)
