"""What a deployment gives to its tasks, and what it refuses before it stops one."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

POD = """
kind: Secret
metadata: {name: db}
stringData: {password: precious}
---
kind: Deployment
metadata: {name: web}
spec:
  minReadySeconds: 1
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: busybox
        command: [sh, -c, 'echo $0 $URL > /dev/shm/seen; exec sleep 1000', $(PASSWORD)]
        env:
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
        - {name: URL, value: "pg://$(PASSWORD)@db"}
        readinessProbe: {exec: {command: [sh, -c, 'test $PASSWORD = prec"io"us']}, periodSeconds: 1}
        volumeMounts: [{name: api, mountPath: /var/run/docker.sock}]
      volumes: [{name: api, hostPath: {path: /var/run/docker.sock}}]
"""
ONCE = """
services:
  migrate:
    image: busybox
    restart: "no"
    command: sh -c 'echo one >> /data/runs'
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1s}}
volumes: {data: }
"""


async def test_tasks_get_secret_variables_and_our_socket_also_after_a_restart() -> None:
    async with swarm(workers=0) as s:
        host, run = s.first, partial(s.first.run, "swarmlet")
        await run("apply", "-f", "-", stdin=POD)
        inside = partial(run, "exec", "default_web.1", "sh", "-c")
        assert (await inside("cat /dev/shm/seen")).stdout == "precious pg://precious@db\n"
        socket = (await inside("stat -c %i /var/run/docker.sock")).stdout
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        again = await eventually(lambda: inside("echo $PASSWORD; ls /run/secrets; true"))
        assert again.stdout == "precious\n"
        assert (await host.run("stat", "-c", "%i", "/run/swarmlet/swarmlet.sock")).stdout == socket
        (task,) = await s.running("default_web")
        for words in ("service inspect default_web", f"inspect {task['ID']}"):
            assert "precious" not in (await run(*words.split())).stdout
        shown = (await run("container", "inspect", "default_web.1")).stdout
        assert ("precious" in shown, "PASSWORD={{secret" in shown) == (False, True)
        stored = f"grep -rl precious {host.state_dir}/containers --exclude-dir=upper; true"
        assert (await host.run("sh", "-c", stored)).stdout == ""

        bind = "-v", "/var/run/docker.sock:/s:ro"
        await run("create", "--name", "proxy", *bind, "busybox", "test", "-S", "/s")
        await run("cp", __file__, "proxy:/")
        await run("start", "--attach", "proxy")
        await host.run("test", "!", "-e", "/run/docker.sock")

        for text in (ONCE, ONCE, ONCE.replace("one", "two"), ONCE.replace("one", "two")):
            await run("stack", "deploy", "-c", "-", "shop", stdin=text)
        runs = await run("run", "--rm", "-v", "shop_data:/data", "busybox", "cat", "/data/runs")
        assert runs.stdout == "one\ntwo\n"


FAST = "stop_signal: KILL, deploy: {update_config: {monitor: 100ms}}"
APP = "image: busybox, command: sleep 1000, " + FAST


async def test_a_deployment_checks_the_nodes_before_it_stops_a_task(tmp_path: Path) -> None:
    async with swarm(workers=1) as s:
        h1, h2 = s.hosts
        run = partial(h1.run, "swarmlet")

        async def deploy(text: str, *words: str) -> tuple[int, str]:
            done = await run("stack", "deploy", "-c", "-", *words, stdin=text, check=False)
            return done.code, done.stdout + done.stderr

        def shop(volume: str, more: str = "") -> str:
            db = f"db: {{{APP}, volumes: ['data:/d', {more}]}}"
            return f"{{services: {{web: {{{APP}}}, {db}}}, volumes: {{data: {{{volume}}}}}}}"

        await h2.run("swarmlet", "volume", "create", "ledger")
        code, said = await deploy(shop("external: true, name: ledgr"), "shop")
        assert (code, "volume ledgr is external and on no node" in said) == (1, True)
        assert (await run("service", "ls", "-q")).stdout == ""
        external = shop("external: true, name: ledger")
        assert (await deploy(external, "shop"))[0] == 0
        assert await s.hosts_of("shop_db") == ["h2"]
        assert (await deploy(external, "--plan", "shop"))[1].startswith("Nothing would change")

        # Each host has a /run of its own.
        tasks = [(await s.running(name))[0]["ID"] for name in ("shop_web", "shop_db")]
        await h1.run("mkdir", "/run/disk")
        options = "name: ledger, driver_opts: {type: tmpfs, device: tmpfs}"
        await run("exec", "shop_db.1", "touch", "/d/file")
        for text, words in (
            (shop("external: true, name: ledger", "/run/disk:/e"), "is missing on node h2"),
            (shop(options), "volume ledger exists on node h2 with other options"),
            (external.replace("image: busybox", "image: localhost/typo"), "localhost/typo"),
        ):
            code, said = await deploy(text.replace("1000", "1001"), "shop")
            assert (code, words in said, "Nothing was deployed" in said) == (1, True, True), said
        bind = "type=bind,src=/run/none,dst=/e"
        for client in ("swarmlet", "docker"):
            update = client, "service", "update", "--mount-add", bind, "shop_web"
            assert "missing on nodes h1, h2" in (await h1.run(*update, check=False)).stderr
        said = (await run("service", "create", "--mount", bind, "busybox", check=False)).stderr
        assert "missing on nodes h1, h2" in said
        assert [(await s.running(name))[0]["ID"] for name in ("shop_web", "shop_db")] == tasks

        # As Compose leaves it for a project in the directory My.Till.
        label = "--label", "com.docker.compose.project=mytill"
        await run("volume", "create", *label, "mytill_data")
        old = "--name", "old", *label, "-v", "mytill_data:/d", "busybox"
        await run("run", "-d", *old, "sh", "-c", "echo kept > /d/file; exec sleep 1000")
        code, said = await deploy(shop(""), "My.Till")
        assert (code, "compose -p mytill down" in said) == (1, True)
        await eventually(lambda: run("exec", "old", "cat", "/d/file"))
        await run("rm", "-f", "old")
        assert (await deploy(shop(""), "My.Till"))[0] == 0
        assert (await run("exec", "My.Till_db.1", "cat", "/d/file")).stdout == "kept\n"
        assert (await deploy(shop(""), "--plan", "My.Till"))[1].startswith("Nothing would change")

        # A rebuild is in the plan, and --force takes it.
        file, recipe = tmp_path / "compose.yaml", tmp_path / "Dockerfile"
        file.write_text(f"services: {{app: {{build: ., command: sleep 1000, {FAST}}}}}")
        recipe.write_text("FROM busybox\nENV V=1\n")
        await run("stack", "deploy", "-c", str(file), "made")
        recipe.write_text("FROM busybox\nENV V=2\n")
        images = (await run("image", "ls", "-q")).stdout
        diff = await run("stack", "diff", "-c", str(file), "made", check=False)
        assert (diff.code, "(a new build)" in diff.stdout) == (1, True)
        assert (await run("image", "ls", "-q")).stdout == images
        await run("build", "-t", "made_app", str(tmp_path))
        await run("service", "update", "--force", "made_app")
        assert (await run("exec", "made_app.1", "sh", "-c", "echo $V")).stdout == "2\n"
        await run("stack", "diff", "-c", str(file), "made")

        # Nothing listens at that port of the lab's host.
        away = "127.0.0.1:1/app:1"
        await run("tag", "busybox", away)
        await run("service", "update", "--detach", "--image", away, "made_app")
        again = await run("service", "update", "--detach", "--image", away, "made_app", check=False)
        assert (again.code, "nothing was updated" in again.stderr) == (1, True)
