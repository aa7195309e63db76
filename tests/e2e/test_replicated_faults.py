"""Databases on a replicated volume lose no committed row, whatever happens to their hosts.

SWARMLET_ROUNDS=100 has so many power cuts, and as many kills. `-s` shows the figures.
"""

from __future__ import annotations

import os
import random
import signal
import statistics
from collections import Counter

import pytest
import trio

from swarmlet import VERSION
from tests.e2e.cluster import WAITS_FOR_NODE
from tests.e2e.replicated import DATABASES, Site, signal_storage, site, storage_pids
from tests.lab import Host, eventually
from tests.seeds import IS_LONG, fresh, in_turns

pytestmark = pytest.mark.level5

ROUNDS = int(os.environ.get("SWARMLET_ROUNDS") or (12 if IS_LONG else 0))


async def _let_copies_differ(s: Site, rng: random.Random) -> None:
    """With one of them stopped, the other has writes that were never acknowledged."""
    await trio.sleep(rng.random() / 2)
    signal_storage(s.other(s.writer()), signal.SIGSTOP)
    await trio.sleep(rng.random() / 5)


async def cut_writer(s: Site, rng: random.Random) -> float:
    """Return the seconds until the last database commits on the other host."""
    writer = s.writer()
    await _let_copies_differ(s, rng)
    began = trio.current_time()
    await s.cut_power(writer)
    signal_storage(s.other(writer), signal.SIGCONT)
    await s.wait_for_commits()
    seconds = trio.current_time() - began
    assert s.writer() is s.other(writer)
    await s.power_on(writer)
    return seconds


async def cut_replica(s: Site, rng: random.Random) -> None:
    replica, container = s.other(s.writer()), await s.container()
    await _let_copies_differ(s, rng)
    await s.cut_power(replica)
    await s.wait_for_commits()
    await s.wait_for_commits()  # the first may have been acknowledged before the cut
    await s.power_on(replica)
    assert await s.container() == container


async def cut_all(s: Site, rng: random.Random) -> None:
    """The replica may come back late, and seldom the writer: a leader waits two minutes for it."""
    writer = s.writer()
    late = rng.choice([None, s.other(writer)])
    if ROUNDS and rng.random() < 0.1:
        late = writer
    await _let_copies_differ(s, rng)
    await s.cut_power(*s.hosts)
    await s.power_on(*(host for host in s.hosts if host is not late))
    await s.wait_for_commits()
    await s.power_on(*filter(None, [late]))


async def partition(s: Site, rng: random.Random) -> None:
    """The old writer runs on, acknowledges nothing more, and is fenced when it is back."""
    writer = s.writer()
    others = [host for host in s.hosts if host is not writer]
    await s.lab.partition([writer], others)
    await eventually(s.other(writer).main_pids)
    await s.wait_for_commits()
    assert writer.main_pids()
    await s.lab.mend()
    await eventually(writer.main_pids, until=lambda pids: not pids)


async def fill_disk(s: Site, rng: random.Random) -> None:
    """The volume's next blocks find no room on one of the hosts."""
    full, writer = rng.choice(s.boxes), s.writer()
    filler = str(full.state_dir / "filler")
    await full.run("sh", "-c", f"fallocate -l 4G {filler}; cat /dev/zero >> {filler}", check=False)
    write = "dd if=/dev/urandom of=/data/more bs=1M count=24 conv=fsync; rm /data/more"
    await writer.run("swarmlet", "exec", await s.container(), "sh", "-c", write, check=False)
    await eventually(s.other(full).main_pids)
    await s.wait_for_commits()
    await full.run("rm", filler)


async def test_no_committed_row_is_lost() -> None:
    rng, seconds, rows = random.Random(fresh("faults")[0]), [], 0
    cuts = [cut_writer, cut_replica, cut_all]
    faults = [cut_writer, *in_turns("faults", [cut_replica, cut_all, partition, fill_disk], 1)]
    if ROUNDS:
        faults = [partition, fill_disk, *(cuts[n % len(cuts)] for n in range(ROUNDS))]
    done: Counter[str] = Counter()
    async with site() as s:
        await s.wait_in_sync()
        for fault in faults:
            if took := await fault(s, rng):
                seconds.append(round(took, 1))
            rows = await s.check()
            done[fault.__name__] += 1
            print(f"{dict(done)}: {rows} rows of {DATABASES}; failovers {seconds}", flush=True)
    print(f"median failover: {statistics.median(seconds)} s")


async def _kill_storage(s: Site, host: Host, number: int = signal.SIGKILL) -> None:
    before = await eventually(lambda: storage_pids(host))
    signal_storage(host, number)
    await eventually(lambda: storage_pids(host), until=lambda pids: pids and pids != before)
    await s.wait_for_commits()


async def _check_backup(s: Site) -> None:
    """It is of one instant, though the databases go on writing."""
    folder, acknowledged = s.lab.folder / "backup", s.acknowledged("sqlite")
    folder.mkdir()
    await s.writer().run("swarmlet", "volume", "backup", "-o", f"{folder}.tar", "data")
    await trio.run_process(["tar", "-xf", f"{folder}.tar", "-C", folder])
    query = "select k from t; pragma integrity_check"
    said = await s.writer().run("sqlite3", str(next(folder.rglob("sqlite.db"))), query)
    assert {*acknowledged, "ok"} <= set(said.stdout.split())


async def test_containers_get_no_error_when_our_processes_end() -> None:
    rng = random.Random(fresh("kills")[0])
    async with site(*WAITS_FOR_NODE) as s:
        writer, container = s.writer(), await s.container()
        for number in range(ROUNDS or 3):
            await trio.sleep(rng.random() / 5)
            await _kill_storage(s, writer)
            if number % 4 == 0:
                await _kill_storage(s, s.other(writer))
        await _kill_storage(s, writer, signal.SIGTERM)

        await _check_backup(s)

        # The next daemon adopts the process.
        storage = storage_pids(writer)
        await writer.stop_daemon(signal.SIGKILL)
        await s.wait_for_commits()
        await writer.start_daemon()
        await writer.wait_ready()
        await s.wait_for_commits()
        assert storage_pids(writer) == storage

        # That of another release is replaced.
        await writer.stop_daemon()
        record = writer.outside(writer.run_dir / "helpers/storage")
        record.write_text(record.read_text().replace(VERSION, "0.0.1"))
        await writer.start_daemon()
        await eventually(lambda: storage_pids(writer), until=lambda pids: pids and pids != storage)
        await writer.wait_ready()
        await s.wait_for_commits()

        # The daemon gives the descriptors to a new zygote, which then is the only one to have them.
        (zygote,) = (one.pid for one in writer.processes() if "swarmlet-zygote" in one.command)
        connections = writer.log.read_text().count("zygote connected")
        os.kill(zygote, signal.SIGKILL)
        await eventually(lambda: writer.log.read_text().count("zygote connected") > connections)
        await writer.stop_daemon()
        signal_storage(writer, signal.SIGKILL)
        await eventually(lambda: not storage_pids(writer))
        await writer.start_daemon()
        await writer.wait_ready()
        await s.wait_for_commits()

        rows = await s.check()
        assert await s.container() == container
        assert not s.errors()
        print(f"{ROUNDS or 3} kills on the writer: {rows} rows of {DATABASES}")
