"""What people do to a site, what happens to it meanwhile, and how a seed mixes the two.

A round has a chore, a fault or both. After it the site must recover, and the checks must hold.
"""

from __future__ import annotations

import itertools
import os
import random
import re
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, replace

import trio

from tests.chaos import checks, shop
from tests.chaos.shop import STACK, VOLUME, Release
from tests.chaos.site import Site
from tests.chaos.timeline import Effect, Restore
from tests.lab import Completed, Host, eventually

#: Conditions that explain an outage after the loss of hosts, or of the way between them.
LOST_HOSTS = "no-leader", "node-down", "volume-unavailable"
BAD_DISK = "node-disk", "volume-degraded", "volume-unavailable"
BAD_VERSION = "service-crash-loop", "service-update", "job-failed", "route-errors"

#: In the command of a process that the daemon has started.
HELPER = r"zygote|swarmlet\.(storage|addons\.\w+)"

_versions = itertools.count(2)


# What people do. *box* is one of the two hosts that run tasks.


async def _deploy(site: Site, release: Release) -> None:
    done = await site.command(*site.deploy_words(release))
    await _arrive_at(site, done, release)


async def _arrive_at(site: Site, done: Completed, release: Release) -> None:
    site.release = release
    await site.expect_release(done, release)
    site.is_in_doubt = bool(done.code)


async def deploy(site: Site, box: Host, rng: random.Random) -> None:
    await _deploy(site, replace(site.release, version=next(_versions)))


async def deploy_bad(site: Site, box: Host, rng: random.Random) -> None:
    """A version that does not start. The command must fail, and the stack goes back."""
    defect, is_atomic = rng.choice(shop.DEFECTS[:2]), rng.random() < 0.5
    bad = replace(site.release, version=next(_versions), defect=defect)
    with site.fault(f"a version that {defect}", *BAD_VERSION):
        done = await site.command(*site.deploy_words(bad, *["--atomic"] * is_atomic))
        if not done.code:
            site.timeline.effects.append(Effect(site.now(), "stack deploy", "runs", defect))
    if not is_atomic:
        done = await site.insist("stack", "rollback", f"--to={max(site.revisions)}", STACK)
        await _arrive_at(site, done, site.release)
    site.is_in_doubt = is_atomic


async def deploy_failing(site: Site, box: Host, rng: random.Random) -> None:
    """A version that starts and answers 500. People learn of it from the alerts."""
    bad = replace(site.release, version=next(_versions), defect="answers 500")
    with site.fault("a version that answers 500", "route-errors"):
        await site.insist(*site.deploy_words(bad))
        await _wait_for_alerts(site)
        done = await site.insist("stack", "rollback", f"--to={max(site.revisions)}", STACK)
    await _arrive_at(site, done, site.release)


async def roll_back(site: Site, box: Host, rng: random.Random) -> None:
    *earlier, _ = sorted(site.revisions)
    if not earlier:
        await site.insist(*site.deploy_words(replace(site.release, version=next(_versions))))
    number = rng.choice(earlier[-2:] or list(site.revisions))
    done = await site.command("stack", "rollback", f"--to={number}", STACK)
    await _arrive_at(site, done, site.revisions[number])


async def rotate_secret(site: Site, box: Host, rng: random.Random) -> None:
    await _deploy(site, replace(site.release, key=f"key{next(_versions)}"))


async def rename(site: Site, box: Host, rng: random.Random) -> None:
    old, number = site.release, next(_versions)
    # An empty volume must not take the place of the data: the next reading of the rows tells.
    await site.command(*site.deploy_words(replace(old, volume=f"data{number}")))
    part = rng.choice(("application", "database"))
    await _deploy(site, replace(old, **{part: f"{part}{number}"}))


async def scale(site: Site, box: Host, rng: random.Random) -> None:
    name, count = f"{STACK}_{site.release.application}", rng.choice((1, 3, 4))

    async def servers() -> int:
        """Counted on the hosts. A server's children have its command, but are not the first."""
        hosts = [host for host in site.boxes if host.running]
        first = {pid for host in hosts for pid in host.main_pids()}
        return sum(p.pid in first and "httpd" in p.command for h in hosts for p in h.processes())

    await site.expect(await site.command("service", "scale", f"{name}={count}"), count, servers)


async def drain(site: Site, box: Host, rng: random.Random) -> None:
    done = await site.command("node", "update", "--availability=drain", box.name)
    if not done.code:
        site.timeline.effects.append(Effect(site.now(), f"drain {box.name}", [], box.main_pids()))
    await trio.sleep(rng.uniform(0, 10))
    await site.insist("node", "update", "--availability=active", box.name)


async def reboot(site: Site, box: Host, rng: random.Random) -> None:
    with site.fault(f"a reboot of {box.name}", *LOST_HOSTS):
        await box.stop_daemon(signal.SIGPWR, within=180)
        await box.run("sync", "-f", str(box.state_dir))
        await box.kill()
        await trio.sleep(rng.uniform(0, 10))
        await site.power_on(box)


