"""A swarm that the tests of one process use one after the other, if they inject no fault.

After each test all that it made is removed. If the test failed, or left anything else changed, the
swarm is taken down and the next test gets a new one. So no test sees what another has done.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from tests.e2e.cluster import Swarm
from tests.lab import Host, Lab

#: Seconds for the tasks of a test to stop. A swarm that takes longer is replaced.
CLEANING_SECONDS = 5.0
BUILT_IN_NETWORKS = {"bridge", "host", "none", "ingress"}


@dataclass
class _Idle:
    site: Swarm
    state: object  # _state_of() when it was new
    files: set[Path]


_idle: dict[int, _Idle] = {}  # by the number of workers


@asynccontextmanager
async def shared_swarm(workers: int = 0) -> AsyncIterator[Swarm]:
    """One manager and so many *workers*, with the image busybox, as `swarm` gives them."""
    idle = _idle.pop(workers, None) or await _start(workers)
    try:
        yield idle.site
        is_clean = False
        with trio.move_on_after(CLEANING_SECONDS):
            await _clean(idle)
            is_clean = not any(host.borne_fault() for host in idle.site.hosts)
    except BaseException as error:
        print(idle.site.logs())
        await idle.site.lab.__aexit__(type(error), error, error.__traceback__)
        raise
    if is_clean:
        _idle[workers] = idle
    else:
        await idle.site.lab.__aexit__(None, None, None)


async def close_all() -> None:
    while _idle:
        await _idle.popitem()[1].site.lab.__aexit__(None, None, None)


async def _start(workers: int) -> _Idle:
    async with AsyncExitStack() as on_failure:
        site = Swarm(await on_failure.enter_async_context(Lab(1 + workers)))
        await site.form(managers=1)
        await site.load_busybox()
        await site.wait_nodes_ready()
        idle = _Idle(site, await _state_of(site), set(site.lab.folder.iterdir()))
        on_failure.pop_all()
    return idle


async def _get(host: Host, path: str) -> Any:
    return json.loads((await host.api("GET", path)).body)


async def _state_of(site: Swarm) -> object:
    """All that a test could tell one swarm from another by. Workers fetch images as they need."""
    first = site.first
    kinds = "services", "tasks", "secrets", "configs", "swarmlet/bindings", "swarmlet/registry"
    images = await _get(first, "/images/json")
    return (
        [await _get(first, f"/{kind}") for kind in kinds],
        (await _get(first, "/swarm"))["Spec"],
        [(node["Spec"], node["Status"]["State"]) for node in await _get(first, "/nodes")],
        sorted((image["Id"], image["RepoTags"]) for image in images),
        [await _leftovers(host) for host in site.hosts],
    )


async def _leftovers(host: Host) -> list[str]:
    """The paths at which the containers, volumes and networks of *host* are deleted."""
    networks = {one["Name"] for one in await _get(host, "/networks")} - BUILT_IN_NETWORKS
    return [
        *(f"/containers/{one['Id']}?force=1" for one in await _get(host, "/containers/json?all=1")),
        *(f"/volumes/{one['Name']}" for one in (await _get(host, "/volumes"))["Volumes"] or ()),
        *(f"/networks/{name}" for name in sorted(networks)),
    ]


async def _clean(idle: _Idle) -> None:
    """Return once the swarm is as it was when it was new. That may be never."""
    site = idle.site
    for path in set(site.lab.folder.iterdir()) - idle.files:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    while True:
        for kind in ("services", "secrets", "configs"):
            for one in await _get(site.first, f"/{kind}"):
                await site.first.api("DELETE", f"/{kind}/{one['ID']}")
        for host in site.hosts if not await _get(site.first, "/tasks") else ():
            for target in await _leftovers(host):
                await host.api("DELETE", target)
        if await _state_of(site) == idle.state:
            return
        await trio.sleep(0.1)
