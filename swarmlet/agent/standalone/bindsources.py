"""The folders and files of the host that a container binds: there, made, or refused."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from pathlib import Path

from swarmlet.agent.standalone.errors import Invalid
from swarmlet.agent.standalone.mounting import sharing_refused
from swarmlet.agent.standalone.records import MountKind, MountPoint
from swarmlet.agent.standalone.servers import touch, wait_for_servers
from swarmlet.docker.sockets import is_docker_socket


async def check_sources(points: Iterable[MountPoint]) -> None:
    """Refuse binds whose sources must be there and are not. Raises Invalid, BadVolume."""
    binds = [point for point in points if point.kind is MountKind.BIND and not point.make_source]
    await wait_for_servers([point.source for point in binds])
    for point in binds:
        await touch([point.source], partial(check_source, point))


def check_source(point: MountPoint) -> None:
    """Have the source of a bind there, if it may be made. Raises Invalid."""
    _make_source(point)
    if refused := sharing_refused(point.source, point.propagation):
        raise Invalid(refused)


def _make_source(point: MountPoint) -> None:
    source = Path(point.source)
    if source.exists() or is_docker_socket(point.source):  # see runtime/supervisor.py
        return
    if not point.make_source:
        raise Invalid(
            f'invalid mount config for type "bind": bind source path does not exist: {point.source}'
        )
    try:
        source.mkdir(parents=True)
    except OSError as exc:
        text = f"the source {point.source} of a mount cannot be made: {exc.strerror}"
        raise Invalid(f"{text}; make it, or name another") from exc
