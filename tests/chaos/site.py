"""A hub, a site of two hosts and a witness, and a spare host on which backups are rehearsed.

All settings are the defaults. The site's uplink is its way to the hub's host, which also has the
repository of the backups and the receiver of the alerts.
"""

from __future__ import annotations

import os
import pickle
import random
import shlex
import shutil
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from tests.addons.backups.servers import served
from tests.chaos import checks, shop
from tests.chaos.observers import Client, Recorder
from tests.chaos.shop import STACK, Release
from tests.chaos.timeline import Effect, Period, Reading, Rehearsal
from tests.e2e import replicated
from tests.e2e.cluster import a_few_at_once
from tests.images.busybox import busybox_rootfs
from tests.lab import Completed, Dialer, Host, Lab, LabError, eventually
from tests.lab.network import address

FLOATING_NUMBER, RECEIVER_PORT = 100, 8099
#: Seconds after which a person gives a command up.
COMMAND_SECONDS = 300.0
#: Seconds for which `status` names the same command before a person types it.
PATIENCE_SECONDS = 30.0
#: Commands with one of these words only tell more.
LOOKING = frozenset("ls ps logs inspect status info members df history stats version".split())  # noqa: SIM905


class Site(replicated.Site):
    client: Client

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab, lab.hosts[:3])
        self.hub, self.spare = lab.hosts[3:]
        self.recorder = Recorder()
        self.timeline, self.now, self.say = (
            self.recorder.timeline,
            self.recorder.now,
            self.recorder.say,
        )
        self.release = Release()
        #: Whether a command has failed, so that another release may be running.
        self.is_in_doubt = False
        #: The good revisions of the stack, by their numbers.
        self.revisions: dict[int, Release] = {}
        #: When each complete backup was asked for, by its ID.
        self.backups: dict[str, float] = {}
        #: Where commands are typed while it is up.
        self.console = self.first
        self._repository: tuple[str, ...] = ()
        self._postponed: list[Callable[[], Awaitable[None]]] = []

    # Hosts.

    async def start(self, host: Host) -> None:
        # A mount would otherwise find the loop device of the file system that was shut down.
        look = "losetup", "--associated", str(host.folder / "disk")
        await eventually(lambda: not subprocess.check_output(look))
        await super().start(host)

    def disk_of(self, host: Host) -> Path:
        """The root of the host's own file system, which is checked not to be the machine's."""
        root = host.outside(host.state_dir)
        device = root.stat().st_dev
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        assert backing.read_text().strip() == str(host.folder / "disk")
        return root

    def writer(self) -> Host:
        mounted = (b for b in self.boxes if b.running and replicated.is_mounted(b, shop.VOLUME))
        return next(mounted, self.first)

    async def join_as_manager(self, host: Host, *options: str) -> None:
        other = next(one for one in self.hosts if one is not host)
        token = await eventually(lambda: self.token("manager", other))
        await self.insist("join", other.address, "--token", token, *options, on=host)

    # Commands.

    @contextmanager
    def period(self, periods: list[Period], name: str, **facts: Any) -> Iterator[Period]:
        periods.append(period := Period(name, self.now(), **facts))
        try:
            yield period
        finally:
            period.ended = self.now()

    @contextmanager
    def fault(self, name: str, *causes: str, **facts: bool) -> Iterator[None]:
        self.say(f"  fault: {name}")
        with self.period(self.timeline.faults, name, causes=frozenset(causes), **facts):
            yield
        self.say(f"  end of: {name}")

    @property
    def is_faulty(self) -> bool:
        return any(fault.ended > self.now() for fault in self.timeline.faults)

    def _manager(self) -> Host:
        hosts = self.console, *self.hosts
        return next((host for host in hosts if host.running and host.daemon), self.console)

    async def command(self, *words: str, on: Host | None = None) -> Completed:
        """Type a command, which may fail."""
        host, shown = on or self._manager(), shlex.join(words).replace(f"{self.lab.folder}/", "")
        self.say(f"  {host.name}$ swarmlet {shown[:100]}")
        with self.period(self.timeline.commands, shown):
            try:
                done = await host.run("swarmlet", *words, check=False, within=COMMAND_SECONDS)
            except (LabError, AssertionError) as error:  # it hangs, or its host is off
                done = Completed(words, -1, "", str(error))
        self.say(f"  exit {done.code} {done.stderr.strip()[-400:] if done.code else ''}")
        return done

    async def insist(self, *words: str, on: Host | None = None) -> Completed:
        """Type a command until it succeeds, as it must soon after the faults have ended."""
        failures = 0
        while (done := await self.command(*words, on=on)).code:
            failures += not self.is_faulty
            assert failures < 6, f"it fails without a fault: {done}"
            await trio.sleep(8)
        return done

    async def column(self, name: str, *words: str) -> list[str]:
        """One column of the table that a command prints."""
        option = f"--format={{{{.{name}}}}}"
        done = await eventually(lambda: self._manager().run("swarmlet", *words, option))
        return done.stdout.split()

    def deploy_words(self, release: Release, *options: str) -> tuple[str, ...]:
        file = release.write(self.lab.folder / "project")
        return "stack", "deploy", "-c", str(file), "--prune", *options, STACK

    # Effects.

    async def expect(
        self, done: Completed, wanted: object, look: Callable[[], Awaitable[object]]
    ) -> None:
        """Record what a command has left: now, or after the recovery if a fault may hide it."""

        async def record() -> None:
            found = await eventually(look, until=lambda _: True)
            self.timeline.effects.append(Effect(self.now(), shlex.join(done.argv), wanted, found))

        if done.code:
            return
        since = self.timeline.recoveries[-1].ended
        if any(fault.ended > since for fault in self.timeline.faults):
            self._postponed.append(record)
            return
        began, effects = self.now(), len(self.timeline.effects)
        with suppress(AssertionError):
            await record()
        if self.timeline.faults and self.timeline.faults[-1].began > began:
            del self.timeline.effects[effects:]
        if len(self.timeline.effects) == effects:
            self._postponed.append(record)

    async def expect_release(self, done: Completed, release: Release) -> None:
        async def look() -> object:
            answers = {await self.client.ask("release") for _ in range(4)}
            return answers, sorted(await self.column("Name", "service", "ls"))

        await self.expect(done, ({release.answer}, release.services), look)

    async def note_revision(self) -> None:
        newest = (await self.column("Revision", "stack", "history", STACK))[-1]
        self.revisions[int(newest)] = self.release

    async def rehearse(self, backup: str) -> None:
        """Restore a backup on the spare host, and read its rows."""
        spare, rows, error = self.spare, frozenset[int](), ""
        await spare.start_daemon()
        await spare.wait_ready()
        await spare.run("swarmlet", "image", "load", "-i", str(self.lab.folder / "image.tar"))
        words = "swarmlet", "backup", "restore-site", "--rehearse", f"--id={backup}"
        try:
            await spare.run(*words, "--from", *self._repository, within=COMMAND_SECONDS)
            listed = await spare.run("swarmlet", "ps", "-q", f"--filter=volume={shop.VOLUME}")
            query = *shop.PSQL.split(), "-h", "/tmp", "-c", shop.ROWS
            found = await spare.run("swarmlet", "exec", listed.stdout.strip(), *query)
            rows = frozenset(map(int, found.stdout.split()))
        except LabError as exc:
            error = str(exc)
        self.timeline.rehearsals.append(Rehearsal(backup, self.backups[backup], rows, error))
        self.say(f"  rehearsed {backup}: {error or f'{len(rows)} rows'}")
        await spare.kill()
        shutil.rmtree(spare.state_dir)
        await spare.boot()

    # Recovery.

    def is_well_and_working(self, since: float) -> bool:
        said = {one.node: one.is_well for one in self.timeline.statuses[-12:] if one.at > since}
        recent = self.timeline.requests[-6:]
        works = bool(recent) and all(one.began > since and not one.error for one in recent)
        return works and all(said.get(host.name) for host in self.hosts)

    def _named_command(self) -> str:
        """The first command in the status that does more than tell more."""
        commands = (one["Command"] for one in self.recorder.problems.get(self.console.name, ()))
        own = (one for one in commands if one.startswith("swarmlet ") and "#" not in one)
        own = (one for one in own if " --node " not in one)
        return next((one for one in own if LOOKING.isdisjoint(one.split())), "")

    async def recover(self) -> None:
        """Wait until the site is well, do what its status asks for, and read the rows."""
        with self.period(self.timeline.recoveries, "recovery") as recovery:
            named, since = "", self.now()
            while not self.is_well_and_working(recovery.began):
                if self.now() - recovery.began >= checks.RECOVERY_SECONDS:
                    self.say(str(await self.command("status")))
                    return
                if (command := self._named_command()) != named:
                    named, since = command, self.now()
                elif named and self.now() - since >= PATIENCE_SECONDS:
                    with self.period(self.timeline.repairs, named):
                        await self.command(*shlex.split(named)[1:])
                    named = ""
                await trio.sleep(0.5)
        self.say(f"  well after {recovery.ended - recovery.began:.0f} s")
        while self._postponed:
            await self._postponed.pop(0)()
        began = self.now()
        rows = await eventually(lambda: self.client.ask("rows"))
        self.timeline.readings.append(Reading(began, frozenset(map(int, rows.split()))))

    def check(self) -> None:
        self.now()
        found = checks.violations(self.timeline)
        assert not found, "\n".join(found)

    # The beginning.

    async def _form_swarms(self) -> None:
        h1, h2, witness = self.hosts
        await self.hub.start_daemon()
        await a_few_at_once(self.start, self.hosts)
        await self.hub.wait_ready()
        await self.insist("init", on=self.hub)
        await self.insist("init")
        await self.join_as_manager(h2)
        await self.join_as_manager(witness, "--witness")
        tar, saved = busybox_rootfs(self.lab.folder / "root.tar"), self.lab.folder / "image.tar"
        await h1.run("swarmlet", "image", "import", str(tar), shop.IMAGE)
        await h1.run("swarmlet", "image", "save", "-o", str(saved), shop.IMAGE)
        await self.insist("fleet", "init", "--address", self.hub.address, on=self.hub)
        token = (await self.insist("fleet", "token", "-q", on=self.hub)).stdout.strip()
        await self.insist("fleet", "join", token, "--name", "shop")

    async def open(
        self, nursery: trio.Nursery, dialer: Dialer, url: str, keys: dict[str, str]
    ) -> None:
        await self._form_swarms()
        folder, floating = self.lab.folder, address(self.lab.number, FLOATING_NUMBER)
        await self.insist("floating-ip", "add", floating)
        await self.insist("ingress", "enable", "--swarm-ca")
        await self.insist(*self.deploy_words(self.release))
        await self.note_revision()
        root = (await self.insist("ingress", "ca")).stdout
        self.client = Client(self.recorder, dialer, floating, root)
        nursery.start_soon(self.client.write_rows)
        for host in self.hosts:
            nursery.start_soon(self.recorder.watch_status, host)
        receiver = f"http://{self.hub.address}:{RECEIVER_PORT}"
        await self.insist("alert", "add", "site", "--to", f"{receiver}/site")
        await self.insist("alert", "add", "hub", "--to", f"{receiver}/hub", on=self.hub)
        (folder / "password").write_text("correct horse battery")
        (folder / "keys").write_text("".join(f"{name}={key}\n" for name, key in keys.items()))
        self._repository = url, f"--password-file={folder}/password", f"--env-file={folder}/keys"
        began = self.now()
        await self.insist("backup", "schedule", "--to", *self._repository)
        self.backups[(await self.insist("backup", "now")).stdout.strip()] = began
        await self.recover()

    def keep_evidence(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "timeline.pickle").write_bytes(pickle.dumps(self.timeline))
        for host in self.lab.hosts:
            if host.log.exists():
                shutil.copy(host.log, folder / f"{host.name}.log")


@asynccontextmanager
async def running_site(seed: int, evidence: Path) -> AsyncIterator[Site]:
    """A site that is well. At the end, the folder *evidence* gets its logs and its timeline."""
    async with Lab(5) as lab:
        site = Site(lab)
        hub = site.hub
        with (
            served("s3", lab.folder / "s3", address=hub.address, enter=hub.enter()) as access,
            closing(lab.dialer()) as dialer,
            closing(Dialer(f"/proc/{hub.pid}/ns/net")) as hub_door,
        ):
            listener = await hub_door.listen(hub.address, RECEIVER_PORT)
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(site.recorder.receive_alerts, listener, random.Random(seed))
                    await site.open(nursery, dialer, *access)
                    yield site
                    nursery.cancel_scope.cancel()
            finally:
                site.keep_evidence(evidence)
