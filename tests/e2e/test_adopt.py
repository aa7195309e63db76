"""`swarmlet adopt` takes over from a real Docker: Compose projects, containers, and a swarm."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.dockerd import PREPARE, SOCKET, Dockerd, needs_dockerd
from tests.e2e.replicated import POSTGRES
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, Lab, eventually

pytestmark = [pytest.mark.level5, needs_dockerd]

COMPOSE = Path(__file__).parents[2] / "build/plugins/docker-compose"
IMAGE = "localhost/b:1"
LIBRARIES = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if os.path.exists(path)]
DATABASE = f"""
[ -d /data/pg ] || {{ mkdir /data/pg; chown nobody /data/pg; init=1; }}
run="/usr/bin/setpriv --reuid 65534 --regid 65534 --clear-groups"
[ -z "$$init" ] || $$run {POSTGRES}/initdb -NU postgres /data/pg
echo 'host all all all trust' > /data/pg/pg_hba.conf
echo 'local all all trust' >> /data/pg/pg_hba.conf
exec $$run {POSTGRES}/postgres -D /data/pg -k /tmp -c 'listen_addresses=*'
"""
SHOP = {
    "name": "shop",
    "services": {
        "db": {
            "image": IMAGE,
            "command": ["sh", "-c", DATABASE],
            "restart": "always",
            "stop_signal": "SIGINT",
            "volumes": ["orders:/data", *LIBRARIES],
            "healthcheck": {
                "test": ["CMD", f"{POSTGRES}/pg_isready", "-h", "/tmp", "-U", "postgres"],
                "interval": "300ms",
                "retries": 200,
            },
        },
        "web": {
            "image": IMAGE,
            "command": ["sh", "-c", f"{POSTGRES}/pg_isready -h db && exec httpd -f -h /var/www"],
            "stop_signal": "SIGKILL",
            "ports": ["8080:80"],
            "volumes": ["/uploads", *LIBRARIES],
            "depends_on": {"db": {"condition": "service_healthy"}},
        },
    },
    "volumes": {"orders": {}},
}
SLEEP = "--stop-signal=KILL", IMAGE, "sleep", "9999"


@asynccontextmanager
async def hosts_with_docker(count: int) -> AsyncIterator[tuple[Swarm, list[Dockerd]]]:
    async with Lab(count) as lab:
        s, dockers = Swarm(lab), {host.name: Dockerd(host) for host in lab.hosts}
        rootfs = busybox_rootfs(lab.folder / "rootfs.tar")

        async def start(host: Host) -> None:
            await host.run("sh", "-ec", PREPARE)
            await host.start_daemon()
            await dockers[host.name].start()
            await dockers[host.name]("import", str(rootfs), IMAGE)
            await host.wait_ready()

        try:
            await a_few_at_once(start, lab.hosts)
            yield s, list(dockers.values())
        except BaseException:
            print(s.logs())
            raise


async def adopt(host: Host, *words: str, code: int = 0) -> str:
    done = await host.run("swarmlet", "adopt", "--docker", SOCKET, *words, check=False, within=200)
    assert done.code == code, done
    return done.stdout + done.stderr


async def running(host: Host, *options: str) -> list[str]:
    return sorted((await host.run("docker", *options, "ps", "--format={{.Names}}")).stdout.split())


async def sql(host: Host, query: str, *options: str) -> str:
    psql = f"{POSTGRES}/psql", "-qAtX", "-h", "db", "-U", "postgres", "-c", query
    return (await host.run("docker", *options, "exec", "shop-web-1", *psql)).stdout.strip()


@pytest.mark.skipif(not (POSTGRES and COMPOSE.exists()), reason="needs PostgreSQL and Compose")
async def test_a_compose_project_moves_with_its_rows_and_goes_back() -> None:
    async with hosts_with_docker(1) as (s, (docker,)):
        host, theirs, file = s.first, ("--host", SOCKET), s.lab.folder / "compose.yaml"
        file.write_text(json.dumps(SHOP))
        compose = str(COMPOSE), "-f", str(file)
        await host.run(*compose, "up", "-d", env={"DOCKER_HOST": SOCKET}, within=200)
        await sql(host, "create table t as select generate_series(1, 10000) n", *theirs)
        script = (
            "echo edited > /var/www/index.html; rm /bin/yes; mkdir -p /new/deep; cd /uploads;"
            "echo photo > a; ln a b; chown 33:34 a; truncate -s 1G sparse; echo x > /new/deep/f;"
            "chown 33 /new/deep/f"
        )
        await docker("exec", "shop-web-1", "sh", "-ec", script)
        await docker("run", "-d", "--name=spy", "--network=container:shop-web-1", *SLEEP)
        await docker("run", "-d", "--name=passing", "--rm", *SLEEP)
        await docker("create", "--name=old", *SLEEP)
        before = await running(host, *theirs)

        plan = await adopt(host, "--plan", code=1)
        assert "! container passing was started with --rm" in plan
        assert "old: stopped" in plan
        assert "shop+spy:\n" in plan
        assert "+ volume shop_orders (" in plan
        assert "deleted from its image: /bin/yes" in plan
        assert "no project shpo" in await adopt(host, "shpo", code=1)
        await adopt(host, "shop", code=130)  # nobody says yes
        assert (await running(host, *theirs), await running(host)) == (before, [])

        assert "adopted, after a stop of" in await adopt(host, "--yes", "shop")
        assert await running(host) == ["shop-db-1", "shop-web-1", "spy"]
        assert await running(host, *theirs) == ["passing"]
        assert await sql(host, "select count(*), sum(n) from t") == "10000|50005000"
        assert await s.ask(host, 8080) == "edited"
        files = "stat", "-c", "%h %u %s", "/uploads/b", "/uploads/sparse", "/new/deep/f"
        said = await host.run("swarmlet", "exec", "shop-web-1", *files)
        assert said.stdout.splitlines() == ["2 33 6", f"1 0 {1 << 30}", "1 33 2"]
        said = await host.run("swarmlet", "exec", "spy", "wget", "-qO-", "127.0.0.1")
        assert said.stdout == "edited\n"
        assert "shop-db-1" in (await host.run(*compose, "ps")).stdout
        await docker.restart()
        assert await running(host, *theirs) == []
        assert "shop+spy: already adopted" in await adopt(host, "--plan")

        await sql(host, "delete from t where n > 5")
        undone = await adopt(host, "--undo", "--yes")
        assert "keeps its copy of volume shop_orders as shop_orders.undone-" in undone
        assert (await host.run("swarmlet", "ps", "-aq")).stdout == ""
        policy = await docker("inspect", "-f", "{{.HostConfig.RestartPolicy.Name}}", "shop-db-1")
        assert policy.stdout == "always\n"
        assert await running(host, *theirs) == ["shop-db-1", "shop-web-1", "spy"]
        assert await sql(host, "select count(*) from t", *theirs) == "10000"


async def test_docker_runs_a_project_again_that_fails_or_is_interrupted() -> None:
    async with hosts_with_docker(1) as (s, (docker,)):
        host, theirs = s.first, ("--host", SOCKET)
        # It is healthy only at an address of Docker's default bridge.
        health = "--health-cmd=hostname -i | grep ^172.17", "--health-interval=200ms"
        await docker("run", "-d", "--name=picky", "--restart=always", "-v=data:/d", *health, *SLEEP)
        state = "inspect", "-f", "{{.State.Health.Status}} {{.HostConfig.RestartPolicy.Name}}"

        async def is_back() -> None:
            await eventually(
                lambda: docker(*state, "picky"), until=lambda it: it.stdout == "healthy always\n"
            )
            assert (await running(host, *theirs), await running(host)) == (["picky"], [])

        await is_back()
        failed = await adopt(host, "--yes", "--timeout=0", code=1)
        assert "container picky is not healthy" in failed
        await is_back()

        process = await host.popen("swarmlet", "adopt", "--docker", SOCKET, "--yes")
        await eventually(lambda: running(host), until=lambda names: names == ["picky"])
        assert "another `swarmlet adopt` is running" in await adopt(host, "--plan", code=1)
        process.send(signal.SIGKILL)
        await process.wait()
        assert "was interrupted" in await adopt(host, "--yes", code=1)
        await adopt(host, "--undo", "--yes", "picky")
        await is_back()
        said = await host.run(
            "swarmlet", "adopt", "--docker", f"{host.run_dir}/swarmlet.sock", check=False
        )
        assert "swarmlet's own socket" in said.stderr


STACK = """
services:
  db:
    image: localhost/b:1
    command: sh -c 'cat /run/secrets/key /motd >> /data/index.html; exec httpd -f -p 80 -h /data'
    stop_signal: SIGKILL
    volumes: [orders:/data]
    secrets: [key]
    configs: [motd]
  web:
    image: localhost/b:1
    command: httpd -f -p 80 -h /var/www
    stop_signal: SIGKILL
    ports: ["8080:80"]
    deploy: {replicas: 2, placement: {preferences: [spread: node.labels.zone]}}
  agent:
    image: localhost/b:1
    command: sleep 9999
    stop_signal: SIGKILL
    deploy: {mode: global}
