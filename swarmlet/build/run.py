"""RUN: runs a step's command in a container of its own, with the devices that it asks for.

Trio. The container is one of the engine's, so it has a network, limits and an end like all others.
It is made of a draft (images/builds.py), and what it writes becomes the layer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from swarmlet.build.errors import BuildError, DockerfileError, StepFailed
from swarmlet.build.evaluation import Evaluated, Step, environment
from swarmlet.build.instructions import Device, Run
from swarmlet.build.mounts import SCRIPT
from swarmlet.build.plan import HOSTNAME
from swarmlet.build.request import BuildRequest
from swarmlet.engine.cdi import NoDevice, Registry
from swarmlet.engine.cdifiles import read_registry
from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files.rootfs import Stored
from swarmlet.engine.records import DEFAULT_NETWORK, ContainerConfig, DeviceRequest
from swarmlet.runtime.spec import File

PIECE_BYTES = 64 * 1024
#: Bytes of its output that are shown again when a command fails.
LAST_BYTES = 8 * 1024
LAST_LINES = 20
#: BuildKit's. Compilers note the host's name: with a new one no layer is made the same twice.
USUAL_HOSTNAME = "buildkitsandbox"


def config_of(
    step: Step, run: Run, request: BuildRequest, arguments: Mapping[str, str]
) -> ContainerConfig:
    """Return the container of the command *run*, but for its image and its mounts."""
    argv = (SCRIPT,) if run.is_script else step.argv
    network = run.network if run.network != "default" else request.network
    return ContainerConfig(
        image="",
        entrypoint=argv[:1],
        command=argv[1:],
        env=environment(step, arguments),
        user=step.config.user,
        directory=step.config.working_dir,
        network=DEFAULT_NETWORK if network in ("", "default") else network,
        hostname=request.arguments.get(HOSTNAME) or request.hostname or USUAL_HOSTNAME,
        hosts=request.hosts,
        shm_bytes=request.shm_bytes,
        ulimits=request.ulimits,
        limits=request.limits,
        cgroup_parent=request.cgroup_parent,
        devices=tuple(DeviceRequest(device.name, device.name) for device in run.devices),
        privileged=run.security == "insecure",
        log_driver="none",
        of_build=True,
    )


class CommandFailed(BuildError):
    def __init__(self, code: int, output: Sequence[str]) -> None:
        super().__init__(f"exit code {code}")
        self.code = code
        self.output = output


@asynccontextmanager
async def command(
    engine: Engine,
    config: ContainerConfig,
    files: tuple[File, ...],
    variables: tuple[str, ...],
    say: Callable[[bytes], Awaitable[None]],
) -> AsyncIterator[Stored]:
    """Run the command of *config* to its end, and give what it left; then all of it is removed.

    *files* and *variables* are secrets.

    Raises:
        CommandFailed: With its exit code.
        BuildError: It could not be started.
    """
    last: deque[bytes] = deque()

    async def keep(piece: bytes) -> None:
        last.append(piece)
        while sum(map(len, last)) - len(last[0]) > LAST_BYTES:
            last.popleft()
        await say(piece)

    try:
        container = await engine.create(config)
    except LocalError as error:
        raise BuildError(str(error)) from error
    container.files, container.variables = files, variables
    try:
        failure: LocalError | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_listen, engine, container, keep)
            try:
                await engine.start(container)
            except LocalError as error:
                failure = error
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise BuildError(str(failure)) from failure
        code = await engine.waiter(container)()
        if code:
            lines = b"".join(last).decode(errors="replace").splitlines()
            raise CommandFailed(code, lines[-LAST_LINES:])
        async with engine.files(container) as subject:
            yield subject.disk
    finally:
        with trio.CancelScope(shield=True):
            await engine.remove(container, force=True)


async def _listen(
    engine: Engine, container: Container, say: Callable[[bytes], Awaitable[None]]
) -> None:
    """Hear what the container's next run writes, until its end."""

    async def read(stream: trio.abc.ReceiveStream) -> None:
        while piece := await stream.receive_some(PIECE_BYTES):
            await say(bytes(piece))

    async with await engine.attach(container) as session, trio.open_nursery() as nursery:
        for stream in (session.stdout, session.stderr):
            if stream is not None:
                nursery.start_soon(read, stream)


def placed(error: Exception, step: Step) -> DockerfileError:
    """Say where in the Dockerfile it happened."""
    source = step.source
    if isinstance(error, DockerfileError):
        return error
    if isinstance(error, CommandFailed):
        shown = " ".join(step.argv)
        return StepFailed(shown, error.code, error.output, source.line, source.last, source.file)
    return source.fail(str(error))


# `RUN --device`: what a command gets of the devices that this host's vendors describe.
#
# Trio. A device is the host's, so the Dockerfile alone does not get it: the build is started with
# `--allow device`, or the vendor's file says that all builds may have it.


#: `--allow device`, or `--allow device=nvidia.com/gpu` and `--allow device=nvidia.com/gpu=0`.
DEVICE = "device"


async def with_devices(
    evaluated: Evaluated, allowed: Collection[str], warn: Callable[[str], Awaitable[None]]
) -> Evaluated:
    """Leave to each command the devices that there are.

    Raises DockerfileError if one is required and missing, or not allowed.
    """
    if not any(isinstance(step.work, Run) and step.work.devices for step in evaluated.steps):
        return evaluated
    registry = await trio.to_thread.run_sync(read_registry)
    steps = []
    for step in evaluated.steps:
        if isinstance(run := step.work, Run):
            there = [device for device in run.devices if await _find(registry, step, device, warn)]
            for device in there:
                _check_allowed(registry, step, device, allowed)
            step = replace(step, work=replace(run, devices=tuple(there)))
        steps.append(step)
    return replace(evaluated, steps=tuple(steps))


async def _find(
    registry: Registry, step: Step, device: Device, warn: Callable[[str], Awaitable[None]]
) -> bool:
    try:
        registry.choose(device.name)
    except NoDevice as error:
        if device.required:
            raise step.source.fail(str(error), step.source.place_of("--device")) from None
        place = f"{step.source.file}:{step.source.line}"
        await warn(f"{place}: the command runs without the device {device.name}: {error}")
        return False
    return True


def _check_allowed(
    registry: Registry, step: Step, device: Device, allowed: Collection[str]
) -> None:
    kind = device.name.partition("=")[0]
    if {DEVICE, f"{DEVICE}={kind}", f"{DEVICE}={device.name}"} & set(allowed):
        return
    for name, edits in registry.choose(device.name):
        if not edits.for_builds and f"{DEVICE}={name}" not in allowed:
            why = f"--device={device.name} needs --allow {DEVICE}={device.name}"
            raise step.source.fail(why, step.source.place_of("--device"))