async def replace_host(site: Site, box: Host, rng: random.Random) -> None:
    """The host dies for good, and an empty one joins under its name."""
    with site.fault(f"the death of {box.name}", *LOST_HOSTS):
        await site.cut_power(box)
        await trio.sleep(rng.uniform(5, 15))
    await site.insist("node", "demote", box.name)
    done = await site.insist("node", "rm", box.name)
    names = await site.column("Hostname", "node", "ls")
    site.timeline.effects.append(Effect(site.now(), " ".join(done.argv), 0, names.count(box.name)))
    for part in ("disk", "board"):
        (box.folder / part).unlink()
    await site.power_on(box)
    await site.join_as_manager(box)


async def back_up(site: Site, box: Host, rng: random.Random) -> None:
    began = site.now()
    if not (done := await site.command("backup", "now")).code:
        site.backups[done.stdout.strip()] = began


async def restore(site: Site, box: Host, rng: random.Random) -> None:
    """The database goes back to the last backup."""
    backup, began = list(site.backups.items())[-1]
    with site.period(site.timeline.commands, "restore", asks_for_outage=True):
        await site.insist("stack", "rm", STACK)
        await site.insist("volume", "rm", "--force", VOLUME)
        site.timeline.restores.append(Restore(site.now(), began))
        await site.insist("backup", "restore-volume", VOLUME, f"--id={backup}")
        site.revisions.clear()
        done = await site.insist(*site.deploy_words(site.release))
    await _arrive_at(site, done, site.release)


# What happens to them. Each lasts while its block does.


