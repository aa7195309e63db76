"""Containers run by hand in the namespaces of a task, and with its volumes."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.e2e.shared import shared_swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_a_task_is_debugged_and_its_volume_is_saved_from_another_container() -> None:
    async with shared_swarm() as s:
        h1 = s.first
        await h1.run("swarmlet", "network", "create", "--driver", "overlay", "shop")
        mounts = ("--mount", "source=data,target=/data", "--mount", "target=/anonymous")
        await s.create("web", "--network", "shop", *mounts)
        await h1.run("swarmlet", "exec", "web", "sh", "-c", "echo a | tee /data/f /anonymous/f")
        (task,) = await s.running("web")
        run = ("swarmlet", "run", "--rm")
        inside = ("--network", "container:web.1", "--pid", f"container:{task['ID'][:12]}")
        look = "wget -qO- 127.0.0.1; wget -qO- web; cat /proc/1/comm"
        await eventually(
            lambda: h1.run(*run, *inside, "busybox", "sh", "-c", look),
            until=lambda said: said.stdout.split() == [task["ID"][:12], task["ID"][:12], "httpd"],
        )

        read = "cat /data/f /anonymous/f; touch /data/g 2>/dev/null || echo refused"
        said = await h1.run(*run, "--volumes-from", "web.1:ro", "busybox", "sh", "-c", read)
        assert said.stdout.split() == ["a", "a", "refused"]
        await h1.run("swarmlet", "exec", "web", "cat", "/anonymous/f")  # --rm has left it

        # The task ends as ever, and one that was beside it says why it does not start again.
        tap = ("--name", "tap", *inside[:2], "--volumes-from", "web.1")
        await h1.run("swarmlet", "run", "-d", *tap, "busybox", "sleep", "999")
        await h1.run("swarmlet", "service", "rm", "web")
        names = "swarmlet", "ps", "--all", "--format", "{{.Names}}"
        await eventually(lambda: h1.run(*names), until=lambda done: done.stdout == "tap\n")
        await trio.sleep(1.0)  # its volumes go after its container
        await h1.run("swarmlet", "exec", "tap", "cat", "/anonymous/f")
        again = await h1.run("swarmlet", "restart", "-t", "0", "tap", check=False)
        assert "which is gone" in again.stderr


async def test_a_task_is_inspected_committed_and_removed_by_hand() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        # An overlay has no id-mapped mounts, like most of FUSE and NFS.
        layers = "lowerdir=low,upperdir=up,workdir=work"
        mount = f"cd /run; mkdir low up work both; mount -t overlay -o {layers} overlay both"
        await h1.run("sh", "-ec", mount)
        bind = "--mount", "type=bind,source=/run/both,target=/data"
        await s.create("web", *bind, "--restart-delay", "100ms", "--no-resolve-image")
        await h1.run("swarmlet", "exec", "web", "touch", "/data/shared", "/own")
        await h1.run("test", "-e", "/run/up/shared")

        (task,) = await s.running("web")
        form = "{{.Slot}} {{.Status.ContainerStatus.ContainerID}}"
        slot, container = (await h1.run("docker", "inspect", "-f", form, task["ID"])).stdout.split()
        assert slot == "1"
        ours = await h1.run("swarmlet", "container", "inspect", "-f", "{{.Id}}", task["ID"])
        assert ours.stdout.strip() == container
        form = "{{with .HostConfig}}{{json .Dns}} {{json .Ulimits}} {{.Isolation}}{{end}}"
        shown = await h1.run("docker", "inspect", "-f", form, container)
        assert shown.stdout == "null [] default\n"
        await h1.run("docker", "commit", container, "kept")
        said = await h1.run("docker", "run", "--rm", "kept", "stat", "-c", "%u", "/own")
        assert said.stdout == "0\n"

        await h1.run("docker", "rm", "-f", container)
        assert container not in (await h1.run("docker", "ps", "-aq", "--no-trunc")).stdout
        await eventually(
            lambda: h1.run("docker", "service", "ps", "web"),
            until=lambda said: "exit (137)" in said.stdout,
        )
        await eventually(
            lambda: s.running("web"),
            until=lambda now: any(
                one["Status"]["ContainerStatus"]["ContainerID"] != container for one in now
            ),
        )


async def test_a_task_works_in_a_new_volume_and_is_healthy_again_after_a_pause() -> None:
    async with swarm(1, 0) as s:
        run = partial(s.first.run, "swarmlet")
        place = ("--workdir", "/data/job", "--mount", "source=data,target=/data,readonly")
        await s.create("web", *place, "--health-cmd", "true", "--health-interval", "50ms")
        assert (await run("exec", "web", "pwd")).stdout == "/data/job\n"
        events = partial(run, "events", "--since", "0", "--until", "0s")
        await eventually(events, until=lambda said: said.stdout.count(": healthy") == 1)
        await run("pause", "web.1")
        await run("unpause", "web.1")
        await eventually(events, until=lambda said: said.stdout.count(": healthy") == 2)
