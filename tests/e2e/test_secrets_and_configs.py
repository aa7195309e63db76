"""Secrets and configs, from a file here to a file in a container on another host."""

from __future__ import annotations

import hashlib
import json
import random
from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

TOKEN, NEXT, SETTING = "tok3n-of-the-gate", "an0ther-token", "colour = green"
#: Tells that it has the secret, without telling it.
TELL = "md5sum < /run/secrets/token; stat -c %u:%a /run/secrets/token; cat /etc/shop; sleep 1000"


async def test_a_secret_reaches_its_container_and_no_disk() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await h1.run("swarmlet", "secret", "create", "token", stdin=TOKEN)
        await h1.run("docker", "config", "create", "shop", "-", stdin=SETTING + "\n")
        create = ["--constraint", "node.hostname==h2", "--config", "source=shop,target=/etc/shop"]
        secret = "source=token,uid=7,mode=0400"
        await s.create("web", *create, "--secret", secret, command=("sh", "-c", TELL))
        expected = [hashlib.md5(TOKEN.encode()).hexdigest(), "7:400", SETTING]

        async def said() -> str:
            return (await h1.run("swarmlet", "service", "logs", "web")).stdout

        await eventually(said, until=lambda text: all(word in text for word in expected))

        # The search finds the config, which the container wrote to its log, and no secret.
        assert await files_with(h2, SETTING)
        for host in s.hosts:
            assert await files_with(host, TOKEN) == []

        # Alone after a power cut, the node has all that the task needs.
        await h1.cut()
        await h2.reboot()
        await h2.start_daemon()
        await h2.wait_ready()

        async def pids() -> int:
            return len(h2.container_pids())

        await eventually(pids, until=bool)
        assert await files_with(h2, TOKEN) == []
        await h1.heal()

        # Docker's way to another content: another secret, at the same place.
        await s.wait_running("web", 1)
        await h1.run("docker", "secret", "create", "token2", "-", stdin=NEXT)
        refused = await h1.run("docker", "secret", "rm", "token", check=False)
        assert "in use by service web" in refused.stderr
        change = ["--secret-rm", "token", "--secret-add", "source=token2,target=token"]
        await h1.run("docker", "service", "update", "--update-monitor", "1s", *change, "web")
        wanted = hashlib.md5(NEXT.encode()).hexdigest()
        await eventually(said, until=lambda text: wanted in text)
        await h1.run("docker", "secret", "rm", "token")
        assert TOKEN not in json.dumps((await h1.api("GET", "/secrets")).body.decode())

        # Removed in its absence, the node gives all of it up when it hears of that.
        await h1.run("swarmlet", "node", "rm", "--force", "h2")
        await eventually(pids, until=lambda count: not count)
        assert "removed from the cluster" in h2.log.read_text()


async def files_with(host: Host, text: str) -> list[str]:
    """Files of the host's disk in which *text* is."""
    search = partial(host.run, "grep", "-rlaF", "-e", text, str(host.state_dir), check=False)
    # With 2 it ends if a file went that it had just found: the daemon lives.
    found = await eventually(search, until=lambda done: done.code in (0, 1))
    return found.stdout.split()


async def test_the_largest_config_goes_through_the_log_to_every_node() -> None:
    async with swarm(3, 0) as s:
        h1, h2, _ = s.hosts
        file, content = h1.folder / "large", random.Random(1).randbytes(1000 * 1024)
        file.write_bytes(content)
        await h2.run("docker", "config", "create", "--label", "a=b", "large", str(file))
        command = ("sh", "-c", "sha256sum /large; sleep 1000")
        await s.create("sum", "--mode", "global", "--config", "large", "--detach", command=command)
        await eventually(
            lambda: h1.run("swarmlet", "service", "logs", "sum"),
            until=lambda done: done.stdout.count(hashlib.sha256(content).hexdigest()) == 3,
        )
        file.write_bytes(content + b"!")
        refused = await h1.run("docker", "config", "create", "larger", str(file), check=False)
        assert "a config has 1 to 1024000" in refused.stderr


async def test_templates_are_filled_in_for_their_task() -> None:
    async with swarm(1, 0) as s:
        docker = partial(s.first.run, "docker")
        await docker("secret", "create", "token", "-", stdin=TOKEN)
        text = '{{env "WHO"}}:{{secret "token"}}@{{.Node.Hostname}}'
        flags = ["--no-resolve-image", "--secret", "token"]
        for kind in ("secret", "config"):
            await docker(kind, "create", "--template-driver", "golang", "url", "-", stdin=text)
            flags += [f"--{kind}", "url"]
        who = 'WHO={{if .Task.Slot}}{{index .Service.Labels "a" | printf "%s!"}}{{end}}'
        await s.create("web", *flags, "--label", "a=me", "--env", who)
        said = await s.first.run("swarmlet", "exec", "web", "cat", "/url", "/run/secrets/url")
        assert said.stdout == f"me!:{TOKEN}@h1" * 2


async def test_a_node_that_returns_is_not_sent_its_large_config_again() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        content = random.Random(1).randbytes(450_000).hex()
        await h1.run("swarmlet", "config", "create", "large", "-", stdin=content)
        create = "--constraint", "node.hostname==h2", "--config", "large"
        await s.create("first", *create)

        async def received() -> int:
            (card,) = json.loads((await h2.run("ip", "-j", "-s", "link", "show", "eth0")).stdout)
            return int(card["stats64"]["rx"]["bytes"])

        await h2.stop_daemon()
        before = await received()
        await h2.start_daemon()
        await h2.wait_ready()
        await s.create("second", *create)
        assert await received() - before < len(content) / 2
        shown = await h2.run("swarmlet", "exec", "second.1", "md5sum", "/large")
        assert shown.stdout.split()[0] == hashlib.md5(content.encode()).hexdigest()
