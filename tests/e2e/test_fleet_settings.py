"""A site file on one swarm, and on the sites of a fleet."""

import json
import shutil
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from tests.addons.backups.servers import needs_rclone, served
from tests.e2e.cluster import Swarm, a_few_at_once, swarm
from tests.e2e.test_alerts import Receiver
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_fleet_deploy import COMPOSE, image_at
from tests.e2e.test_remote import Desk
from tests.lab import Lab, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not shutil.which("restic"), reason="needs restic"),
]

SITE = """
floating_ips: ["${SITE_IP}"]
ingress: {swarm_ca: true}
backups: {to: "%s", every: 2h, keep: {daily: 7}, password: "${BACKUP_PASSWORD}", %s}
alerts: {ops: {to: "${ALERT_URL}"}}
swarm: {task_history_limit: 3}
"""


def free_address(host):
    return f"{str(host.address).rpartition('.')[0]}.222"


def desk_at(host):
    desk = Desk(host)
    del host.environment["SWARMLET_HOST"]
    return desk


def closed_window():
    begin, end = (datetime.now(UTC) + timedelta(hours=hours) for hours in (5, 6))
    return f'maintenance: {{window: "{begin:%H:%M}-{end:%H:%M}", time_zone: UTC}}\n'


async def test_a_swarm_is_made_as_its_file_says(tmp_path):
    async with swarm(workers=0) as s:
        desk, text = desk_at(s.first), SITE % (tmp_path / "repo", "allow_root_disk: true")
        file, env = desk.folder / "site.yaml", desk.folder / ".env"
        variables = "BACKUP_PASSWORD=hunter2\nALERT_URL=http://127.0.0.1:9/hunter2\n"
        file.write_text(text + "dashboard: {}\n" + closed_window())
        before = await desk("swarmlet site export")

        env.write_text(f"{variables}SITE_IP={s.first.address}\n")
        assert "floating_ips: " in await desk("swarmlet site apply", code=1)
        env.write_text(f"{variables}SITE_IP={free_address(s.first)}\n")
        plan = await desk("swarmlet site apply --plan")
        assert ("+ ingress.swarm_ca: true" in plan, "hunter2" in plan) == (True, False)
        assert (await desk("swarmlet site export"), (tmp_path / "repo").exists()) == (before, False)

        assert "create the first admin" in await desk("swarmlet site apply")
        await desk("swarmlet backup now")
        assert "held" in await eventually(
            partial(desk, "swarmlet floating-ip ls | grep held; true")
        )
        exported = await desk("swarmlet site export | tee exported.yaml")
        assert ("hunter2" in exported, "${ALERT_OPS_URL}" in exported) == (False, True)
        for name in ("site", "exported"):
            assert await desk(f"swarmlet site apply -f {name}.yaml") == "Nothing has changed.\n"

        said = await desk("BACKUP_PASSWORD=other swarmlet site apply", code=1)
        assert "restic key add" in said
        file.write_text(text.replace("/repo", "/second"))
        assert f"earlier backups stay in {tmp_path}/repo" in await desk("swarmlet site apply 2>&1")
        file.write_text("ingress: false\nalerts: {}\nfloating_ips: []\n")
        await desk("swarmlet site apply")
        left = await desk("swarmlet site export")
        assert ["ingress: false" in left, "dashboard: {}" in left, "ops" in left] == [1, 1, 0]


