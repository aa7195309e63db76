"""Rollouts from a hub to three sites behind routers, one of them on a slow and lossy line."""

from __future__ import annotations

import json
import re
from functools import partial

import pytest

from tests.api.test_upgrade import DATA, DIGEST, PACKAGE
from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_alerts import Receiver
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_remote import Desk
from tests.lab import Lab, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]

COMPOSE = """
services:
  web:
    image: web:${TAG}
    command: [sh, -c, "${COMMAND:-sleep 1000}"]
    environment: {SITE: "${SWARMLET_SITE}"}
    secrets: [key]
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 2s}, rollback_config: {monitor: 1ms}}
secrets:
  key: {environment: KEY}
"""
DEPLOY = "swarmlet fleet deploy shop --waves 1,100% --soak 1s --timeout 20s"
LAYER_BYTES = 600_000


async def received(host):
    lines = (await host.run("cat", "/proc/net/dev")).stdout.splitlines()
    return next(int(line.split()[1]) for line in lines if "eth0:" in line)


async def image_at(host):
    answer = await host.api("GET", "/services/shop_web")
    spec = json.loads(answer.body).get("Spec")
    return spec and spec["TaskTemplate"]["ContainerSpec"]["Image"].partition("@")[0]


async def test_rollouts() -> None:
    async with Lab(4, behind=3) as lab:
        first, a, b, c = lab.hosts
        await a_few_at_once(start, lab.hosts)
        for host in lab.hosts:
            await host.run("swarmlet", "init")
        await Swarm(lab).load_busybox()
        hub = Desk(first)
        del first.environment["SWARMLET_HOST"]
        (hub.folder / "compose.yaml").write_text(COMPOSE)
        await hub(f"swarmlet fleet init --address {first.address}")
        token = (await hub("swarmlet fleet token -q")).strip()
        await hub("swarmlet build -q -t web:1 .")
        await hub(f"head -c {LAYER_BYTES} /dev/urandom > page && swarmlet build -q -t web:2 .")

        async def join(host, name):
            await host.run("swarmlet", "fleet", "join", token, "--name", name)
            await hub(f"echo KEY=key-of-{name} | swarmlet fleet update --env-file - {name}")

        async def wait_image(wanted, *hosts):
            for host in hosts:
                await eventually(partial(image_at, host), until=lambda it: it == wanted, within=120)

        async def stacks():
            return (await hub("swarmlet fleet ls --format '{{.Name}}={{.Stacks}}'")).splitlines()

        # A good rollout. A site that joins later gets it too.
        await join(a, "a")
        await join(b, "b")
        await wait_for(first, a="well", b="well")
        plan = await hub(f"TAG=1 {DEPLOY} --plan")
        assert "Wave 1:  a\nWave 2:  b\n" in plan
        assert "At sites a, b:\n  + network shop_default\n  + secret key: new\n" in plan
        assert "complete: 2 deployed" in await hub(f"TAG=1 {DEPLOY}", within=180)
        said = await hub(
            "swarmlet --site b exec shop_web.1 sh -c 'echo $SITE $(cat /run/secrets/key)'"
        )
        assert said == "b key-of-b\n"
        change = "At sites a, b:\n  ~ service shop_web\n      image: web:1 → web:2\nImage:"
        assert change in await hub(f"TAG=2 {DEPLOY} --plan")
        assert "for sites a, b: compose.yaml:4: the variable TAG" in await hub(DEPLOY, code=1)
        await join(c, "c")
        await wait_image("web:1", c)
        assert "key-of" not in await hub("swarmlet fleet inspect a b c; swarmlet system history")

        # A bad one halts at the first site, which goes back.
        said = await hub(f"TAG=1 COMMAND=false {DEPLOY}", code=1, within=180)
        assert ("halted: a: " in said, "shop_web.1 on " in said) == (True, True), said
        assert "rollout of shop is halted" in await hub("swarmlet status; true")
        good = ["a=shop 1", "b=shop 1", "c=shop 1"]
        await eventually(stacks, until=lambda found: sorted(found) == good, within=120)
        assert ": exit code 1" in await hub("swarmlet fleet rollout status shop 2>&1")
        assert "failed" not in await hub("swarmlet --site b stack history shop")
        await hub("echo 'correct horse battery staple' > phrase")
        await hub("swarmlet backup save --passphrase-file phrase -o old")

        # One site is off meanwhile, and the transfer to another is cut.
        await c.kill()
        await lab.delay(b, 0.2, bits=1_000_000, loss=1)
        before = await received(b)
        await hub(f"TAG=2 {DEPLOY} --to name=b --bandwidth 100k --detach")
        await eventually(
            partial(received, b), until=lambda now: now > before + LAYER_BYTES / 2, within=120
        )
        await hub("kill -9 $(pgrep -f 'addons.flee[t] hub')")
        await wait_image("web:2", b)
        assert await received(b) - before < 1.3 * LAYER_BYTES, "the transfer has begun again"
        await hub(f"TAG=2 {DEPLOY} --detach")
        await wait_image("web:2", a)
        await c.boot()
        await start(c)
        await wait_image("web:2", c)

        # A hub that is restored from a backup rolls no site back, until a user asks for that.
        await hub(
            "swarmlet leave --force && swarmlet restore --take-over --passphrase-file phrase old"
        )
        await eventually(
            partial(hub, "swarmlet fleet rollout status shop; true"),
            until=lambda said: said.count("ahead") == 2,
            within=120,
        )
        assert [await image_at(host) for host in (a, b, c)] == ["web:2"] * 3
        assert "rolled back: 3 deployed" in await hub(
            "swarmlet fleet rollout rollback shop", within=180
        )
        assert [await image_at(host) for host in (a, b, c)] == ["web:1"] * 3


