"""How long does a call of a function take, from no task at all and while one runs?

On a host of the lab: a first call through `swarmlet function serve`, which has a task made and
waits for it, against a container that Docker is asked to run with a published port, until that
answers. Warm calls go to what runs then. Each call is a connection of its own. Next to the seconds
of the clock are those of the processor, of all daemons and helpers, which count on a busy machine.
"""

from __future__ import annotations

import base64
import json
import os
import time
from collections.abc import Awaitable, Callable

import trio

from scripts.benchmarks.build import cpu_of_all
from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import IMAGE, Side
from tests.lab import Lab, eventually
from tests.lab.dialer import Dialer

COLD, COLD_QUICK = 20, 5
WARM = 200
PORT = 8080
COMMAND = ["httpd", "-f", "-p", str(PORT), "-h", "/www"]
TIMEOUT = 30.0


async def measure(report: Report, side: str, *, quick: bool) -> None:
    async with Lab(1) as lab:
        if side != OURS:
            lab.hosts[0].environment["PATH"] = os.environ["PATH"]  # where another dockerd may be
        cluster = Side(lab, side)
        await cluster.start(lab.hosts[0])
        await cluster.load_image(lab.hosts[0])
        bench = Bench(report, side, cluster)
        try:
            await (bench.ours if side == OURS else bench.peer)(COLD_QUICK if quick else COLD)
        finally:
            bench.dialer.close()


class Bench:
    def __init__(self, report: Report, side: str, cluster: Side) -> None:
        self._report = report
        self._side = side
        self._cluster = cluster
        self._host = cluster.first
        self.dialer = Dialer(f"/proc/{self._host.pid}/ns/net")

    async def ours(self, runs: int) -> None:
        await self._cluster.init()
        await self._host.popen("swarmlet", "function", "serve")
        await eventually(lambda: self._ask("GET", "/healthz"), until=lambda text: "200" in text)
        service = {
            "Name": "page",
            "Labels": {"com.openfaas.function": "page"},
            "Mode": {"Replicated": {"Replicas": 0}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": IMAGE, "Args": COMMAND, "StopSignal": "SIGKILL"}
            },
        }
        await self._cluster.create_service(service)

        async def call() -> str:
            return await self._ask("GET", "/function/page")

        for _ in range(runs):
            await self._clock("from nothing to the answer", call)
            none = json.dumps({"replicas": 0})
            await self._ask("POST", "/system/scale-function/page", none)
            await self._cluster.until(lambda: self._cluster.tasks("page"), lambda found: not found)
        await call()
        await self._warm(call)

    async def peer(self, runs: int) -> None:
        port = f"{PORT}/tcp"
        document = {
            "Image": IMAGE,
            "Cmd": COMMAND,
            "ExposedPorts": {port: {}},
            "HostConfig": {"PortBindings": {port: [{"HostPort": str(PORT)}]}, "AutoRemove": True},
        }

        async def run() -> str:
            made = await self._cluster.call(self._host, "POST", "/containers/create", document)
            await self._cluster.call(self._host, "POST", f"/containers/{made['Id']}/start")
            ids.append(made["Id"])
            return await eventually(call, until=lambda text: "200" in text, every=0.002)

        async def call() -> str:
            return await self._ask("GET", "/")

        ids: list[str] = []
        for number in range(runs):
            await self._clock("from nothing to the answer", run)
            if number + 1 < runs:
                await self._cluster.call(self._host, "DELETE", f"/containers/{ids[-1]}?force=1")
        await self._warm(call)

    async def _warm(self, call: Callable[[], Awaitable[str]]) -> None:
        began, used = time.perf_counter(), cpu_of_all([self._host])
        for _ in range(WARM):
            assert "200" in await call()
        seconds, used = time.perf_counter() - began, cpu_of_all([self._host]) - used
        self._report.add(self._side, "while it runs", "ms", seconds * 1000 / WARM)
        self._report.add(self._side, "the same, processor", "ms", used * 1000 / WARM)

    async def _clock(self, row: str, call: Callable[[], Awaitable[str]]) -> None:
        began, used = time.perf_counter(), cpu_of_all([self._host])
        answer = await call()
        seconds = time.perf_counter() - began
        assert "200" in answer, answer
        self._report.add(self._side, row, "ms", seconds * 1000)
        used = cpu_of_all([self._host]) - used
        self._report.add(self._side, "the same, processor, first call", "ms", used * 1000)

    async def _ask(self, method: str, path: str, body: str = "") -> str:
        """Return the whole answer; "" if nothing listens."""
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
        if path.startswith("/system/"):
            password = self._host.outside(self._host.run_dir / "gateway-password").read_bytes()
            login = base64.b64encode(b"admin:" + password.strip()).decode()
            head += f"Authorization: Basic {login}\r\n"
        with trio.fail_after(TIMEOUT):
            try:
                stream = await self.dialer.connect("127.0.0.1", PORT)
            except OSError:
                return ""
            async with stream:
                await stream.send_all(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
                try:
                    return b"".join([piece async for piece in stream]).decode(errors="replace")
                except trio.BrokenResourceError:
                    return ""
