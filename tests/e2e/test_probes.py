"""The start check and the ready check of a task's containers, by flags and as probes of a pod.

And what is waited for where a service has no check and names no port.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
import trio

from swarmlet.agent.readiness import COUNT_FIRST
from tests.e2e.cluster import Swarm, swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: Its liveness probe would end it at once, if it were asked before the startup probe has passed.
POD = """
kind: Pod
metadata: {name: web, labels: {app: web, swarmlet.domain: db.local}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: busybox
    command: [httpd, -f]
    startupProbe: {exec: {command: [ls, /started]}, periodSeconds: 1, failureThreshold: 300}
    livenessProbe: {exec: {command: [ls, /started]}, periodSeconds: 1, failureThreshold: 1,
                    timeoutSeconds: 30}
    readinessProbe: {httpGet: {path: /ready, port: 80}, periodSeconds: 1, failureThreshold: 1}
    volumeMounts: [{name: about, mountPath: /about}]
  - name: side
    image: busybox
    command: [sleep, "1000"]
    readinessProbe: {exec: {command: [test, "!", -e, /busy]}, periodSeconds: 1, failureThreshold: 1}
  volumes:
  - {name: about, downwardAPI: {items: [{path: node, fieldRef: {fieldPath: spec.nodeName}}]}}
---
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 8080}]}
---
kind: Pod
metadata: {name: stuck}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
  - name: stuck
    image: busybox
    command: [sleep, "1000"]
    startupProbe: {tcpSocket: {port: 80}, periodSeconds: 1, failureThreshold: 1}
---
kind: Pod
metadata: {name: beside}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: busybox, command: [sleep, "1000"]}
  - name: side
    image: busybox
    command: [sleep, "1000"]
    startupProbe: {grpc: {port: 80}, periodSeconds: 1, failureThreshold: 1}
"""


async def status(s: Swarm, service: str, **wanted: str) -> dict[str, Any]:
    """Of its first task, once its fields have these words in them."""

    def fits(tasks: list[dict[str, Any]]) -> bool:
        return bool(tasks) and all(v in tasks[0]["Status"].get(k, "") for k, v in wanted.items())

    found: dict[str, Any] = (await eventually(partial(s.tasks, service), until=fits))[0]["Status"]
    return found


async def test_a_pod_gets_connections_while_it_is_ready() -> None:
    async with swarm(workers=0) as s:
        h1 = s.first
        inside = partial(h1.run, "swarmlet", "exec")

        async def answers() -> bool:
            url = f"http://{h1.address}:8080/about/node"
            return (await s.lab.client("curl", "-sm", "1", url, check=False)).stdout == "h1"

        await h1.run("swarmlet", "apply", "--detach", "-f", "-", stdin=POD)
        await status(s, "default_stuck", State="failed", Err="start check has not passed")
        await status(s, "default_beside", Err="side: unhealthy: its start check has not passed")
        await h1.run("swarmlet", "service", "rm", "default_beside")
        first = await status(s, "default_web", State="starting", Message="not ready yet")
        await trio.sleep(1)
        assert (await inside("default_web.1", "hostname", "-f")).stdout.endswith(".db.local\n")
        await inside("default_web.1", "touch", "/started")
        await status(s, "default_web", State="starting", Err="not ready: HTTP/1.1 404")
        assert not await answers()

        await inside("default_web.1", "touch", "/ready")
        await eventually(answers, until=bool)
        await inside("default_web.1.side", "touch", "/busy")
        await status(s, "default_web", Err="container side: not ready: exit code 1")
        await eventually(answers, until=lambda answered: not answered)
        await inside("default_web.1.side", "rm", "/busy")
        await eventually(answers, until=bool)
        last = await status(s, "default_web", State="running")
        assert last["ContainerStatus"] == first["ContainerStatus"], "it was never stopped"

        exported = await h1.run("swarmlet", "export", "--as", "kubernetes", "default")
        assert exported.stderr == ""
        again = await h1.run("swarmlet", "apply", "--detach", "-f", "-", stdin=exported.stdout)
        assert again.stdout.startswith("Nothing has changed")

        await s.create("plain", "--detach", "--ready-cmd", "ls /ready", "--ready-interval", "100ms")
        await status(s, "plain", State="starting", Err="not ready: exit code 1")
        await h1.run("swarmlet", "service", "update", "--detach", "--ready-cmd", "", "plain")
        await s.wait_running("plain", 1)

        await a_task_is_waited_for_until_it_listens_like_the_others(s)


async def a_task_is_waited_for_until_it_listens_like_the_others(s: Swarm) -> None:
    run = partial(s.first.run, "swarmlet")

    async def found() -> int:
        said = await run("exec", "inner.1", "nslookup", "-type=a", "tasks.inner.", check=False)
        return said.stdout.count("Name:")

    late = "until [ $SLOT = 1 -o -e /go ]; do sleep 0.1; done; exec httpd -f"
    options = "--detach", "--network", "back", "--env", "SLOT={{.Task.Slot}}"
    await run("network", "create", "-d", "overlay", "back")
    began = trio.current_time()
    await s.create("inner", *options, command=("sh", "-c", late))
    await eventually(partial(run, "exec", "inner.1", "nc", "127.0.0.1", "80", "-e", "true"))
    # Nothing shows that its ports were counted. That is done before it is twice as old.
    await trio.sleep(trio.current_time() - began + 4 * COUNT_FIRST)
    await eventually(found, until=lambda count: count == 1)
    await run("service", "scale", "--detach", "inner=2")
    await s.wait_running("inner", 2)
    await trio.sleep(0.5)
    assert await eventually(found) == 1  # a question that times out finds none
    await s.first.stop_daemon()  # the next one goes on waiting
    await s.first.start_daemon()
    await s.first.wait_ready()
    await trio.sleep(1)
    assert await eventually(found) == 1
    await run("exec", "inner.2", "touch", "/go")
    await eventually(found, until=lambda count: count == 2)