@asynccontextmanager
async def power_cut(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    with site.fault(f"a power cut of {host.name}", *LOST_HOSTS, cuts_one_host=True):
        await site.cut_power(host)
        yield
        await site.power_on(host)


@asynccontextmanager
async def blackout(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    with site.fault("a power cut of the site", *LOST_HOSTS, "service-replicas", "service-waiting"):
        await site.cut_power(*site.hosts)
        yield
        await site.power_on(*rng.sample(site.hosts, 3))


@asynccontextmanager
async def pulled_cable(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    with site.fault(f"a pulled cable of {host.name}", *LOST_HOSTS, cuts_one_host=True):
        await host.cut()
        yield
        await host.heal()


@asynccontextmanager
async def _apart(site: Site, one: list[Host], others: list[Host]) -> AsyncIterator[None]:
    before = set(site.lab.network.cuts)
    await site.lab.partition(one, others)
    added = site.lab.network.cuts - before
    yield
    site.lab.network.cuts -= added
    await site.lab.network.spoil()


@asynccontextmanager
async def partition(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    """The host loses one or both of the others. The client still reaches all."""
    others = rng.sample([one for one in site.hosts if one is not host], rng.choice((1, 2)))
    name = f"a partition of {host.name} from {' and '.join(one.name for one in others)}"
    with site.fault(name, *LOST_HOSTS, "volume-degraded"):
        async with _apart(site, [host], others):
            yield


@asynccontextmanager
async def lost_uplink(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    with site.fault("a lost uplink", cuts_uplink=True):
        async with _apart(site, [site.hub], site.hosts):
            yield


@asynccontextmanager
async def full_disk(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    filler = site.disk_of(host) / "filler"

    def fill() -> None:
        with filler.open("ab") as file:
            for size in (1 << 26, 1 << 20, 1 << 12):
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)

    with site.fault(f"a full disk of {host.name}", *BAD_DISK):
        await trio.to_thread.run_sync(fill)
        yield
        filler.unlink()


@asynccontextmanager
async def hung_disk(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    site.disk_of(host)
    with site.fault(f"a hung disk of {host.name}", *BAD_DISK, *LOST_HOSTS):
        try:
            await host.run("fsfreeze", "--freeze", str(host.state_dir))
            yield
        finally:  # or the host's processes could never be killed
            with trio.CancelScope(shield=True):
                await host.run("fsfreeze", "--unfreeze", str(host.state_dir), check=False)


@asynccontextmanager
async def killed_helpers(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    """Some of the processes that the daemon has started. It must start them again."""
    found = ((re.search(HELPER, one.command), one) for one in host.processes() if not one.nested)
    helpers = sorted((name[0], one.pid) for name, one in found if name)
    chosen = [one for one in helpers if rng.random() < 0.6] or helpers
    names = sorted({name for name, _ in chosen})
    with site.fault(f"SIGKILL for {', '.join(names)} on {host.name}", "proxy-down", *BAD_DISK):
        for _, pid in chosen:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    yield


@asynccontextmanager
async def killed_daemon(site: Site, host: Host, rng: random.Random) -> AsyncIterator[None]:
    with site.fault(f"SIGKILL for the daemon of {host.name}", *LOST_HOSTS):
        await host.stop_daemon(signal.SIGKILL)
        await trio.sleep(2)  # as systemd does
        await host.start_daemon()
        await host.wait_ready()
    yield


# Rounds that look at one of the checks.


async def lose_one_host(site: Site, box: Host, rng: random.Random) -> None:
    """After a minute of "well", the client must work again within 30 seconds."""
    await eventually(
        lambda: checks.was_well_for_a_minute(site.timeline, site.now()),
        within=checks.RECOVERY_SECONDS,
    )
    async with rng.choice((power_cut, pulled_cable))(site, box, rng):
        await trio.sleep(checks.FAILOVER_SECONDS + checks.WORKING_SECONDS + 5)


async def lose_both_hosts(site: Site, box: Host, rng: random.Random) -> None:
    """Only the witness is left, until the alerts have arrived."""
    async with power_cut(site, box, rng):
        await trio.sleep(rng.uniform(0, 10))
        async with pulled_cable(site, site.other(box), rng):
            await _wait_for_alerts(site)


async def _wait_for_alerts(site: Site) -> None:
    """Wait for over a minute, and until both alerts have arrived or are overdue."""
    began = site.now()

    def have_arrived() -> bool:
        return all(checks.was_alerted(site.timeline, r, began, site.now()) for r in ("site", "hub"))

    await trio.sleep(checks.MINUTE + checks.WORKING_SECONDS)
    with suppress(AssertionError):  # the checks say what is missing
        await eventually(have_arrived, within=checks.ALERT_SECONDS + 30)


type Chore = Callable[[Site, Host, random.Random], Awaitable[None]]
type Fault = Callable[[Site, Host, random.Random], AbstractAsyncContextManager[None]]

CHORES: dict[str, Chore] = {
    one.__name__: one
    for one in (
        *(deploy, deploy_bad, deploy_failing, roll_back, rotate_secret, rename, scale, drain),
        *(reboot, replace_host, back_up, restore, lose_one_host, lose_both_hosts),
    )
}
FAULTS: dict[str, Fault] = {
    one.__name__: one
    for one in (
        *(power_cut, blackout, pulled_cable, partition, lost_uplink, full_disk, hung_disk),
        *(killed_helpers, killed_daemon),
    )
}
#: The faults that go with these chores. Any other chore meets all.
COMPANIONS: dict[str, Collection[str]] = {
    "lose_one_host": (),
    "lose_both_hosts": ("lost_uplink",),
    "deploy_failing": ("lost_uplink", "killed_helpers", "killed_daemon"),
    "replace_host": ("lost_uplink",),  # a second lost disk would lose the data
    "restore": ("lost_uplink", "killed_helpers"),
    "reboot": FAULTS.keys() - {"blackout"},
}
#: Seconds that a fault lasts. The longest is beyond the time after which a disk counts as hung.
DURATIONS = 3.0, 10.0, 20.0, 45.0


@dataclass(frozen=True, slots=True)
class Round:
    chore: str
    fault: str  # "" for none
    seed: int


def rounds(seed: int, names: Collection[str] = (*CHORES, *FAULTS)) -> Iterator[Round]:
    """Yield rounds without end. Each of the chores among *names* comes once before any repeats."""
    rng = random.Random(seed)
    chores = [name for name in CHORES if name in names] or list(CHORES)
    while True:
        for chore in rng.sample(chores, len(chores)):
            faults = [
                one for one in FAULTS if one in names and one in COMPANIONS.get(chore, FAULTS)
            ]
            is_calm = not faults or rng.random() < (0.5 if chore in COMPANIONS else 0.15)
            yield Round(chore, "" if is_calm else rng.choice(faults), rng.getrandbits(32))


async def play(site: Site, round_: Round) -> None:
    """Play one round, let the site recover, and raise AssertionError for any violation."""
    rng, writer = random.Random(round_.seed), site.writer()
    other, witness = site.other(writer), site.hosts[2]
    box = rng.choice((writer, writer, other))
    hosts = [writer, writer, other, witness]
    victim = rng.choice([one for one in hosts if round_.chore != "reboot" or one is not box])
    site.console = rng.choice(site.boxes)
    delay, seconds = rng.uniform(-4, 8), rng.choice(DURATIONS)
    own = random.Random(rng.getrandbits(32))
    site.say(f"{round_.chore} with {round_.fault or 'no fault'} (load {os.getloadavg()[0]:.1f})")

    async def strike() -> None:
        await trio.sleep(max(delay, 0))
        async with FAULTS[round_.fault](site, victim, own):
            await trio.sleep(seconds)

    async with trio.open_nursery() as nursery:
        if round_.fault:
            nursery.start_soon(strike)
            await trio.sleep(max(-delay, 0))
        await CHORES[round_.chore](site, box, rng)
    await site.recover()
    site.check()
    if site.is_in_doubt:  # the next round must know what runs
        await _arrive_at(site, await site.insist(*site.deploy_words(site.release)), site.release)
    await site.note_revision()


async def finish(site: Site) -> None:
    """Restore each backup that was called complete, and check the whole run."""
    for backup in site.backups:
        await site.rehearse(backup)
    await site.recover()
    site.check()