@pytest.mark.costly
@needs_rclone
async def test_sites_are_configured_from_one_file(tmp_path, nursery):
    hook = Receiver(tmp_path)
    async with Lab(5, behind=4) as lab:
        first, *hosts = lab.hosts
        sites = dict(zip("abcd", hosts, strict=True))
        await a_few_at_once(start, lab.hosts)
        for host in lab.hosts:
            await host.run("swarmlet", "init")
        await Swarm(lab).load_busybox()
        hub, receiver = desk_at(first), await hook.listen(lab, nursery, tmp_path)
        await hub(f"swarmlet fleet init --address {first.address}")
        await hub("swarmlet tag busybox web:1 && swarmlet tag busybox web:2")
        token, file = (await hub("swarmlet fleet token -q")).strip(), hub.folder / "site.yaml"
        (hub.folder / "compose.yaml").write_text(COMPOSE)

        async def join(name):
            await sites[name].run("swarmlet", "fleet", "join", token, "--name", name)
            variables = (
                f"SITE_IP={free_address(sites[name])}\nBACKUP_PASSWORD=hunter2-{name}\nKEY=k"
            )
            (hub.folder / f"{name}.env").write_text(variables)

        def fleet(words, hook="old", **options):
            line = f"ALERT_URL=http://{receiver}/{hook} swarmlet fleet {words} --soak 1s 2>&1"
            return hub(line, within=300, **options)

        async def hook_of(name):
            await sites[name].run("swarmlet", "alert", "test", "ops")
            return hook.requests()[-1]["path"]

        async def report(name):
            return json.loads(await hub(f"swarmlet fleet inspect {name}"))[0]

        with served("s3", tmp_path / "s3", address=str(first.address), enter=first.enter()) as s3:
            text = SITE % (f"{s3[0]}/${{SWARMLET_SITE}}", f"env: {json.dumps(s3[1])}")
            file.write_text(text := text + closed_window())
            for name in "abc":
                await join(name)
                await hub(f"swarmlet fleet update --env-file {name}.env {name}")
            await wait_for(first, a="well", b="well", c="well")
            assert "Wave 1:  c\n" in await fleet("configure --first name=c --plan")
            assert "complete: 3 deployed" in await fleet("configure --first name=c")
            await hub("TAG=1 swarmlet fleet deploy shop --waves 100% --soak 1s", within=300)
            assert "hunter2-a" in await eventually(
                partial(hub, "swarmlet fleet backup-access a; true")
            )

            # A new site gets its settings, and only then its stack.
            await join("d")
            await eventually(partial(report, "d"), until=lambda it: it["Stacks"], within=120)
            assert await image_at(sites["d"]) is None
            await hub("swarmlet fleet update --env-file d.env d", within=300)
            assert (await image_at(sites["d"]), await hook_of("d")) == ("web:1", "/old")

            # Changes wait for the window, unless they are urgent, and reach a site that was off.
            said = await hub("TAG=2 swarmlet fleet deploy shop --soak 1s", within=300)
            assert ("maintenance windows" in said, ": due 20" in said) == (True, True)
            assert "maintenance windows" in await fleet("configure", "new")
            assert [await hook_of(name) for name in "ab"] == ["/old"] * 2
            await sites["b"].kill()
            file.write_text(f"{text}dashboard: {{}}\n")
            assert "not reached: b" in await fleet("configure --now --waves 100%", "new")
            await sites["b"].boot()
            await start(sites["b"])
            await eventually(partial(hook_of, "b"), until=lambda path: path == "/new", within=120)
            assert [await image_at(host) for host in hosts] == ["web:1"] * 4

            await sites["a"].run("swarmlet", "update", "--task-history-limit=9")
            drift = await eventually(partial(report, "a"), until=lambda it: it["Drift"], within=120)
            assert "task_history_limit: 9 → 3" in drift["Drift"]

            await hub("swarmlet fleet rollout rollback swarmlet-settings", within=300)
            exported = (await sites["a"].run("swarmlet", "site", "export")).stdout
            assert ("dashboard: false" in exported, await hook_of("a")) == (True, "/old")

            # When the window opens, the revision that has waited is deployed.
            file.write_text(text.partition("maintenance")[0] + "maintenance: false\n")
            await fleet("configure --now --waves 100%")
            for host in hosts:
                await eventually(
                    partial(image_at, host), until=lambda it: it == "web:2", within=180
                )