async def test_a_rollout_outlives_the_leaders_of_the_hub_and_of_a_site(tmp_path, nursery) -> None:
    hook = Receiver(tmp_path)
    async with Lab(7) as lab:
        h1, h2, h3, a1, a2, a3, b = lab.hosts
        for hosts in [h1, h2, h3], [a1, a2, a3], [b]:
            await Swarm(lab, hosts).form(managers=len(hosts))
        await Swarm(lab).load_busybox()
        hub = Desk(h2)
        del h2.environment["SWARMLET_HOST"]
        (hub.folder / "compose.yaml").write_text(COMPOSE)
        await hub(f"swarmlet fleet init --address {h1.address} --address {h3.address}")
        token = (await hub("swarmlet fleet token -q")).strip()
        for host, name in (a2, "a"), (b, "b"):
            await host.run("swarmlet", "fleet", "join", token, "--name", name)
        await hub("swarmlet fleet update --env-add KEY=key a b")
        await wait_for(h2, a="well", b="well")
        receiver = await hook.listen(lab, nursery, tmp_path)
        await hub("swarmlet build -q -t web:1 .")

        async def wait_states(*wanted):
            async def states():
                answer = await h2.api("GET", "/swarmlet/fleet/stacks/shop")
                rollout = json.loads(answer.body)
                return rollout.get("Phase"), *(one["State"] for one in rollout.get("Sites", ()))

            await eventually(states, until=lambda found: found == wanted, within=180, every=0.5)

        # Both leaders are lost between the waves. The next wave needs the image from the new one.
        await hub(f"TAG=1 {DEPLOY} --soak 10s --detach")
        await eventually(partial(image_at, a2), until=bool, within=120)
        await hub("swarmlet fleet rollout pause shop")
        await wait_states("paused", "deployed", "waiting")
        await a1.run("swarmlet", "node", "update", "--availability=drain", a1.name)
        await eventually(a1.container_pids, until=lambda pids: not pids)
        await h1.kill()
        await a1.kill()
        await wait_for(h2, a="warning", b="well")
        assert "Leader" in await hub("swarmlet --site a node ls")
        assert await image_at(b) is None
        said = await hub("swarmlet fleet rollout resume shop", within=180)
        assert "complete: 2 deployed" in said

        # A revision that fails only after its deployment halts the rollout during the soak time.
        ends = "COMMAND='test $SITE = a && exec sleep 1000; sleep 6; exit 1'"
        said = await hub(f"TAG=1 {ends} {DEPLOY} --soak 1h", code=1, within=180)
        assert "halted: b: service shop_web" in said
        await hub("swarmlet fleet rollout resume shop --skip b --detach")
        await wait_states("rolling", "soaking", "skipped")
        await hub("swarmlet fleet rollout rm shop")
        assert await hub("swarmlet fleet rollout --format '{{.Name}}'") == ""
        assert await image_at(b) == "web:1"

        # The hub keeps a second copy of a package. A site that pip has installed says so.
        await h2.api("PUT", f"/swarmlet/fleet/upgrade/packages/{DIGEST}?size={len(DATA)}", DATA)
        packages = [PACKAGE | {"Version": "999.0"}]
        await h2.api("POST", "/swarmlet/fleet/upgrade", json.dumps({"Packages": packages}).encode())
        await eventually(
            partial(hub, "swarmlet fleet rollout status swarmlet 2>&1"),
            until=lambda said: re.search("is halted: .* was installed by pip", said),
        )
        copies = [host.state_dir / "images/blobs" / DIGEST.replace(":", "/") for host in (h2, h3)]
        await eventually(lambda: all(copy.exists() for copy in copies), within=120)

        # A silent site is an alert.
        await hub(f"swarmlet alert add ops --to http://{receiver}/ --after 1s")
        await b.stop_daemon()
        await b.run("pkill", "-f", "addons.flee[t] site")
        await hook.wait_told("site-silent/b", "firing")
