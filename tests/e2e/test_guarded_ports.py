"""The manual's rules that keep a published port to some clients."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

MANUAL = Path(__file__).parents[2] / "docs/networking.md"


async def test_only_the_named_clients_reach_a_port() -> None:
    (rules,) = re.findall(r"```nft\n(table inet guard.*?)```", MANUAL.read_text(), re.DOTALL)
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.create("web", "--publish", "8080:80", "--constraint", "node.hostname==h2")
        await h1.run("swarmlet", "run", "-d", "-p", "8081:80", "busybox", "httpd", "-fh/var/www")
        for port in "8080", "8081":
            ask = "curl", "-fsm1", f"http://{h1.address}:{port}/"
            await eventually(partial(s.lab.client, *ask, check=False), until=lambda d: not d.code)
            await h1.run("nft", rules.replace("8080", port).replace("192.0.2.0/24", h2.address))
            assert (await s.lab.client(*ask, check=False)).code
            await h2.run(*ask, "-m30")
