"""What a worker asks of its host, in memory: a runtime, images and a network that always succeed.

Their calls are steps for `tests.faults`, as the real ones' are.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.agent.images import UnpackedImage
from swarmlet.agent.worker import Worker
from swarmlet.cluster.assignment import Assignment
from swarmlet.daemon.swarmnetworks import SwarmNetworks
from swarmlet.http.serving import Respond
from swarmlet.images.config import ImageConfig
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.spec import ContainerSpec, Process, Resources
from swarmlet.runtime.state import ContainerState, ExitStatus, Status
from swarmlet.util.waiting import FairSemaphore


class Stream(trio.abc.ReceiveStream):
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        return b""

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


@dataclass
class Session:
    """A command that has succeeded."""

    pid: int = 1 << 30  # beyond the largest that Linux gives: whoever kills it kills nobody
    stdout: Stream = field(default_factory=Stream)
    stderr: Stream | None = None

    async def __aenter__(self) -> Session:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    async def wait(self) -> ExitStatus:
        await trio.lowlevel.checkpoint()
        return ExitStatus(0)


class Programs:
    def find(self, name: str) -> str:
        return name


class Runtime:
    """As much of a Supervisor as a worker uses."""

    run_dir = Path("/dev/null/run")
    table = SimpleNamespace(
        boot_id="boot",
        place_of=lambda _: SimpleNamespace(run="/dev/null/a", state="/dev/null/b"),
        remove_groups=AsyncMock(),
    )

    def __init__(self) -> None:
        self.containers: dict[str, ContainerState] = {}
        self.programs = Programs()
        self.ends: dict[str, trio.Event] = {}
        self.starts: list[str] = []

    def tell(self, container: str, action: str, **more: str) -> None:
        """No events are listened to."""

    def users_refused(self, runtime: str) -> str:
        return ""

    @asynccontextmanager
    async def new_network(self) -> AsyncIterator[int]:
        await trio.lowlevel.checkpoint()
        yield 0

    async def create(self, id_: str, spec: ContainerSpec, **_: object) -> None:
        await trio.lowlevel.checkpoint()
        assert id_ not in self.containers
        self.containers[id_] = ContainerState(
            id=id_, spec=spec, status=Status.CREATED, created_at=trio.current_time()
        )
        self.ends[id_] = trio.Event()

    async def start(self, id_: str) -> None:
        await trio.lowlevel.checkpoint()
        self.starts.append(id_)
        self._change(id_, status=Status.RUNNING, pid=len(self.starts), started_at=time.time())

    async def enter(self, id_: str, process: Process) -> Session:
        await trio.lowlevel.checkpoint()
        return Session()

    async def update(self, id_: str, resources: Resources) -> None:
        await trio.lowlevel.checkpoint()
        self._change(id_, spec=self.containers[id_].spec.with_resources(resources))

    async def wait(self, id_: str) -> None:
        if id_ not in self.containers:
            raise NoSuchContainer(id_, "it is gone")
        await self.ends[id_].wait()

    async def stop(self, id_: str, signal: str | None = None, grace: float | None = None) -> None:
        await trio.lowlevel.checkpoint()
        if id_ not in self.containers:
            raise NoSuchContainer(id_, "it is gone")
        self.end(id_, code=0)

    async def remove(self, id_: str, *, force: bool) -> None:
        await trio.lowlevel.checkpoint()
        if id_ in self.containers:
            self.end(id_, code=137)
            del self.containers[id_]

    async def keep_log(self, id_: str, files: object = None) -> None:
        await trio.lowlevel.checkpoint()
        assert self.containers[id_].exit is not None

    def state_of(self, id_: str) -> ContainerState | None:
        return self.containers.get(id_)

    async def log_pieces(self, id_: str, *, tail: int) -> AsyncIterator[list[Entries]]:
        # Without a checkpoint: a fault of who waits for it would leave it open, which none does.
        yield [("stdout", "", [b"last words\n"])]

    def end(self, id_: str, *, code: int) -> None:
        """The container's process ends."""
        if self.containers[id_].exit is None:
            self._change(id_, status=Status.EXITED, exit=ExitStatus(code, finished_at=time.time()))
            self.ends[id_].set()

    def _change(self, id_: str, **changes: Any) -> None:
        self.containers[id_] = self.containers[id_].changed(**changes)


class Images:
    def config(self, image: str) -> ImageConfig:
        return ImageConfig(architecture="amd64", cmd=("web",))

    async def ensure(self, image: str, registry_auth: str, **_: object) -> UnpackedImage:
        await trio.lowlevel.checkpoint()
        return UnpackedImage("sha256:1", self.config(image), ("/",))


class Network:
    gateway = ip_network("192.0.2.0/24")

    def __init__(self) -> None:
        self.attached: set[str] = set()
        self.turns = FairSemaphore(1)

    async def attach(self, sandbox: str, namespace: int | None = None) -> str:
        await trio.lowlevel.checkpoint()
        self.attached.add(sandbox)
        return f"/run/{sandbox}"

    def adopt(self, sandboxes: list[str]) -> None:
        self.attached |= set(sandboxes)

    def gateway_address_of(self, sandbox: str) -> None: ...
    def serve(self, task: str, ready: bool) -> None: ...
    async def announce(self, task: str) -> None: ...
    def retract(self, task: str) -> None: ...

    def detach(self, sandbox: str) -> None:
        self.attached.discard(sandbox)

    async def wait_attached(self, sandbox: str) -> None:
        await trio.lowlevel.checkpoint()


async def live(
    worker: Worker, assignment: Assignment, *, task_status: trio.TaskStatus[None]
) -> None:
    """What an Agent has its worker do."""
    await worker.adopt(assignment)
    await worker.run(task_status=task_status)


async def ask(told: list[str], act: Callable[[], Awaitable[object]]) -> None:
    """Do *act* as the API does, and add to *told* what the user hears of it."""
    try:
        await act()
    except Exception as exc:
        told.append(f"{type(exc).__name__}: {exc}")
    else:
        told.append("")


def do_without_threads(patch: pytest.MonkeyPatch) -> None:
    """For a clock that jumps: it would do so while a thread works."""

    async def run_sync(work: Callable[..., object], *arguments: object) -> object:
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    patch.setattr(trio.to_thread, "run_sync", run_sync)


def no_swarm() -> SwarmNetworks:
    """What a host has that is in none."""

    def respond() -> Respond:
        raise AssertionError("there is no leader to ask")

    return SwarmNetworks(respond, lambda: False)
