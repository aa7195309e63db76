"""A restart of the daemon makes no container ready, and takes that from none."""

from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_probes import status
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: Asked often until it has passed, and then not again.
CHECK = (
    *("--health-cmd=ls /go", "--health-interval=1h"),
    *("--health-start-period=1h", "--health-start-interval=200ms"),
)
#: The side container's probe gives no answer until it is ready.
POD = """
kind: Pod
metadata: {name: pod, labels: {app: pod}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: localhost/busybox, command: [httpd, -f, -h, /var/www]}
  - name: side
    image: localhost/busybox
    command: [sleep, "1000"]
    readinessProbe:
      {exec: {command: [sh, -c, "until ls /go; do sleep 0.1; done"]}, timeoutSeconds: 600}
---
kind: Service
metadata: {name: pod}
spec: {type: NodePort, selector: {app: pod}, ports: [{port: 80, nodePort: 8083}]}
---
kind: Pod
metadata: {name: late}
spec:
  terminationGracePeriodSeconds: 0
  initContainers:
  - {name: init, image: localhost/busybox, command: [sh, -c, "until ls /go; do sleep 0.1; done"]}
  containers:
  - {name: main, image: localhost/busybox, command: [sleep, "1000"]}
"""


async def test_containers_are_as_ready_as_they_were():
    async with swarm(workers=0) as s:
        h1 = s.first
        run = partial(h1.run, "swarmlet")

        async def health():
            form = "--format={{.State.Health.Status}}"
            return (await run("inspect", form, "well.1", "cold.1", "hand", "again")).stdout.split()

        async def answers(port):
            url = f"http://{h1.address}:{port}/"
            return bool((await s.lab.client("curl", "-sm", "0.5", url, check=False)).stdout)

        await s.create("well", "--detach", "--publish=8081:80", *CHECK)
        await s.create("cold", "--detach", "--publish=8082:80", *CHECK)
        await run("tag", "busybox", "localhost/busybox")  # so that no registry is asked
        await run("apply", "--detach", "-f", "-", stdin=POD)
        for name in ("hand", "again"):
            await run("run", "-d", "--name", name, *CHECK, "busybox", "sleep", "1000")
        for name in ("cold.1", "default_pod.1.side"):
            await eventually(partial(run, "exec", name, "true"))
        for name in ("well.1", "hand", "again"):
            await eventually(partial(run, "exec", name, "touch", "/go"))
        await eventually(health, until=lambda said: said.count("healthy") == 3)
        for name in ("well.1", "hand", "again"):
            await run("exec", name, "rm", "/go")  # so that only the last daemon knows
        await run("restart", "-t0", "again")
        await eventually(partial(run, "exec", "default_late.1.init", "touch", "/half"))

        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        await s.wait_running("well", 1)
        await eventually(health, until=lambda said: said == ["healthy", "starting"] * 2)
        await status(s, "cold", State="starting", Message="has not passed yet")
        await eventually(partial(answers, 8081), until=bool)
        for name, port in ("cold.1", 8082), ("default_pod.1.side", 8083):
            assert not await answers(port)
            await run("exec", name, "touch", "/go")
            await eventually(partial(answers, port), until=bool)
        await s.wait_running("cold", 1)
        await run("exec", "-d", "default_late.1.init", "mv", "/half", "/go")
        await s.wait_running("default_late", 1)


@pytest.mark.costly
async def test_a_stop_and_another_nodes_readiness_outlast_the_daemon():
    patient = "trap 'echo signal' TERM; echo up; while :; do sleep 0.1; done"
    async with swarm(workers=1) as s:
        h1, h2 = s.hosts
        run = partial(h1.run, "swarmlet")

        async def servers():
            return {await s.ask(h1) for _ in range(12)}

        async def said():
            return (await run("logs", slow)).stdout.split()

        async def container(host, service):
            return (await host.run("swarmlet", "ps", "-qf", f"name={service}")).stdout.strip()

        ready = ("--ready-cmd=test ! -e /busy", "--ready-interval=200ms")
        await s.create("web", "--mode=global", "--publish=8080:80", *ready)
        here = ("--constraint=node.role==manager", "--stop-grace-period=10m")
        await s.create("slow", *here, command=("sh", "-c", patient))
        slow = await container(h1, "slow")
        await eventually(said, until=bool)
        await run("service", "scale", "-d", "slow=0")
        await eventually(said, until=lambda words: "signal" in words)
        await eventually(servers, until=lambda found: len(found) == 2)
        await h2.run("swarmlet", "exec", await container(h2, "web"), "touch", "/busy")
        own = await eventually(servers, until=lambda found: len(found) == 1)

        await h2.stop_daemon()  # so that the next leader has to guess
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        await s.create("later", here[0])  # by then the leader has told h1 everything
        assert await servers() == own
        assert await said() == ["up", "signal"]
