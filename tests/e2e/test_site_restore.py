"""A site of a fleet is rehearsed beside the live one, burns down, and is restored from S3."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.addons.backups.servers import needs_rclone, served
from tests.e2e.cluster import swarm
from tests.e2e.replicated import POSTGRES
from tests.lab import Host, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.costly,
    needs_rclone,
    pytest.mark.skipif(
        not (POSTGRES and shutil.which("restic")), reason="needs restic, PostgreSQL"
    ),
]

POSTGRES_SCRIPT = f"""
chown nobody /data
as="/usr/bin/setpriv --reuid nobody"
[ -d /data/pg ] || $$as {POSTGRES}/initdb -NU postgres /data/pg
rm -f /data/pg/postmaster.pid
exec $$as {POSTGRES}/postgres -D /data/pg -k /tmp -c listen_addresses= -c shared_buffers=16MB
"""
#: No registry has it, so a restored site can get it from the hub alone.
IMAGE = "localhost/shop:1"
FILL = "create table t as select n, md5(random()::text) from generate_series(1, 5000) n"
ROWS = "select * from t order by n"


def compose_file(uploads: Path) -> str:
    programs = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()]
    database = {
        "image": IMAGE,
        "command": ["sh", "-c", POSTGRES_SCRIPT],
        "volumes": ["data:/data", f"{uploads}:/uploads", *programs],
        "stop_signal": "SIGINT",
    }
    return json.dumps({"services": {"db": database}, "volumes": {"data": {}}})


async def said(host: Host, *words: str, check: bool = True) -> str:
    done = await host.run("swarmlet", *words, check=check, within=240)
    return done.stdout if check else f"{done.code} {done.stdout}{done.stderr}"


async def in_database(host: Host, *words: str, check: bool = True) -> str:
    container = await eventually(lambda: said(host, "ps", "-q", "--filter", "name=shop_db"))
    return await said(host, "exec", container.strip(), *words, check=check)


async def sql(host: Host, query: str) -> str:
    psql = f"{POSTGRES}/psql", "-qAtX", "-h", "/tmp", "-U", "postgres", "-c"
    await eventually(
        lambda: in_database(host, *psql, "select", check=False), until=lambda it: it[0] == "0"
    )
    return await in_database(host, *psql, query)


async def wait_for_status(host: Host, text: str) -> None:
    await eventually(
        lambda: said(host, "status", check=False), until=lambda it: text in it, within=90
    )


async def wait_for_backup(host: Host) -> None:
    async def is_complete() -> bool:
        found = json.loads((await host.api("GET", "/swarmlet/backup/schedule")).body)
        return bool(found["Last"] and found["Last"]["Outcome"] == "complete")

    await eventually(is_complete, within=240)


async def test_a_site_is_rehearsed_and_then_taken_over() -> None:
    async with swarm(1, 0) as fleet:
        hub, lab, folder = fleet.first, fleet.lab, Path(fleet.lab.folder)
        manager, worker, other, spare = hosts = [await lab.add_host() for _ in range(4)]
        for host in hosts:
            await host.start_daemon()
        for host in hosts:
            await host.wait_ready()
        await said(manager, "init")
        token = (await said(manager, "token", "worker", "-q")).strip()
        for host in worker, other:
            await said(host, "join", "--token", token, f"{manager.address}:7947")
        await said(hub, "image", "tag", "busybox", IMAGE)
        await said(hub, "fleet", "init", "--address", str(hub.address))
        token = (await said(hub, "fleet", "token", "-q")).strip()
        await said(manager, "fleet", "join", token, "--name", "shop")
        (uploads := folder / "uploads").mkdir()
        (uploads / "photo").write_text("original")
        (project := folder / "project").mkdir()
        (project / "compose.yaml").write_text(compose_file(uploads))
        for host in manager, other:  # so that the data is on another node than the state
            await said(manager, "node", "update", host.name, "--availability=pause")
        await said(hub, "fleet", "deploy", "-c", f"{project}/compose.yaml", "shop", "--soak=1s")
        await said(manager, "node", "update", manager.name, "--availability=active")
        await sql(worker, FILL)
        rows = await sql(worker, ROWS)
        assert len(rows.splitlines()) == 5000

        with served("s3", folder / "s3", address=str(hub.address), enter=hub.enter()) as (
            url,
            keys,
        ):
            (folder / "password").write_text("correct horse battery")
            (folder / "keys").write_text("".join(f"{name}={it}\n" for name, it in keys.items()))
            login = f"--password-file={folder}/password", f"--env-file={folder}/keys"
            await said(manager, "backup", "schedule", "--to", url, *login, "--share-with-hub")
            await wait_for_backup(manager)
            access = await eventually(lambda: said(hub, "fleet", "backup-access", "shop"))
            (folder / "access").write_text(access)
            restore = "backup", "restore-site", f"--access-file={folder}/access", "--timeout=2m"
            snapshots = sorted((folder / "s3/bucket/snapshots").iterdir())

            # Beside the live site, a restore must be a rehearsal.
            file = f"{folder}/state", f"--passphrase-file={folder}/password"
            await said(manager, "backup", "save", "-o", *file)
            asked = await said(spare, "restore", *file, check=False)
            assert "a backup schedule, a fleet link" in asked
            await spare.run("ip", "route", "add", "unreachable", str(manager.address))
            refused = await said(spare, "restore", *file, "--take-over", check=False)
            assert "still connected to its hub" in refused
            await spare.run("ip", "route", "del", "unreachable", str(manager.address))
            assert "Service shop_db runs." in await said(spare, *restore, "--rehearse")
            assert str(manager.address) not in spare.log.read_text()
            assert await sql(spare, ROWS) == rows
            await sql(spare, "delete from t")
            change = "cat /uploads/photo; echo changed > /uploads/photo"
            assert await in_database(spare, "sh", "-c", change) == "original"
            assert (uploads / "photo").read_text() == "original"
            await spare.reboot()
            await spare.start_daemon()
            await spare.wait_ready()
            await wait_for_status(spare, "rehearsal")
            assert await sql(spare, ROWS) == ""
            call = "nc", "-w", "3", str(hub.address), "7951", "-e", "true"
            assert (await in_database(worker, *call, check=False))[0] == "0"
            assert "unreachable" in await in_database(spare, *call, check=False)
            assert len((await said(hub, "--site", "shop", "node", "ls", "-q")).split()) == 3
            await said(spare, "fleet", "leave")
            await said(spare, "backup", "end-rehearsal")
            assert await said(spare, "volume", "ls", "-q") == ""
            assert not (spare.state_dir / "rehearsal").exists()
            assert sorted((folder / "s3/bucket/snapshots").iterdir()) == snapshots

            for host in manager, worker, other:
                await host.kill()
            shutil.rmtree(uploads)
            await said(spare, "image", "prune", "--all", "--force")
            assert await said(spare, "image", "ls", "-q") == ""
            assert "Service shop_db runs." in await said(spare, *restore, "--replace-nodes")
            assert await sql(spare, ROWS) == rows
            assert (uploads / "photo").read_text() == "original"

            # The original returns.
            await manager.boot()
            await manager.start_daemon()
            await manager.wait_ready()
            await wait_for_status(manager, "this site was replaced")
            await wait_for_status(hub, "the original of site shop is running again")
            await wait_for_status(spare, "the original of this site is running again")
            assert "taken this swarm over" in await said(manager, "backup", "now", check=False)
            await said(manager, "fleet", "leave")
            await wait_for_backup(spare)
            assert len((await said(hub, "--site", "shop", "node", "ls", "-q")).split()) == 1
