"""Blank machines behind a router become nodes and sites, and all is typed at the hub."""

from __future__ import annotations

import json
import shutil
import time
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.addons.backups.servers import needs_rclone, served
from tests.e2e.cluster import Swarm, a_few_at_once
from tests.e2e.test_fleet import start
from tests.e2e.test_remote import Desk
from tests.lab import Host, Lab, eventually, packaged, systemd
from tests.lab.network import mac
from tests.lab.packaged import Packages
from tests.seeds import IS_LONG

pytestmark = [pytest.mark.level5, pytest.mark.costly]

MACHINE, SHOP = "swarmlet fleet machine", "swarmlet --site shop"
SECONDS = 400


async def open_hub(host: Host) -> Desk:
    await start(host)
    await host.run("swarmlet", "init")
    hub = Desk(host)
    del host.environment["SWARMLET_HOST"]
    await hub(f"swarmlet fleet init --address {host.address}")
    return hub


async def row_of(hub: Desk, box: Host, *states: str) -> dict:
    """Wait until *box* is listed in one of these states."""

    async def look():
        rows = json.loads((await hub.host.api("GET", "/swarmlet/fleet/machines")).body)
        own = (row for row in rows if mac(box.lab, box.number) in row["MACs"])
        return next((row for row in own if row["State"] in states), None)

    return await eventually(look, within=SECONDS, every=0.1)


async def code_of(hub: Desk, box: Host) -> str:
    return (await row_of(hub, box, "waiting"))["Code"]


async def nodes(hub: Desk) -> dict[str, str]:
    form = "{{.Hostname}} {{.Status}}"
    listed = await hub(f"{SHOP} node ls --format '{form}' || true")
    return dict(line.split() for line in listed.splitlines())


async def power_on(box: Host, path: str, text: str) -> None:
    """Start a daemon on a host that is called debian, and has its own /etc and /boot."""
    await packaged.cover(box, "/etc", "/boot")
    box.outside(path).parent.mkdir(exist_ok=True)
    box.outside(path).write_text(text)
    await box.start_daemon("--name", "debian")
    await box.wait_ready()


async def test_machines_wait_and_become_a_site() -> None:
    async with Lab(2, behind=1) as lab:
        hub, first = await open_hub(lab.hosts[0]), lab.hosts[1]
        second = await lab.add_host(lab.sites[0])
        text = await hub("swarmlet fleet provision --new-site shop --label region=north")
        await power_on(first, "/boot/firmware/enroll.toml", text)
        await row_of(hub, first, "done")
        assert "region=north" in await hub("swarmlet fleet ls")

        # A file that is corrected later needs no restart.
        await hub("swarmlet fleet provision -o enroll.toml")
        text, path = (hub.folder / "enroll.toml").read_text(), "/etc/swarmlet/enroll.toml"
        await power_on(second, path, text[:-9])

        async def console() -> str:
            return (await second.run("script", "-qc", "agetty --show-issue", "/dev/null")).stdout

        await eventually(console, until=lambda shown: "is not TOML" in shown)
        second.outside(path).write_text(text)
        code = await code_of(hub, second)
        await eventually(console, until=lambda shown: f"has the code {code}" in shown)
        listed = await hub(f"{MACHINE} ls")
        assert ("shop?" in listed, f"{second.address}/24" in listed) == (True, True)
        replace = f"{MACHINE} approve {code} --into shop --replace debian"
        assert "site shop: node debian is up" in await hub(replace, code=1)

        # It cannot reach its site, which the hub shows. It goes on after a power cut.
        await second.run("ip", "route", "add", "unreachable", first.address)
        assert first.address in await hub(f"{MACHINE} approve {code} --into shop", code=1)
        await second.reboot()
        await power_on(second, path, text)
        await row_of(hub, second, "done")
        assert await nodes(hub) == {"debian": "Ready", f"debian-{code.lower()}": "Ready"}
        await eventually(lambda: not second.outside("/run/swarmlet/helpers/enrollment").exists())
        assert "swarmlet" not in await console()

        # A node that leaves is a new machine, which needs a new approval.
        await second.run("swarmlet", "leave")
        await code_of(hub, second)
        [file] = (await hub("swarmlet fleet provision --list")).splitlines()[1:]
        await hub(f"swarmlet fleet provision --revoke {file.split()[0]}")
        await eventually(console, until=lambda shown: "is revoked" in shown)


