"""Every two operations that can meet on a container, which ends at any moment in between.

What the operations are the engine's own methods say, so a new one is tried as well or named here. A
common run ends the container of each pair at one moment, chosen by the run's seed; SWARMLET_LONG
tries many.
"""

from __future__ import annotations

import inspect
import random
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from itertools import combinations_with_replacement
from pathlib import Path

import pytest
import trio

from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files import archives
from swarmlet.engine.records import (
    Attachment,
    ContainerConfig,
    Limits,
    Restart,
    RestartPolicy,
)
from swarmlet.engine.spec import as_image
from swarmlet.runtime.failures import RuntimeFailure
from tests.engine.test_engine import engine as engine  # the fixture
from tests.seeds import IS_LONG, fresh

pytestmark = pytest.mark.level4

Act = Callable[[Engine, Container], Awaitable[object]]
#: Moments of each pair: a moment is a step of any task, of which two operations take 8 to 200.
MOMENTS = 5 if IS_LONG else 1
#: Seconds after which an operation, or a forced removal, hangs.
HANGS_AFTER = 60.0


async def export(engine: Engine, container: Container) -> None:
    async def take(data: bytes) -> None:
        await trio.lowlevel.checkpoint()

    async with engine.files(container) as subject:
        await archives.send_root(subject.disk, take)


async def commit(engine: Engine, container: Container) -> None:
    record = container.record
    how = partial(as_image, record.config)
    async with engine.still(container), engine.files(container) as subject:
        how = partial(as_image, record.config)
        await engine.commit(
            record.image, subject, how, reference=None, comment="", author="", changes=[]
        )


async def attach(engine: Engine, container: Container) -> None:
    with trio.move_on_after(0.05):  # one that rests is waited for
        async with await engine.attach(container) as session:
            await session.stdout.receive_some()


async def follow(engine: Engine, container: Container) -> None:
    with trio.move_on_after(0.05):
        async with aclosing(await engine.logs(container, follow=True)) as lines:
            async for _ in lines:
                pass


#: By the method that each is about.
ACTS: dict[str, Act] = {
    "start": lambda e, c: e.start(c),
    "stop": lambda e, c: e.stop(c, grace=0),
    "restart": lambda e, c: e.restart(c, grace=0),
    "kill": lambda e, c: e.kill(c, "KILL"),
    "pause": lambda e, c: e.pause(c),
    "unpause": lambda e, c: e.unpause(c),
    "attach": attach,
    "logs": follow,
    "files": export,
    "still": commit,
    "size_of": lambda e, c: e.size_of(c),
    "rename": lambda e, c: e.rename(c, "other"),
    "unlink": lambda e, c: e.unlink(c, "db"),
    "update": lambda e, c: e.update(c, limits=Limits(pids=7), restart=None),
    "remove": lambda e, c: e.remove(c, force=True),
    "connect": lambda e, c: e.connect(c, "bridge", Attachment(network="bridge")),
    "disconnect": lambda e, c: e.disconnect(c, "none"),
}
KINDS = {
    "plain": ContainerConfig(image="busybox", command=("sleep", "1000"), network="none"),
    "again": ContainerConfig(
        image="busybox",
        command=("sleep", "1000"),
        network="none",
        restart=RestartPolicy(Restart.ALWAYS),
    ),
    "fleeting": ContainerConfig(
        image="busybox", command=("sleep", "1000"), network="none", auto_remove=True
    ),
}


def operations() -> set[str]:
    """The engine's public methods that are given a container and take their time."""
    found = set()
    for name, method in inspect.getmembers(Engine, inspect.isfunction):
        plain = inspect.unwrap(method)
        takes_time = inspect.iscoroutinefunction(plain) or inspect.isasyncgenfunction(plain)
        if not name.startswith("_") and takes_time:
            hints = [str(p.annotation) for p in inspect.signature(plain).parameters.values()]
            if {"Container", "AnyContainer"} & set(hints):
                found.add(name)
    return found


class End(trio.abc.Instrument):
    """Calls *end* before the step number *moment*, counted from now."""

    def __init__(self, moment: int, end: Callable[[], None]) -> None:
        self.left, self._end = moment, end

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if self.left == 0:
            self._end()
        self.left -= 1


async def meet(engine: Engine, config: ContainerConfig, acts: list[Act], moment: int) -> None:
    """Do *acts* at the same time to a container that ends at *moment*, and remove it."""
    container = await engine.create(config, name="web")
    await engine.start(container)
    removed = engine.waiter(container, "removed")
    driver = engine.supervisor.driver
    end = End(moment, lambda: driver.kill(container.id))

    async def do(act: Act) -> None:
        # Refused as things are: anything else is a fault.
        with suppress(LocalError, RuntimeFailure, ProcessLookupError):
            await act(engine, container)

    with trio.fail_after(HANGS_AFTER):
        trio.lowlevel.add_instrument(end)
        try:
            async with trio.open_nursery() as nursery:
                for act in acts:
                    nursery.start_soon(do, act)
        finally:
            trio.lowlevel.remove_instrument(end)
    with trio.fail_after(HANGS_AFTER):
        await engine.remove(container, force=True)
        await removed()
    assert container.id not in engine.containers
    assert engine.supervisor.state_of(container.id) is None


def test_every_operation_is_tried() -> None:
    assert set(ACTS) == operations() - {"reconnect"}  # a part of others, under their lock


@pytest.mark.parametrize("kind", KINDS)
async def test_whatever_meets_the_end_of_a_container_it_can_be_removed(
    engine: Engine, tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def attached(_: str) -> None:
        """Taken off `none`, it can be connected; but this engine makes no networks."""
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(engine.network, "wait_attached", attached)
    pairs = list(combinations_with_replacement(ACTS, 2))
    rng = random.Random(fresh(f"meetings {kind}")[0])
    chosen = pairs if MOMENTS > 1 else rng.sample(pairs, len(pairs) // len(KINDS))
    # Only in this order do both succeed, and the container's namespace is taken over.
    for pair in chosen + [("disconnect", "connect")] * 10:
        for _ in range(MOMENTS):
            moment = rng.randrange(2 ** rng.randrange(3, 8))  # as often early as late
            print(f"{' and '.join(pair)}, ended at step {moment}", flush=True)
            await meet(engine, KINDS[kind], [ACTS[name] for name in pair], moment)
    assert list((tmp_path / "local/containers").iterdir()) == []
