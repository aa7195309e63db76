"""The engine takes over the containers that the last release has started, whoever owns them."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually, release

pytestmark = pytest.mark.level5

SHOWN = (
    "{{.Name}} {{.State.Pid}} {{.State.Health.Status}} {{.HostConfig.Memory}} "
    "{{len .NetworkSettings.Networks}} {{range .Mounts}}{{.Name}}{{end}}"
)
OPTIONS = "--health-cmd=true", "--health-interval=200ms", "--mount=source=data,target=/data"
#: Once the sidecar's check has passed it is not asked again, so only the old daemon's files tell.
STACK = """
services:
  app: {image: busybox, command: [sleep, "1000"], stop_grace_period: 0s}
  side:
    image: busybox
    command: [sleep, "1000"]
    stop_grace_period: 0s
    network_mode: service:app
    healthcheck: {test: ls /go, interval: 1h, start_period: 1h, start_interval: 200ms}
"""
SIDECAR = "pod_app.1.side"


async def test_running_containers_are_adopted_with_what_users_changed(last_release: Path) -> None:
    async with swarm(1, 0, prepare=partial(release.install, source=last_release), init=()) as s:
        host = s.first

        async def docker(*words: str) -> str:
            return (await host.run("docker", *words)).stdout.strip()

        await docker("network", "create", "yard")
        await s.create("web", *OPTIONS, command=("sleep", "1000"))
        await s.wait_running("web", 1)
        await docker("run", "-d", "--name=own", *OPTIONS, "busybox", "sleep", "1000")
        for old, name in ("web.1", "first"), ("own", "second"):
            await docker("update", "--memory=48m", "--memory-swap=48m", old)
            await docker("network", "connect", "yard", old)
            await docker("rename", old, name)
        deploy = "stack", "deploy", "--detach", "--resolve-image=never"
        await host.run("swarmlet", *deploy, "-c", "-", "pod", stdin=STACK)
        await eventually(partial(host.run, "docker", "exec", SIDECAR, "touch", "/go"))
        inspect = partial(docker, "inspect", "-f", SHOWN, "first", "second", SIDECAR)
        before = await eventually(inspect, until=lambda text: text.count(" healthy ") == 3)
        await docker("exec", SIDECAR, "rm", "/go")

        release.install(host)
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        await eventually(inspect, until=lambda text: text == before)

        for name in "first", "second":
            await docker("update", "--memory=40m", "--memory-swap=40m", name)
            assert await docker("inspect", "-f", "{{.HostConfig.Memory}}", name) == str(40 << 20)
            await docker("network", "disconnect", "yard", name)
            await docker("rm", "-f", name)
        running = partial(docker, "ps", "--format", "{{.Names}}")
        await eventually(running, until=lambda names: "web.1." in names)

        sidecar = await docker("inspect", "-f", "{{.Id}}", SIDECAR)
        await docker("kill", sidecar)
        await eventually(partial(host.run, "docker", "exec", SIDECAR, "true"))
        assert await docker("inspect", "-f", "{{.Id}}", SIDECAR) != sidecar
