"""Input, output and hang-ups of exec and attach, for a task of this node and for one of another."""

from __future__ import annotations

import hashlib
from functools import partial

import pytest

from swarmlet.api.http.peerpool import KEPT_PER_NODE_MAX
from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

DUMP = "seq 500000"
#: It writes after its client has gone.
MIGRATE = "touch /tmp/begun; while ! test -e /tmp/go; do sleep 0.1; done; seq 50000; exit 7"


async def shell(host: Host, script: str) -> str:
    return (await host.run("sh", "-c", script)).stdout


async def kill_client(host: Host, command: str, once: str) -> None:
    """Start *command*, and kill it when *once* succeeds."""
    script = f"{command} > /dev/null 2>&1 & until {once}; do sleep 0.1; done; kill -9 $!; wait"
    await shell(host, script)


async def connections_of(host: Host) -> int:
    """The connections that the daemon holds: of its clients, and with other nodes."""
    clients = f"ss -xH state connected src {host.run_dir}/swarmlet.sock"
    nodes = "ss -tH state established state close-wait '( sport = :7947 or dport = :7947 )'"
    return len((await shell(host, f"{clients}; {nodes}")).splitlines())


async def keep_one_connection(host: Host) -> None:
    """Leave *host* with just one that is kept for calls to the task's node, if that is another.

    The stream of each exec uses one up, and the question for its exit code leaves one.
    """
    for _ in range(KEPT_PER_NODE_MAX):
        await host.run("docker", "exec", "db.1", "true")


@pytest.mark.parametrize("place", [0, 1], ids=["here", "on another node"])
@pytest.mark.costly
async def test_input_ends_and_clients_may_go(place: int) -> None:
    async with swarm(1, 1) as s:
        h1, there = s.first, s.hosts[place]
        await s.load_busybox(s.hosts[1])
        only = "--constraint", f"node.hostname=={there.name}"
        await s.create("db", *only, "--update-monitor", "1s", command=("sleep", "1000"))
        await keep_one_connection(h1)
        at_rest = [await connections_of(host) for host in s.hosts]

        dump = await shell(h1, DUMP)
        for client in ("docker", "swarmlet"):
            said = await shell(h1, f"{DUMP} | {client} exec -i db.1 sha256sum")
            assert said.split()[0] == hashlib.sha256(dump.encode()).hexdigest()
        assert await shell(h1, f"{DUMP} | docker exec -i db.1 cat") == dump

        # A command may end while the last of its output waits for a slow reader. How much must wait
        # for that depends on the buffers on the way.
        sizes = range(240_000, 480_000, 40_000)
        for command in ("exec db.1", "run --rm busybox"):
            slow = f"docker {command} head -c $size /dev/zero | (sleep 3; wc -c)"
            said = await shell(
                h1, f"for size in {' '.join(map(str, sizes))}; do {slow} & done; wait"
            )
            assert sorted(map(int, said.split())) == list(sizes)
        # What a child of it writes is not waited for.
        for child in ("sleep 1000", "while echo; do sleep 0.01; done", "yes"):
            await shell(h1, f"docker exec db.1 sh -c '{child} &' > /dev/null")

        leaving = ["attach --no-stdin db.1", "exec db.1 sleep 1000"]
        await shell(h1, "".join(f"timeout -s KILL 2 docker {one} & " for one in leaving) + "wait")
        begun = "docker exec db.1 test -e /tmp/begun"
        await kill_client(h1, f"docker exec db.1 sh -c '{MIGRATE}'", once=begun)
        await keep_one_connection(h1)
        for host, count in zip(s.hosts, at_rest, strict=True):
            await eventually(partial(connections_of, host), until=count.__ge__)

        # The command goes on, and its end is told.
        await h1.run("docker", "exec", "db.1", "touch", "/tmp/go")
        ends = (
            "docker events --since 0 --until 0s -f event=exec_die --format '{{.Actor.Attributes}}'"
        )
        await eventually(lambda: shell(there, ends), until=lambda said: "exitCode:7" in said)

        # One that talks without end does not.
        await kill_client(h1, "docker exec db.1 cat /dev/zero", once="docker exec db.1 pidof cat")
        await eventually(lambda: shell(there, ends), until=lambda said: "exitCode:141" in said)