volumes: {orders: {}}
secrets: {key: {file: ./key}}
configs: {motd: {file: ./motd}}
"""


@pytest.mark.costly
async def test_a_docker_swarm_moves_one_host_at_a_time() -> None:
    async with hosts_with_docker(2) as (s, dockers):
        (h1, h2), docker = s.hosts, dockers[0]
        for name, text in {"stack.yaml": STACK, "key": "secret\n", "motd": "hello\n"}.items():
            (s.lab.folder / name).write_text(text)

        async def replicas_are(ask, **wanted: str) -> None:
            lines = "".join(f"shop_{name} {count}\n" for name, count in sorted(wanted.items()))
            await eventually(
                lambda: ask("service", "ls", "--format={{.Name}} {{.Replicas}}"),
                until=lambda said: said.stdout == lines,
                within=120,
            )

        async def ours(*words: str):
            return await h1.run("swarmlet", *words)

        await docker("swarm", "init", "--advertise-addr", str(h1.address))
        file = str(s.lab.folder / "stack.yaml")
        await docker("stack", "deploy", "--resolve-image=never", "-c", file, "shop")
        await replicas_are(docker, agent="1/1", db="1/1", web="2/2")
        token = (await docker("swarm", "join-token", "-q", "manager")).stdout.strip()
        await dockers[1]("swarm", "join", "--token", token, f"{h1.address}:2377")
        await docker("service", "scale", "-d", "shop_web=3")
        await replicas_are(docker, agent="2/2", db="1/1", web="3/3")

        assert "swarmlet init --data-path-port 4790" in await adopt(h1, "--plan", code=1)
        await h1.run("swarmlet", "init", "--data-path-port=4790")
        await s.join(h2, "manager")
        assert "start service shop_db elsewhere" in await adopt(h1, "--plan", code=1)
        node = (await docker("info", "-f", "{{.Swarm.NodeID}}")).stdout.strip()
        await docker("service", "update", "-d", f"--constraint-add=node.id=={node}", "shop_db")

        print(await adopt(h1, "--yes"))
        await replicas_are(ours, agent="1/1", db="1/1", web="2/2")
        await replicas_are(docker, agent="1/1", db="0/1", web="3/3")
        await s.ask_until(h2, {"It works."}, 8080)
        print(await adopt(h2, "--yes"))
        await replicas_are(ours, agent="2/2", db="1/1", web="3/3")
        for host in s.hosts:
            assert await running(host, "--host", SOCKET) == []
            await s.ask_until(host, {"It works."}, 8080)
        # Written once by Docker's task, and once more by swarmlet's.
        said = await ours("exec", "shop_web.1", "wget", "-qO-", "db")
        assert said.stdout == "secret\nhello\n" * 2
        said = await ours("service", "inspect", "-f", "{{json .Spec}}", "shop_agent")
        assert "node.labels" not in said.stdout

        for host in h2, h1:
            await adopt(host, "--undo", "--yes")
        assert (await ours("service", "ls", "-q")).stdout == ""
        await replicas_are(docker, agent="2/2", db="1/1", web="3/3")
