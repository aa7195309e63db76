"""The body of `POST /commit`: how the image is to start, where that differs from its container.

Pure. What is not given is the container's; environment, labels, ports and volumes are added to it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from swarmlet.api.convert.create import (
    read_command,
    read_env,
    read_exposed,
    read_known_healthcheck,
    read_volumes,
)
from swarmlet.engine.spec import merge_env
from swarmlet.fields.reader import Fields
from swarmlet.images.config import Healthcheck, ImageConfig


def with_given(image: ImageConfig, body: Any) -> ImageConfig:
    """Return *image* with what *body* says. Raises SpecError."""
    fields = Fields(body)
    entrypoint, cmd = read_command(fields, "Entrypoint"), read_command(fields, "Cmd")
    return replace(
        image,
        user=fields.text("User") or image.user,
        env=merge_env((*image.env, *read_env(fields))),
        entrypoint=image.entrypoint if entrypoint is None else entrypoint,
        # The container's arguments are not for another program.
        cmd=cmd if cmd or entrypoint else image.cmd,
        working_dir=fields.text("WorkingDir") or image.working_dir,
        labels={**image.labels, **fields.text_map("Labels")},
        exposed_ports=tuple(dict.fromkeys((*image.exposed_ports, *read_exposed(fields)))),
        volumes=tuple(dict.fromkeys((*image.volumes, *read_volumes(fields)))),
        stop_signal=fields.text("StopSignal") or image.stop_signal,
        on_build=fields.texts("OnBuild") or image.on_build,
        shell=read_command(fields, "Shell") or image.shell,
        healthcheck=_healthcheck(fields, image.healthcheck),
    )


def _healthcheck(fields: Fields, known: Healthcheck | None) -> Healthcheck | None:
    given = read_known_healthcheck(fields.child("Healthcheck"))
    if given is None:
        return known
    known = known or Healthcheck(())
    times = ("interval", "timeout", "start_period", "start_interval")
    return Healthcheck(
        test=given.test or known.test,
        retries=given.retries or known.retries,
        **{name: round(getattr(given, name) * 1e9) or getattr(known, name) for name in times},
    )
