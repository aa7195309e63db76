"""All managers of a site are lost; what one of them saved makes the site whole on another host."""

from __future__ import annotations

import pytest
import trio

from tests.e2e.cluster import WAITS_FOR_NODE, swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

ON_SHOP = "--detach", "--network", "shop", "busybox", "sleep", "1000"


@pytest.mark.costly
async def test_a_backup_restores_the_swarm_on_a_host_with_another_address() -> None:
    async with swarm(2, 1) as s:
        h1, h2, h3 = s.hosts
        await s.create("web", "--replicas", "1", "--constraint", "node.hostname==h3")
        await s.create("guest", "--constraint", "node.hostname==h3", *WAITS_FOR_NODE)
        await h1.run("swarmlet", "secret", "create", "key", "-", stdin="a secret")
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "--attachable", "shop")
        command = "swarmlet backup -o - --passphrase-file -"
        saved = h1.folder / "home" / "saved"
        await h1.run("sh", "-c", f"echo pass | {command} > {saved}")
        assert b"a secret" not in saved.read_bytes()
        await s.create("later", "--replicas", "1", "--constraint", "node.hostname==h3")
        # With each role it gets another certificate, and with that another key.
        info = ("swarmlet", "info", "--format", "{{.Swarm.ControlAvailable}}")
        await h1.run("swarmlet", "node", "promote", "h3")
        await eventually(lambda: h3.run(*info, check=False), until=lambda r: "true" in r.stdout)
        await h1.run("swarmlet", "node", "demote", "h3")
        await eventually(lambda: h3.run(*info, check=False), until=lambda r: "false" in r.stdout)
        containers = h3.main_pids()
        assert len(containers) == 3

        new = await s.lab.add_host()
        await new.start_daemon()
        await new.wait_ready()
        restore = ("swarmlet", "restore", str(saved), "--passphrase-file", "-")
        refused = await new.run(*restore, stdin="pass\n", check=False)
        assert "still has a manager at h1" in refused.stderr
        async with trio.open_nursery() as nursery:
            nursery.start_soon(h1.kill)
            nursery.start_soon(h2.kill)
        await new.run(*restore, stdin="pass\n")
        # The worker finds its manager at the new address, and has just what it had then.
        (task,) = await s.wait_running("web", 1, on=new)
        await eventually(h3.main_pids, until=lambda pids: len(pids) == 2)
        assert set(h3.main_pids()) < set(containers)
        names = await new.run("swarmlet", "secret", "ls", "--format", "{{.Name}}")
        assert names.stdout == "key\n"
        await new.run("swarmlet", "service", "update", "--env-add", "A=1", "web", within=90)
        assert [found["ID"] for found in await s.running("web", on=new)] != [task["ID"]]

        # That one is lost, too, and the same backup is all there is.
        await new.run("swarmlet", "service", "scale", "web=2", within=90)
        await s.load_busybox(h3)
        await h3.run("docker", "run", "--name", "db", *ON_SHOP)
        guest = (await h3.run("docker", "ps", "-q", "--filter", "name=guest")).stdout.strip()
        await h3.run("docker", "network", "connect", "--alias", "visitor", "shop", guest)
        await new.kill()
        await h3.stop_daemon()
        last = await s.lab.add_host()
        await last.start_daemon()
        await last.wait_ready()
        await last.run(*restore, stdin="pass\n")
        # The backup knows nothing of these two addresses: they are given away, and both get others.
        await s.load_busybox(last)
        await last.run("docker", "run", "--name", "app", *ON_SHOP)
        await last.run("docker", "run", *ON_SHOP)
        await h3.start_daemon()
        await eventually(lambda: last.run("docker", "exec", "app", "ping", "-c1", "-W1", "db"))
        fetch = "docker", "exec", "app", "timeout", "2", "wget", "-qO-", "visitor"
        await eventually(lambda: last.run(*fetch))
        await h3.run("docker", "rm", "-f", "db")
        await s.wait_running("web", 1, on=last)
        await eventually(h3.main_pids, until=lambda pids: len(pids) == 2)
