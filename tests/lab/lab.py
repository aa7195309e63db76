"""A lab: its network, its hosts, and the end of both."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType

import trio

from tests.lab import ownership
from tests.lab.dialer import Dialer
from tests.lab.host import Completed, Host
from tests.lab.network import CLIENT, LabError, Network, address, between
from tests.lab.router import Site

#: Hosts that the addresses of a lab have room for; memory ends sooner.
HOSTS_MAX = 100


class Lab:
    """*hosts* running hosts on one network, from `async with` on to its end.

    The last *behind* of them are each behind a router of its own. With *kept* they outlive the
    process that made them, until `scripts/lab --remove`.
    """

    def __init__(self, hosts: int = 3, *, behind: int = 0, kept: bool = False) -> None:
        assert 0 <= hosts <= HOSTS_MAX, f"a lab has up to {HOSTS_MAX} hosts, not {hosts}"
        self.kept = kept
        self.number = 0
        self.folder = Path()
        self.hosts: list[Host] = []
        self._wanted = hosts
        self._behind = behind
        self.sites: list[Site] = []
        self._network: Network | None = None

    @property
    def network(self) -> Network:
        assert self._network is not None, "the lab is not up"
        return self._network

    @property
    def client_address(self) -> str:
        """Where `client` runs: a machine on the LAN that is not a host."""
        return address(self.number, CLIENT)

    async def __aenter__(self) -> Lab:
        await trio.to_thread.run_sync(ownership.reap_dead_labs)
        self.number, self.folder = ownership.claim(self.kept)
        self._network = Network(self.number, self.folder)
        try:
            await self._network.up(kept=self.kept)
            ownership.write_handle(self.folder / "network", self._network.pid)
            for number in range(self._wanted):
                if number >= self._wanted - self._behind:
                    site = Site(self._network, len(self.sites), self.folder)
                    self.sites.append(site)
                    await site.up(kept=self.kept)
                    self._furnish(site)
                else:
                    self._furnish()
            async with trio.open_nursery() as nursery:
                for host in self.hosts:
                    nursery.start_soon(host.boot)
        except BaseException:
            with trio.CancelScope(shield=True):
                await self.close()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None:
            for host in self.hosts:
                if words := host.last_words():
                    print(f"-- the end of {host.name}'s log:\n{words}", file=sys.stderr)
        faults = [fault for host in self.hosts if (fault := host.borne_fault())]
        if self.kept and error is None:
            self.leave()
        else:
            with trio.CancelScope(shield=True):
                await self.close()
            assert error is not None or not faults, "\n".join(faults)

    async def add_host(self, site: Site | None = None) -> Host:
        """One more machine, booted; behind the router of *site*, if that is given."""
        host = self._furnish(site)
        await host.boot()
        return host

    def _furnish(self, site: Site | None = None) -> Host:
        number = len(self.hosts) + 1
        folder = self.folder / f"h{number}"
        host = Host(self.number, number, folder, site or self.network, kept=self.kept)
        if site is not None:
            host.address = site.address_of(1 + sum(one.network is site for one in self.hosts))
        (folder / "etc").mkdir(parents=True)
        names = "".join(
            f"{address(self.number, n)} h{n}\n" for n in range(1, max(self._wanted, number) + 1)
        )
        (folder / "etc" / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (folder / "etc" / "hostname").write_text(f"{host.name}\n")
        # No name server: a question that swarmlet does not answer itself fails at once.
        (folder / "etc" / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        self.hosts.append(host)
        return host

    async def close(self) -> None:
        """Cut every host's power and remove the lab; an error says what would not go."""
        try:
            async with trio.open_nursery() as nursery:
                for host in self.hosts:
                    nursery.start_soon(host.kill)
        finally:
            for host in self.hosts:
                host.bury()
            for network in (*self.sites, self.network):
                network.down()
            await trio.to_thread.run_sync(ownership.remove, self.number)

    def leave(self) -> None:
        """Let go of a kept lab: it goes on without this process."""
        for host in self.hosts:
            host.release()
        for network in (*self.sites, self.network):
            network.release()

    # A machine on the LAN that is not a host.

    async def client(self, *argv: str, check: bool = True, within: float = 60.0) -> Completed:
        """Run a command on the LAN, outside of all hosts."""
        with trio.move_on_after(within):
            process = await trio.run_process(
                [*self.network.enter(), *argv],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
            )
            out, err = process.stdout.decode(errors="replace"), process.stderr.decode()
            completed = Completed(argv, process.returncode, out, err)
            if check and completed.code:
                raise LabError(f"client: {completed}")
            return completed
        raise LabError(f"client: {argv}: no end within {within:g} s")

    @property
    def lan(self) -> Path:
        """The network namespace of the LAN's client."""
        return Path(f"/proc/{self.network.pid}/ns/net")

    def dialer(self) -> Dialer:
        """Connections from the LAN for this process, without a program for each."""
        return Dialer(str(self.lan))

    # Faults of the network between hosts; those of one cable are the host's.

    async def partition(self, *groups: Iterable[Host]) -> None:
        """Drop all that goes from one group to another; within a group all is well."""
        self.network.cuts |= between([host.number for host in group] for group in groups)
        await self.network.spoil()

    async def cut_one_way(self, source: Host, target: Host) -> None:
        """Drop what *source* sends to *target*; the answers' way stays open."""
        self.network.cuts.add((source.number, target.number))
        await self.network.spoil()

    async def lose(self, percent: int, *hosts: Host) -> None:
        """Drop a share of the packets on their way to *hosts*, or to all of them."""
        for host in hosts or self.hosts:
            self.network.losses[host.number] = percent
        await self.network.spoil()

    async def narrow(self, host: Host, mtu_bytes: int) -> None:
        """The line to *host* loses all that is larger, whatever its interface says."""
        await host.network.narrow(host.number, mtu_bytes)

    async def delay(
        self, host: Host, round_trip: float, *, bits: float = 0, loss: float = 0
    ) -> None:
        """From now on the line to *host* takes *round_trip* seconds there and back.

        Each way it carries *bits* a second (0: any number), and loses *loss* per cent of frames.
        """
        assert not self.kept, "a line ends with the process that made it"
        await host.network.delay(host.number, round_trip / 2, bits, loss)

    async def mend(self) -> None:
        """End partitions, one-way cuts and losses. Pulled cables stay pulled: `host.heal`."""
        self.network.cuts.clear()
        self.network.losses.clear()
        await self.network.spoil()

    def pairs(self) -> list[tuple[Host, Host]]:
        return list(itertools.permutations(self.hosts, 2))
