"""On a restored site: fetches the images of the stacks that the hub had deployed before."""

from __future__ import annotations

import logging
from contextlib import suppress

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.model.fleet import SOURCE
from swarmlet.model.specs import NAMESPACE
from swarmlet.util.backoff import Backoff
lazy from swarmlet.stack.sidecars import all_containers

logger = logging.getLogger(__name__)

#: The pause after a failure doubles from the first figure to the second.
BACKOFF_MIN, BACKOFF_MAX = 2.0, 900.0


async def fetch_missing(daemon: Daemon, is_rehearsal: bool) -> None:
    """Runs while a link lasts, until all are here."""
    backoff = Backoff(BACKOFF_MIN, BACKOFF_MAX)
    while True:
        with suppress(ClientError):
            if all([await _fetch(daemon, one) for one in await _needed(daemon, is_rehearsal)]):
                return
        await backoff.sleep()


async def _needed(daemon: Daemon, is_rehearsal: bool) -> list[str]:
    """A rehearsal follows no stacks, so any of them may be the hub's."""
    rows = await daemon.ask("GET", "/swarmlet/stacks")
    ordered = {row["Name"] for row in rows if (row["Follow"] or {}).get("Source") == SOURCE}
    specs = [row["Spec"] for row in await daemon.ask("GET", "/services")]
    ours = [
        spec
        for spec in specs
        if (stack := (spec.get("Labels") or {}).get(NAMESPACE))
        if is_rehearsal or stack in ordered
    ]
    images = {container["Image"] for spec in ours for container in all_containers(spec)}
    return sorted(image for image in images if "@" in image)


async def _fetch(daemon: Daemon, image: str) -> bool:
    try:
        async with daemon.stream("POST", "/swarmlet/fleet/fetch", image=image):
            return True
    except ClientError as exc:
        logger.warning("image not fetched image=%s reason=%s", image, exc)
        return False
