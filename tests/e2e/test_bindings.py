"""A service stays with its data on real nodes: through a crash, an update and a power cut."""

from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.lab import LabError, eventually, release

pytestmark = pytest.mark.level5

#: Each task notes its start and its end, which takes a second, so an overlap of two would show.
PROGRAM = (
    "echo start >> /named/log; trap 'sleep 1; echo end >> /named/log; exit' TERM; "
    "while true; do sleep 0.1; done"
)
COMPOSE = f"""
services:
  db:
    image: localhost/db
    command: [sh, -c, "{PROGRAM}"]
    environment: [VERSION=%d]
    volumes: ["data:/named", /unnamed]
    deploy:
      restart_policy: {{delay: 100ms}}
      update_config: {{order: start-first, monitor: 100ms}}
volumes: {{data: }}
"""
FILES = "/named/f", "/unnamed/f", "/image/f"


async def build(host):
    dockerfile = "FROM busybox\nVOLUME /image\n"
    await host.run("swarmlet", "build", "-q", "-t", "localhost/db", "-", stdin=dockerfile)


async def said(host, *words):
    done = await host.run("swarmlet", *words, check=False)
    return done.stdout + done.stderr


async def write(host, service):
    await host.run(
        "swarmlet", "exec", service, "sh", "-c", f"echo order | tee {' '.join(FILES)}; sync"
    )


async def wait_for_data(host, service):
    read = partial(said, host, "exec", service, "cat", *FILES)
    await eventually(read, until=lambda text: text.split() == ["order"] * 3, within=90)


async def test_a_replica_keeps_all_its_volumes_until_they_are_abandoned():
    async with swarm(workers=1) as site:
        h1, h2 = site.hosts

        async def deploy(version, *options):
            words = "swarmlet", "stack", "deploy", *options, "-c", "-", "shop"
            done = await h1.run(*words, stdin=COMPOSE % version)
            return done.stdout + done.stderr

        async def set_availability(host, availability):
            return await said(h1, "node", "update", "--availability", availability, host.name)

        await build(h1)
        await set_availability(h1, "pause")
        assert "bound to its node by shop_data, /unnamed, /image" in await deploy(1, "--plan")
        assert "shop_db is bound to node h2 by volumes shop_data, " in await deploy(1)
        await set_availability(h1, "active")
        await write(h1, "shop_db")

        await deploy(2)
        await wait_for_data(h1, "shop_db")
        await h1.run("swarmlet", "stack", "rm", "--detach", "shop")
        await deploy(3)
        await wait_for_data(h1, "shop_db")
        log = await said(h1, "exec", "shop_db", "cat", "/named/log")
        assert log.split() == ["start", "end", "start", "end", "start"]
        await h2.run("sh", "-c", "swarmlet kill $(swarmlet ps -q)")
        await wait_for_data(h1, "shop_db")

        await h2.kill()
        waits = "waits for volumes shop_data, "
        listed = await eventually(partial(said, h1, "service", "ls"), until=lambda ls: waits in ls)
        assert " 0/1 " in listed
        assert "on node h2 (down)" in listed
        assert waits in await said(h1, "service", "ps", "shop_db")
        await h2.boot()
        await h2.start_daemon()
        await wait_for_data(h1, "shop_db")

        assert "no replica of shop_db waits" in await said(
            h1, "service", "update", "--abandon-data", "shop_db"
        )
        assert "1 task of shop_db cannot run until h2 is active" in await set_availability(
            h2, "drain"
        )
        await h1.run("swarmlet", "service", "update", "--abandon-data", "shop_db.1")
        assert await site.hosts_of("shop_db") == ["h1"]
        assert "order" not in await said(h1, "exec", "shop_db", "cat", *FILES)

        await set_availability(h2, "active")
        moved = ("service", "update", "--constraint-add", "node.hostname==h2", "shop_db")
        failed = await h1.run("swarmlet", *moved, check=False)
        assert failed.code == 1
        assert "on node h1 (constraint node.hostname==h2)" in failed.stderr
        await h1.run("swarmlet", "service", "update", "--detach", "--abandon-data", "shop_db")
        tasks = partial(said, h1, "service", "ps", "--no-trunc", "shop_db")
        await eventually(tasks, until=lambda ps: "node h2 has an abandoned copy" in ps)


async def test_a_service_of_the_last_release_keeps_its_anonymous_volumes(tmp_path):
    try:
        release.export(release.LAST, tmp_path)
    except LabError as exc:
        pytest.skip(str(exc))
    as_released = partial(release.install, source=tmp_path)
    async with swarm(workers=0, prepare=as_released, init=()) as site:
        host = site.first
        await build(host)
        options = "--mount source=data,target=/named --mount target=/unnamed --update-monitor 100ms"
        words = "swarmlet", "service", "create", "--name", "db", *options.split(), "localhost/db"
        await host.run(*words, "sh", "-c", PROGRAM)
        await write(host, "db")
        release.install(host)
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        volumes = partial(said, host, "service", "inspect", "--format", "{{.Bindings}}", "db")
        await eventually(volumes, until=lambda text: "db.1-image-" in text)
        await host.run("swarmlet", "service", "update", "--force", "db")
        await wait_for_data(host, "db")
        assert len((await said(host, "volume", "ls", "-q")).split()) == 3
