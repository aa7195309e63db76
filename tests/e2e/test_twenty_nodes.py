"""Twenty daemons on twenty hosts, through what happens to hosts in the field.

tests/swim shows gossip alone at this size. Here it shares its process, its port and its processors
with raft, sessions and the API, and a host's end, address and network are the host's own. What is
proven: all living members hold the same table, each other alive in it and all else dead, after a
daemon was killed, stopped, cut off in company, or moved to another address; nobody who was there
and awake was declared dead by anybody meanwhile, not with a fifth of all packets lost either; and
who slept accuses nobody who was awake.
"""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Collection, Sequence

import pytest
import trio

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, eventually
from tests.lab.host import PORT

pytestmark = pytest.mark.level5

MANAGERS, WORKERS = 3, 17
#: They follow the address of their card.
OPTIONS = ("--listen", f"0.0.0.0:{PORT}", "--advertise", "eth0")
#: Far more than any of it takes on a machine that does nothing else.
TIMEOUT = 120.0

#: What the log says when gossip changes its mind for the worse: whom it is about, and who began.
VERDICT = re.compile(r" member (suspect|dead) member=(\S+) .* by=(\S+)$", re.MULTILINE)


@pytest.mark.costly
async def test_twenty_daemons_through_what_happens_in_the_field() -> None:
    async with swarm(MANAGERS, WORKERS, image=False, options=OPTIONS) as s:
        group = Group(s, {name: node["ID"] for name, node in (await s.nodes()).items()})
        assert len(group.ids) == MANAGERS + WORKERS
        await group.agree(s.hosts)
        await _killed(group, s.hosts[19])
        await _stopped(group, s.hosts[18], s.hosts[17], s.hosts[16])
        # A manager is among them. Of more nodes the leader takes its time to give up any
        # (liveness.MASS_PART); fewer take long to believe that all the others are gone.
        await _cut_in_two(group, s.hosts[2:9])
        await _moved(group, s.hosts[15])


class Group:
    """The hosts, and the ids that their nodes have from the first to the last line."""

    def __init__(self, s: Swarm, ids: dict[str, str]) -> None:
        self.swarm = s
        self.ids = ids
        self.names = {id_: name for name, id_ in ids.items()}

    def without(self, absent: Collection[Host]) -> list[Host]:
        return [host for host in self.swarm.hosts if host not in absent]

    async def agree(self, present: Sequence[Host]) -> None:
        """Wait until *present* all hold each other alive, and everybody else dead."""
        await eventually(
            lambda: self._differences(present),
            until=lambda found: not found,
            within=TIMEOUT,
            every=0.5,
        )

    async def _differences(self, present: Sequence[Host]) -> list[str]:
        """Where the tables of *present* are not as they should be.

        The living are to be known as they know themselves: at their address and incarnation.
        """
        tables = {host.name: await _table(host) for host in present}
        wanted = dict.fromkeys(self.names, "dead")
        for host in present:
            id_ = self.ids[host.name]
            wanted[id_] = tables[host.name][id_]
            if not wanted[id_].startswith(f"alive {host.address}:{PORT} "):
                return [f"{host.name} says of itself: {wanted[id_]}"]
        return [
            f"{name}: {self.names.get(id_, id_)} is {table.get(id_)}, not {wanted.get(id_)}"
            for name, table in tables.items()
            for id_ in table.keys() | wanted.keys()
            if table.get(id_) != wanted.get(id_)
        ]

    async def wait_nodes(self, down: Collection[Host] = ()) -> None:
        """Until the leader has *down* DOWN, all others READY, and no node is new."""
        wanted = {
            name: (id_, "down" if name in {host.name for host in down} else "ready")
            for name, id_ in self.ids.items()
        }

        async def look() -> dict[str, tuple[str, str]]:
            nodes = await self.swarm.nodes()
            return {name: (node["ID"], node["Status"]["State"]) for name, node in nodes.items()}

        await eventually(look, until=lambda found: found == wanted, within=TIMEOUT, every=0.5)


