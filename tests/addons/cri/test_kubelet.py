"""A stock kubelet runs its pods here: it judges what `swarmlet cri` says of them."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.addons.cri.test_cri import serve
from tests.engine.box import box
from tests.lab import Host, eventually

PROGRAMS = Path(__file__).parents[3] / "build/kubernetes/bin"
CLUSTER = Path(__file__).with_name("cluster.py")

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (PROGRAMS / "kubelet").exists(), reason="scripts/test installs the kubelet"
    ),
]


def container(name: str, *words: str, **more: Any) -> dict[str, Any]:
    image = {"image": "busybox", "imagePullPolicy": "Never"}
    return {"name": name, "command": list(words), **image, **more}


def pod(name: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


WORK = {"volumeMounts": [{"name": "work", "mountPath": "/site"}]}
TOOLS = [
    {"name": "tools", "mountPath": "/whole"},
    {"name": "tools", "mountPath": "/part", "subPath": "bin"},
]
WEB = pod(
    "web",
    terminationGracePeriodSeconds=1,
    volumes=[
        {"name": "work", "emptyDir": {"medium": "Memory"}},
        {"name": "tools", "image": {"reference": "busybox", "pullPolicy": "Never"}},
    ],
    initContainers=[
        container("first", "sh", "-c", "echo prepared >/site/index.html", **WORK),
        container(
            "side",
            "sh",
            "-c",
            "echo beside; sleep 1000",
            restartPolicy="Always",
            volumeMounts=TOOLS,
        ),
    ],
    containers=[
        container(
            "main",
            *("httpd", "-f", "-p", "80", "-h", "/site"),
            **WORK,
            ports=[{"containerPort": 80, "hostPort": 8088}],
            resources={"limits": {"memory": "64Mi", "cpu": "500m"}},
            readinessProbe={"httpGet": {"port": 80, "path": "/"}, "periodSeconds": 1},
            livenessProbe={"exec": {"command": ["test", "-e", "/site/index.html"]}},
        )
    ],
)
#: With 3 if its root is not the host's.
ENDS = "read inside outside rest </proc/self/uid_map; test $outside -gt 0 && exit 3"
PODS = (
    WEB,
    pod("none", restartPolicy="Never", containers=[container("c", "/nothing")]),
    pod("again", hostUsers=False, containers=[container("c", "sh", "-c", ENDS)]),
)


class Kubelet:
    """Its own API, in *host*."""

    def __init__(self, host: Host, folder: Path) -> None:
        self.host, self.folder = host, folder

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        words = (sys.executable, str(CLUSTER), str(PROGRAMS), str(self.folder), "alone")
        pipe = subprocess.PIPE
        process = await self.host.popen(*words, stdin=pipe, stdout=pipe, stderr=None)
        assert process.outer.stdin is not None
        assert process.outer.stdout is not None
        assert await process.outer.stdout.receive_some() == b"ready\n"
        yield
        await process.outer.stdin.aclose()
        await process.wait()

    async def ask(self, path: str, *words: str) -> str:
        return (
            await self.host.run("curl", "-ksS", *words, f"https://127.0.0.1:10250/{path}")
        ).stdout

    async def pods(self) -> dict[str, dict[str, Any]]:
        """Their status by name."""
        found = json.loads(await self.ask("pods"))["items"] or []
        return {one["metadata"]["name"].removesuffix("-h1"): one["status"] for one in found}


def is_settled(pods: dict[str, dict[str, Any]]) -> bool:
    """Whether one serves, one has failed and one was started again."""
    if len(pods) < len(PODS):
        return False
    conditions = {one["type"]: one["status"] for one in pods["web"].get("conditions", ())}
    again = pods["again"].get("containerStatuses", ())
    return (
        conditions.get("Ready") == "True"
        and pods["none"]["phase"] == "Failed"
        and any(one["restartCount"] > 0 and "terminated" in one["lastState"] for one in again)
    )


def knows_the_disk(summary: str) -> bool:
    pods = json.loads(summary)["pods"] or ()
    web = [one for pod in pods if pod["podRef"]["name"] == "web-h1" for one in pod["containers"]]
    return bool(web and web[0].get("rootfs", {}).get("capacityBytes"))


async def test_a_kubelet_runs_its_pods(tmp_path: Path) -> None:
    async with box() as b:
        await serve(b.host)
        kubelet = Kubelet(b.host, tmp_path / "kubelet")
        async with kubelet.running():
            for one in PODS:
                file = kubelet.folder / "pods" / f"{one['metadata']['name']}.json"
                file.write_text(json.dumps(one))
            pods = await eventually(kubelet.pods, until=is_settled)
            (ended,) = pods["none"]["containerStatuses"]
            assert ended["state"]["terminated"]["reason"] == "StartError"
            (again,) = pods["again"]["containerStatuses"]
            assert again["lastState"]["terminated"]["exitCode"] == 3
            assert await b.ask(8088) == "prepared"
            said = await kubelet.ask("run/default/web-h1/main?cmd=cat%20/site/index.html", "-XPOST")
            assert said == "prepared\n"
            for path in ("/whole/bin/busybox", "/part/busybox"):
                said = await kubelet.ask(f"run/default/web-h1/side?cmd=ls%20{path}", "-XPOST")
                assert said == f"{path}\n"
            log = partial(kubelet.ask, "containerLogs/default/web-h1/side")
            await eventually(log, until=lambda said: said == "beside\n")
            await eventually(partial(kubelet.ask, "stats/summary"), until=knows_the_disk)
            kept = await b.out("ps", "-q", "--filter", "name=_web-h1_")

        async with kubelet.running():  # it finds them as they were
            await eventually(kubelet.pods, until=is_settled)
            assert await b.out("ps", "-q", "--filter", "name=_web-h1_") == kept
            for file in (kubelet.folder / "pods").iterdir():
                file.unlink()
            # What has ended it removes each minute.
            await eventually(b.names, until=lambda names: not names)
