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
        inspect = partial(docker, "inspect", "-f", SHOWN, "first", "second")
        before = await eventually(inspect, until=lambda text: text.count(" healthy ") == 2)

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
        await eventually(running, until=lambda names: names.startswith("web.1."))