#: Each sale is acknowledged, in a file outside of the volume, once its commit has returned.
SELL = """
sqlite3 /data/shop.db 'create table if not exists sales (id text primary key)'
while id=$$(cat /proc/sys/kernel/random/uuid); do
    sqlite3 -cmd '.timeout 60000' /data/shop.db "insert into sales values ('$$id')" || exit
    echo $$id >> /acks/sales
    sleep 0.2
done
"""
SETTINGS = """
backups:
  to: "${REPOSITORY}"
  password: correct horse battery
  env:
    AWS_ACCESS_KEY_ID: "${AWS_ACCESS_KEY_ID}"
    AWS_SECRET_ACCESS_KEY: "${AWS_SECRET_ACCESS_KEY}"
  share_with_hub: true
  exclude: ["${ACKS}"]
"""


def compose_file(acks: Path) -> str:
    programs = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()]
    till = {
        "image": "localhost/shop:1",
        "command": ["sh", "-c", SELL],
        "volumes": ["data:/data", f"{acks}:/acks", *programs],
        "stop_grace_period": "1s",
    }
    data = {"driver_opts": {"copies": "2", "size": "64m"}}
    return json.dumps({"services": {"till": till}, "volumes": {"data": data}})


@needs_rclone
@pytest.mark.skipif(not IS_LONG, reason="it takes minutes: --long")
@pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="scripts/test brings systemd")
@pytest.mark.skipif(not shutil.which("restic"), reason="needs restic")
async def test_a_shop_is_opened_repaired_rebooted_and_restored() -> None:
    async with Lab(2, behind=1) as lab:
        hub, folder, router = await open_hub(lab.hosts[0]), Path(lab.folder), lab.sites[0]
        one, two, three = lab.hosts[1], await lab.add_host(router), await lab.add_host(router)
        packages, text = Packages(folder / "packages"), await hub("swarmlet fleet provision")
        release, program = packages.archive("2.0"), packages.become("2.0")

        async def unpack(box: Host) -> None:
            init = await packaged.boot(box)
            box.outside("/etc/swarmlet/enroll.toml").write_text(text)
            await init.run(program, "install")

        async def approve(box: Host, words: str, **options) -> str:
            return await hub(f"{MACHINE} approve {await code_of(hub, box)} {words}", **options)

        async def wait_until_healthy() -> None:
            async def health():
                path = "/swarmlet/fleet/sites/shop/api/swarmlet/replicated-volumes"
                answer = await hub.host.api("GET", path)
                rows = json.loads(answer.body) if answer.status == 200 else []
                return [row["Status"]["Health"] for row in rows]

            await eventually(health, until=lambda it: it == ["healthy"], within=SECONDS, every=0.5)

        def acknowledged() -> set[str]:
            return set((acks / "sales").read_text().split())

        async def check_sales(wanted: set[str] | None = None) -> None:
            """The shop sells, and has all that was acknowledged."""
            before = acknowledged()
            await eventually(lambda: acknowledged() - before, within=SECONDS)
            query = "sqlite3 -cmd '.timeout 60000' /data/shop.db 'select id from sales'"
            rows = await eventually(partial(hub, f"{SHOP} exec shop_till.1 {query} || true"))
            assert not (wanted or before) - set(rows.split())

        # The hub has the settings and the stack of its shops, before there is any.
        (acks := folder / "acks").mkdir()
        (acks / "sales").touch()
        await Swarm(lab).load_busybox()
        await hub("swarmlet image tag busybox localhost/shop:1")
        (hub.folder / "shop.yaml").write_text(compose_file(acks))
        (hub.folder / "site.yaml").write_text(SETTINGS)
        await a_few_at_once(unpack, [one, two, three])
        s3 = served("s3", folder / "s3", address=str(hub.host.address), enter=hub.host.enter())
        with s3 as (url, keys):
            variables = keys | {"REPOSITORY": url, "ACKS": acks}
            (hub.folder / "shop.env").write_text(
                "".join(map("{0[0]}={0[1]}\n".format, variables.items()))
            )
            for box in one, two, three:
                await code_of(hub, box)

            began = time.monotonic()
            await approve(one, "--new-site shop --env-file shop.env --detach")
            await approve(two, "--into shop --manager --name till2 --detach")
            await approve(three, "--into shop --witness", within=SECONDS)
            await row_of(hub, two, "done")
            await hub("swarmlet fleet deploy -c shop.yaml shop --soak 1s --detach")
            await wait_until_healthy()
            print(f"healthy {time.monotonic() - began:.0f} s after the first approval")
            await hub("swarmlet fleet configure -f site.yaml --soak 1s", within=SECONDS)
            await check_sales()

            # A box dies. Its replacement has lain in a cupboard, with an older version.
            program, spare = packages.become("1.5"), await lab.add_host(router)
            await unpack(spare)
            replace = "--into shop --replace till2"
            assert "no package of 2.0" in await approve(spare, replace, code=1)
            await hub(f"swarmlet fleet upgrade {release} --soak 1s", within=SECONDS)
            assert "till2 is up" in await approve(spare, replace, code=1)
            await two.kill()
            await eventually(
                partial(nodes, hub), until=lambda it: it.get("till2") == "Down", within=SECONDS
            )
            await approve(spare, f"{replace} --detach")
            await wait_for_step(hub, spare, "switching")
            await power_cut(spare)
            await row_of(hub, spare, "done")
            await wait_until_healthy()
            assert await nodes(hub) == dict.fromkeys((one.name, "till2", three.name), "Ready")
            assert (await hub(f"{SHOP} node ls --format '{{{{.EngineVersion}}}}'")).split() == [
                "2.0"
            ] * 3
            assert not spare.outside("/opt/swarmlet/previous").is_symlink()
            await check_sales()

            async def follow_reboot(box: Host) -> None:
                await systemd.wait_for_reboot(box)
                await packaged.boot(box)

            with trio.fail_after(3 * SECONDS):
                async with trio.open_nursery() as nursery:
                    for box in one, spare, three:
                        nursery.start_soon(follow_reboot, box)
                    await hub(f"{SHOP} node reboot --all --detach")
            await wait_until_healthy()
            await check_sales()

            # The shop burns down, and the power fails again while it is restored.
            saved = acknowledged()
            await hub(f"{SHOP} backup now", within=SECONDS)
            new = await lab.add_host(router)
            await unpack(new)
            assert "is connected" in await approve(new, "--restore shop", code=1)
            await a_few_at_once(Host.kill, [one, spare, three])
            await eventually(
                partial(hub, "swarmlet fleet ls"),
                until=lambda it: "silent" in it,
                within=SECONDS,
                every=2,
            )
            await approve(new, "--restore shop --detach")
            await eventually((new.state_dir / "node.json").exists, within=SECONDS, every=0.05)
            await power_cut(new)
            await row_of(hub, new, "done")
            await check_sales(saved)
            assert list((await nodes(hub)).values()) == ["Ready"]


async def wait_for_step(hub: Desk, box: Host, step: str) -> None:
    await eventually(
        partial(row_of, hub, box, "approved"), until=lambda it: step in it["Step"], within=SECONDS
    )


async def power_cut(box: Host) -> None:
    await box.reboot()
    await packaged.boot(box)
