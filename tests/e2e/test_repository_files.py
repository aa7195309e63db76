"""A followed stack mounts files of its repository."""

import sys

import pytest
import trio

from tests.addons.gitops import gitserver
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

COMPOSE = """
services:
  web:
    image: busybox
    pull_policy: never
    command: /opt/run
    user: "1000"
    volumes: ["./app:/opt:ro", "./page:/page:ro", "./app/sub:/bin/sub:ro"]
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 1ms}}
"""
LOOK = "cat /page /opt/sub/a; wc -c < /opt/sub/empty; ls /opt; (echo > /page || touch /opt/b) 2>&-"


async def test_a_commit_changes_the_mounted_files_and_a_rollback_brings_them_back(
    tmp_path, nursery
):
    repository = gitserver.Repository(tmp_path / "shop")
    files = {"app/run": "#!/bin/sh\nexec sleep 999", "app/sub/a": "a\n", "app/sub/empty": ""}
    repository.commit({"compose.yaml": COMPOSE, **files, "page": "one\n"})
    (repository.folder / "app/run").chmod(0o755)
    repository.commit({})
    async with swarm(workers=0) as s:
        (host,) = s.hosts
        server = [*s.lab.network.enter(), sys.executable, gitserver.__file__]
        await nursery.start(trio.run_process, [*server, s.lab.client_address, "8099", tmp_path])

        async def sees(text):
            async def look():
                words = "swarmlet", "exec", "shop_web", "sh", "-c", f"{LOOK} && echo written"
                return (await host.run(*words, check=False)).stdout.split()

            await eventually(look, until=lambda seen: seen == text.split(), within=90)

        async def is_at(commit):
            said = (await host.run("swarmlet", "stack", "following")).stdout
            return commit[:12] in said and "up to date" in said

        flags = f"--git=http://{s.lab.client_address}:8099/shop", "--insecure", "--every=1s"
        words = "swarmlet", "stack", "follow", "shop", *flags, "--token-file=-"
        await host.run(*words, stdin=gitserver.TOKEN, within=90)
        await sees("one a 0 run sub")
        commit = repository.commit({"page": "two\n", "app/new": "1"})
        await sees("two a 0 new run sub")
        await eventually(lambda: is_at(commit), within=90)
        await host.run("swarmlet", "stack", "rollback", "shop", within=90)
        await sees("one a 0 run sub")
