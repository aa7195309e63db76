"""Every flag of Docker's client is known here: it works, or it is refused by its name."""

from __future__ import annotations

import os
import re
import shutil
import subprocess

import click
import pytest

from swarmlet.cli.main import cli

COMMANDS = """
run, create, start, stop, restart, kill, pause, unpause, wait, rm, ps, exec, attach, logs, top,
inspect, stats, port, diff, cp, export, commit, rename, events, images, rmi, load, save, tag,
history, import, pull, build, builder prune,
image save, image load, container prune, container update, container ls, image prune, image ls,
image rm, image inspect, volume create, volume ls, volume inspect, volume rm, volume prune,
network connect, network disconnect, network prune, network create, network ls, network inspect,
network rm, system df, system prune, system info, version, service create, service update,
service ls, service ps, service logs, service scale, service rollback, service rm, service inspect,
node ls, node ps, node update, node inspect, node rm, node promote, node demote, swarm init,
swarm join, swarm leave, swarm update, swarm ca, swarm join-token, secret create, secret ls,
secret inspect, secret rm, config create, config ls, config inspect, config rm, stack deploy,
stack ls, stack ps, stack services, stack rm, stack config
""".replace("\n", " ").split(", ")
FLAG = re.compile(r"^\s+(?:(-\w), )?(--[a-z0-9-]+)", re.MULTILINE)
#: Of Docker's client itself, or of a daemon that runs Windows.
ELSEWHERE = {"--help"}
pytestmark = pytest.mark.skipif(shutil.which("docker") is None, reason="no docker client here")


def find(words: list[str]) -> click.Command:
    command: click.Command = cli
    ctx = click.Context(cli, info_name="swarmlet")
    for word in words:
        assert isinstance(command, click.Group)
        found = command.get_command(ctx, word)
        assert found is not None, words
        command = found
        ctx = click.Context(command, parent=ctx, info_name=word)
    return command


@pytest.mark.parametrize("line", COMMANDS)
def test_every_flag_of_docker_is_known(line: str) -> None:
    words = line.split()
    # Else a client that finds the buildx plugin shows that one's flags for `build` and `builder`.
    environment = {**os.environ, "DOCKER_BUILDKIT": "0"}
    text = subprocess.run(
        ["docker", *words, "--help"],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
        timeout=30,
    ).stdout
    known = {flag for param in find(words).params for flag in (*param.opts, *param.secondary_opts)}
    theirs = FLAG.findall(text.partition("Options:")[2])
    flags = {flag for pair in theirs for flag in pair if flag} - ELSEWHERE
    assert not flags - known, f"{line}: {sorted(flags - known)}"
