"""The engine of a host with the real runtime and images, and without a daemon around it."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from swarmlet.engine.engine import Engine
from swarmlet.images.store import ImageStore
from swarmlet.network.controller import HostNetwork
from swarmlet.util.boundary import Boundary
from tests.doubles import no_swarm
from tests.images.busybox import busybox_rootfs
from tests.runtime.lab import Lab, make_layer


@asynccontextmanager
async def open_engine(
    folder: Path, publish: Callable[..., None] = lambda *_: None
) -> AsyncIterator[tuple[Engine, ImageStore, trio.Nursery]]:
    """Containers without a network need no loop that keeps one. There is an image busybox."""
    lab = Lab(folder, make_layer(folder / "layer"))
    images = ImageStore(folder / "images")
    boundary = Boundary(folder)
    await images.open()
    await images.import_rootfs(busybox_rootfs(folder / "busybox.tar"), reference="busybox")
    try:
        async with lab.supervisor() as supervisor, trio.open_nursery() as nursery:
            engine = Engine(
                supervisor=supervisor,
                images=images,
                network=HostNetwork(
                    address=lambda: "127.0.0.1",
                    gateway="172.31.192.0/20",
                    run_dir=folder,
                    state_dir=folder,
                    boundary=boundary,
                ),
                state_dir=folder,
                host_name="h",
                publish=publish,
                rng=random.Random(1),
                boundary=boundary,
                swarm=no_swarm(),
            )
            await engine.load()
            await nursery.start(engine.run)
            yield engine, images, nursery
            nursery.cancel_scope.cancel()
    finally:
        lab.clean()
