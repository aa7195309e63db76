"""What a worker keeps is neither lost, nor copied half written, nor given to another machine."""

from __future__ import annotations

import tarfile

import pytest

from tests.e2e.cluster import WAITS_FOR_NODE, swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: At every moment, the number in `z` is that in `a` or one less. A large file lies between them.
COUNT = """
dd if=/dev/urandom of=/d/m bs=1M count=8; i=0
while :; do i=$((i+1)); for f in a z; do echo $i > /d/.$f; mv /d/.$f /d/$f; done; usleep 1000; done
"""


async def test_backup_prune_and_another_board() -> None:
    async with swarm(1, 1) as s:
        manager, worker = s.hosts
        await manager.run("swarmlet", "secret", "create", "key", "-", stdin="precious")
        options = "--constraint", "node.role==worker", "--secret", "key", *WAITS_FOR_NODE
        mount = "--mount", "src=ledger-{{.Task.Slot}},dst=/d", "--mount", "dst=/unnamed"
        await s.create("db", *options, *mount, command=("sh", "-c", COUNT))
        counter = worker.state_dir / "volumes/ledger-1/_data/z"
        await eventually(counter.exists)

        # The client reads one byte and then nothing for as long as the writer stands still.
        saved = worker.folder / "home/saved.tar"
        stall = f"head -c1; n=$(cat {counter}); while [ $n = $(cat {counter}) ]; do sleep .1; done"
        backup = f"swarmlet volume backup ledger-1 -o - | {{ {stall}; cat; }} > {saved}"
        await worker.run("sh", "-c", backup)
        with tarfile.open(saved) as archive:
            first, last = (int(file.read()) for file in map(archive.extractfile, "az") if file)
        assert first - last in (0, 1)
        assert not list(worker.state_dir.glob("volumes/.backup*"))

        # Without room for a snapshot, only --pause lets the writer stand still for the client.
        volumes = manager.state_dir / "volumes"
        await manager.run("mount", "-t", "tmpfs", "-o", "size=8m", "small", str(volumes))
        fill = "dd if=/dev/urandom of=/d/f bs=1M count=5; touch /d/full; exec sleep 999"
        await manager.run(
            "swarmlet", "run", "-dv", "big:/d", "--name=big", "busybox", "sh", "-c", fill
        )
        await eventually(lambda: manager.run("swarmlet", "exec", "big", "ls", "/d/full"))
        big = "swarmlet volume backup big -o -"
        assert "give --pause" in (await manager.run("sh", "-c", big, check=False)).stderr
        is_paused = "swarmlet inspect -f '{{.State.Paused}}' big"
        during = await manager.run("sh", "-c", f"{big} --pause | {{ head -c1; {is_paused}; }}")
        assert during.stdout.endswith("true\n")
        await eventually(
            lambda: manager.run("sh", "-c", is_paused), until=lambda r: r.stdout == "false\n"
        )
        await manager.run("swarmlet", "rm", "-f", "big")

        elsewhere = "swarmlet", "volume", "backup", "ledger-1", "-o", "/dev/null"
        await eventually(
            lambda: manager.run(*elsewhere, check=False),
            until=lambda done: "service db has it on h2" in done.stderr,
        )
        await manager.run("swarmlet", "volume", "create", "ledger-1")
        assert "is not the one in use" in (await manager.run(*elsewhere, check=False)).stderr
        await manager.run(*elsewhere, "--allow-stale")

        read = "sh", "-c", "swarmlet exec $(swarmlet ps -q) cat /run/secrets/key"
        await manager.stop_daemon()
        for is_replaced in (False, True):
            await worker.kill()
            if is_replaced:
                (worker.folder / "board").unlink()
            await worker.boot()
            await worker.start_daemon()
            await worker.wait_ready()
            if not is_replaced:
                await eventually(lambda: worker.run(*read), until=lambda r: r.stdout == "precious")
        assert "stored key does not open on this machine" in worker.last_words(200)
        assert not worker.main_pids()
        await worker.run("swarmlet", "volume", "create", "spare")
        refused = await worker.run("swarmlet", "volume", "prune", "-af", check=False)
        assert "nothing was pruned" in refused.stderr
        await manager.start_daemon()
        await eventually(lambda: worker.run(*read), until=lambda r: r.stdout == "precious")

        await manager.run("swarmlet", "service", "scale", "db=0")
        unused = "swarmlet", "volume", "ls", "-q", "--filter", "dangling=true"
        await eventually(lambda: worker.run(*unused), until=lambda r: "ledger-1" in r.stdout)
        await worker.run("docker", "volume", "prune", "-af")
        unnamed, named = (await worker.run("swarmlet", "volume", "ls", "-q")).stdout.split()
        assert (unnamed.startswith("db.1-unnamed"), named) == (True, "ledger-1")

        await manager.run("swarmlet", "node", "update", "--availability", "drain", "h2")
        await manager.run("swarmlet", "service", "scale", "--detach", "db=1")
        abandon = "swarmlet", "service", "update", "--detach", "--abandon-data", "db"
        await eventually(lambda: manager.run(*abandon))
        assert "was abandoned" in (await worker.run(*elsewhere, check=False)).stderr
        await manager.run("swarmlet", "service", "rm", "db")
        await worker.run("swarmlet", "volume", "prune", "-af")
        assert not (await worker.run("swarmlet", "volume", "ls", "-q")).stdout
