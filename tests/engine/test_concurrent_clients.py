"""Several clients make random calls on the same few containers, volumes and images at once."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any
from urllib.parse import quote

import pytest
import trio

from tests.engine.box import box
from tests.images.making import tar_of
from tests.lab import LabError
from tests.seeds import fresh

pytestmark = pytest.mark.level5

CLIENTS, STEPS = 5, 150
CONTAINERS, VOLUMES, IMAGES = ["x1", "x2", "x3"], ["v1", "v2"], ["i1", "i2"]
ACTIONS = ["start", "stop", "restart", "kill", "pause", "unpause", "rename?name=x1"]
LOOKS = ["json?size=1", "top", "logs?stdout=1", "changes", "archive?path=/v"]
PRUNES = ["images/prune", "containers/prune", "volumes/prune?filters=" + quote('{"all":["1"]}')]


class Chance(random.Random):
    def container(self) -> dict[str, Any]:
        other = self.choice(CONTAINERS)
        rare = {
            "AutoRemove": True,
            "RestartPolicy": {"Name": "always"},
            "VolumesFrom": [other],
            "PidMode": f"container:{other}",
            "NetworkMode": f"container:{other}",
            "Mounts": [{"Type": "image", "Source": self.choice(IMAGES), "Target": "/i"}],
        }
        host = {name: value for name, value in rare.items() if self.random() < 0.1}
        return {
            "Image": self.choice([*IMAGES, "busybox"]),
            "Cmd": self.choice([["top"], ["top"], ["false"], ["sleep", "0.1"]]),
            "StopTimeout": 0,
            "Volumes": {"/anonymous": {}},
            "HostConfig": {"Binds": [f"{self.choice(VOLUMES)}:/v"], **host},
        }

    def calls(self) -> Iterator[tuple[str, str, bytes]]:
        name, image = self.choice(CONTAINERS), self.choice(IMAGES)
        own, force = f"/containers/{name}", f"force={self.choice('01')}"
        match self.choices(range(9), (6, 8, 3, 5, 1, 2, 2, 3, 1))[0]:
            case 0:
                body = json.dumps(self.container()).encode()
                yield "POST", f"/containers/create?name={name}", body
                yield "POST", f"{own}/start", b""
            case 1:
                yield "POST", f"{own}/{self.choice(ACTIONS)}", b""
            case 2:
                yield "DELETE", f"{own}?force=1&v=1", b""
            case 3:
                yield "GET", f"{own}/{self.choice(LOOKS)}", b""
            case 4:
                yield "PUT", f"{own}/archive?path=/v", tar_of(("a", b"1"))
            case 5:
                yield "POST", f"/commit?container={name}&repo={image}", b""
            case 6:
                what = self.choice([f"images/{image}", f"volumes/{self.choice(VOLUMES)}"])
                yield "DELETE", f"/{what}?{force}", b""
            case 7:
                yield "POST", f"/{self.choice(PRUNES)}", b""
            case 8:
                steps = f"FROM busybox\nRUN echo {self.random()} > /a\n".encode()
                yield "POST", f"/build?t={image}", tar_of(("Dockerfile", steps))


@pytest.mark.parametrize("seed", fresh("a crowd of clients"))
async def test_each_call_works_or_is_refused_and_nothing_is_left(seed: int) -> None:
    done = []
    async with box() as b:
        await b.docker("run", "-d", "--name", "good", "-v", "kept:/kept", "busybox", "top")

        async def client(chance: Chance) -> None:
            for _ in range(STEPS):
                for method, target, body in chance.calls():
                    # A copy is broken off if its container is removed meanwhile.
                    with suppress(LabError) if "archive" in target else nullcontext():
                        answer = await b.host.api(method, target, body)
                        print(method, target, answer.status)
                        assert answer.status < 500, answer.body
                        assert b"errorDetail" not in answer.body
                        done.append(answer.status < 300)

        async with trio.open_nursery() as nursery:
            for number in range(CLIENTS):
                nursery.start_soon(client, Chance(seed + number))
        await b.docker("rm", "--force", "--volumes", *CONTAINERS, check=False)
        await b.docker("volume", "prune", "--all", "--force")
        assert await b.out("volume", "ls", "--quiet") == "kept"
        assert await b.out("ps", "--all", "--format", "{{.Names}} {{.State}}") == "good running"
        await b.docker("exec", "good", "touch", "/kept/file")
        assert " ERROR " not in b.host.log.read_text()
    assert sum(done) > len(done) // 5