class Verdicts:
    """What the gossip of *group* concludes from now on. From the logs: they miss nothing."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._begin = {host.name: host.log.stat().st_size for host in group.swarm.hosts}

    def buried(self, by: Collection[Host]) -> set[str]:
        """Whom one of *by*, or more, held for dead at some time."""
        return {whom for host in by for kind, whom, _ in self._read(host) if kind == "dead"}

    def accused(self, by: Host) -> set[str]:
        """Whom *by* suspected or declared dead, and was the first to do so."""
        return {whom for _, whom, who in self._read(by) if who == by.name}

    def _read(self, host: Host) -> list[tuple[str, str, str]]:
        new = host.log.read_bytes()[self._begin[host.name] :].decode()
        names = self._group.names
        return [
            (kind, names[whom], names.get(who, who)) for kind, whom, who in VERDICT.findall(new)
        ]


async def _killed(group: Group, victim: Host) -> None:
    """Its host answers that nobody listens: dead for all, DOWN for the leader, then back."""
    others, verdicts = group.without([victim]), Verdicts(group)
    await victim.stop_daemon(signal.SIGKILL)
    await group.agree(others)
    await group.wait_nodes(down=[victim])
    assert verdicts.buried(others) == {victim.name}
    await victim.start_daemon(*OPTIONS)
    await group.agree(group.swarm.hosts)
    await group.wait_nodes()


async def _stopped(group: Group, blinker: Host, dozer: Host, sleeper: Host) -> None:
    """For 1, 5 and 30 s: their kernels take connections, and nobody serves them.

    Only who sleeps for long is dead for the others. A fifth of all packets is lost from when
    the second is awake again, and must defend itself, until the third is.
    """
    stopped = [blinker, dozer, sleeper]
    others, verdicts = group.without([sleeper]), Verdicts(group)
    for host in stopped:
        host.pause()
    await trio.sleep(1.0)
    blinker.resume()
    await trio.sleep(4.0)
    dozer.resume()
    await group.swarm.lab.lose(20)
    await trio.sleep(25.0)
    await group.agree(others)
    await group.swarm.lab.mend()
    sleeper.resume()
    await group.agree(group.swarm.hosts)
    await group.wait_nodes()
    assert verdicts.buried(others) == {sleeper.name}
    assert verdicts.buried([sleeper]) == set()
    # Who wakes first may well find that others still sleep.
    for host in stopped:
        assert verdicts.accused(host) <= {other.name for other in stopped}


async def _cut_in_two(group: Group, island: Sequence[Host]) -> None:
    """Each side goes on by itself, and no operator is needed to make them one again."""
    mainland, verdicts = group.without(island), Verdicts(group)
    await group.swarm.lab.partition(island, mainland)
    await group.agree(island)
    await group.agree(mainland)
    await group.wait_nodes(down=island)
    assert verdicts.buried(island) == {host.name for host in mainland}
    assert verdicts.buried(mainland) == {host.name for host in island}
    await group.swarm.lab.mend()
    await group.agree(group.swarm.hosts)
    await group.wait_nodes()


async def _moved(group: Group, mover: Host) -> None:
    """Another address by DHCP: the same node, dead for nobody, and known where it is now."""
    verdicts = Verdicts(group)
    await mover.renumber(mover.address.rsplit(".", 1)[0] + f".{100 + mover.number}")
    await group.agree(group.swarm.hosts)
    await group.wait_nodes()
    assert verdicts.buried(group.swarm.hosts) == set()


async def _table(host: Host) -> dict[str, str]:
    """What `swarmlet members` says there, by id; of the dead only that they are."""
    answer = await host.api("GET", "/swarmlet/members")
    assert answer.status == 200, answer.body
    return {
        row["ID"]: row["State"]
        if row["State"] == "dead"
        else f"{row['State']} {row['Addr']} {row['Incarnation']}"
        for row in json.loads(answer.body)
    }
