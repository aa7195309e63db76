"""What `inspect` tells of a container's health, check by check."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_each_check_is_told_with_its_code_and_counts_as_in_docker() -> None:
    async with box() as b:
        options = ["--health-cmd", "echo asked; test -e /well || exit 3"]
        options += ["--health-retries", "1000", "--health-interval", "100ms"]
        await b.docker("run", "-d", "--name", "web", *options, "busybox", "sleep", "1000")
        found = await eventually(
            lambda: health(b), until=lambda found: found["FailingStreak"] > 1, within=60
        )
        assert found["Status"] == "starting", "it takes a thousand to be unhealthy"
        last = found["Log"][-1]
        assert (last["ExitCode"], last["Output"]) == (3, "asked\n")
        assert last["Start"] < last["End"]
        await b.docker("exec", "web", "touch", "/well")
        found = await eventually(
            lambda: health(b), until=lambda found: found["Status"] == "healthy", within=60
        )
        assert found["FailingStreak"] == 0
        assert found["Log"][-1]["ExitCode"] == 0
        await b.docker("pause", "web")
        assert (await health(b))["Status"] == "unhealthy"
        assert await b.out("ps", "-q", "--filter", "health=healthy") == ""
        await b.docker("unpause", "web")
        await eventually(lambda: health(b), until=lambda found: found["Status"] == "healthy")
        await b.docker("kill", "web")
        assert (await health(b))["Status"] == "unhealthy"
        await b.restart_daemon()
        assert (await health(b))["Status"] == "unhealthy"


async def health(b: Box) -> dict[str, Any]:
    found: dict[str, Any] = (await b.inspect("web"))["State"]["Health"]
    return found


async def test_health_is_announced_again_after_a_pause() -> None:
    async with box() as b:
        check = ("--health-cmd", "true", "--health-interval", "50ms")
        await b.docker("run", "-d", "--name", "web", *check, "busybox", "sleep", "999")
        events = ("events", "--since", "0", "--until", "0s", "-f", "event=health_status")
        await eventually(lambda: b.out(*events), until=lambda said: said.count(": healthy") == 1)
        await b.docker("pause", "web")
        await b.docker("unpause", "web")
        await eventually(lambda: b.out(*events), until=lambda said: said.count(": healthy") == 2)

        # Those who listen hear of each check, but none is remembered.
        form = "{{.Action}} {{.Actor.Attributes.exitCode}}"
        heard = await b.host.run("sh", "-c", f"docker events --format '{form}' | head -n 3 | sort")
        assert heard.stdout.replace(" <no value>", "").splitlines() == [
            "exec_create: /bin/sh -c true",
            "exec_die 0",
            "exec_start: /bin/sh -c true",
        ]
        assert "exec_" not in await b.out("events", "--since", "0", "--until", "0s")
