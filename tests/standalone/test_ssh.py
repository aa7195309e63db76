"""`docker -H ssh://HOST`, where swarmlet stands in for the docker client on the far side."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.standalone.box import box

pytestmark = pytest.mark.level5
#: In the place of ssh, which this machine need not serve: runs its command with another PATH.
SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift 2
PATH={far}:$PATH exec sh -c "$*"
"""


async def test_clients_come_by_ssh_without_docker_there(tmp_path: Path) -> None:
    far, ssh = tmp_path / "far", tmp_path / "ssh"
    far.mkdir()
    ssh.write_text(SSH.format(far=far))
    ssh.chmod(0o755)
    async with box() as b:
        program = (await b.host.run("sh", "-c", "command -v swarmlet")).stdout.strip()
        (far / "docker").symlink_to(program)
        for place in ("", f"{b.host.run_dir}/swarmlet.sock"):
            words = ["-H", f"ssh://me@far{place}", "run", "--rm", "-i", "busybox", "wc", "-c"]
            path = ["env", "sh", "-c", f'PATH={tmp_path}:$PATH exec docker "$@"', "sh"]
            done = await b.host.run(*path, *words, stdin="\x10\x11" * 5)  # no key lets go of it
            assert done.stdout.strip() == "10"
        own = ["--config", str(tmp_path / "docker")]
        await b.host.run(*path, *own, "context", "create", "far", "--docker", "host=ssh://me@far")
        await b.host.run(*path, *own, "--context", "far", "volume", "create", "by-ssh")
        assert await b.out("volume", "ls", "-q") == "by-ssh"
