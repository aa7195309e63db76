"""Twenty processes on a network that can be spoiled: killed, stopped, cut, moved, losing packets.

What must hold whatever the machine is busy with: who is gone is dead for all in the end, who is
there and awake is buried by nobody, and afterwards all agree. `scripts/test --long` adds the long
stops.
"""

from __future__ import annotations

import signal
import time

import pytest
import trio

from tests.seeds import IS_LONG
from tests.swim.agents import Agent, Group, OurProgram, group, host_of

pytestmark = pytest.mark.level5

MEMBERS = 20
#: Far more than any of it takes on a machine that does nothing else.
TIMEOUT = 90.0


@pytest.mark.costly
async def test_twenty_processes_through_all_that_happens_in_the_field() -> None:
    async with group(OurProgram()) as g:
        await g.start_all(MEMBERS)
        await g.join_all()
        await g.until(g.all_alive, TIMEOUT)
        await stopped(g, 1.0)
        await stopped(g, 5.0)
        if IS_LONG:
            for count in (5, 8):
                await stopped(g, 30.0, count)
                # All agree at once, but those who slept have yet to read what was said of them.
                await trio.sleep(5)
            await losing(g, 20, 120.0)
        await killed(g, g.agents[20])
        await cut(g, g.agents[19])
        await moved(g, g.agents[18])
        await left(g, g.agents[17])
        await walled(g, g.agents[16])
        await losing(g, 20, 8.0)


async def test_processes_that_are_stopped_beyond_every_timer_come_back() -> None:
    """What 30 s show with lan, for as long as fast needs: dead for all others, then alive again."""
    async with group(OurProgram("fast")) as g:
        await g.start_all(8)
        await g.join_all()
        await g.until(g.all_alive, TIMEOUT)
        began = time.monotonic()
        sleepers = [g.agents[2], g.agents[3]]
        names = {agent.name for agent in sleepers}
        awake = [agent for agent in g.agents.values() if agent not in sleepers]
        for agent in sleepers:
            agent.process.send_signal(signal.SIGSTOP)
        await g.until(lambda: g.all_hold("dead", *names, by=awake), TIMEOUT)
        for agent in sleepers:
            agent.process.send_signal(signal.SIGCONT)
        await g.until(g.all_alive, TIMEOUT)
        assert set(buried(g, began)) == names, "who slept accuses nobody either"


async def stopped(g: Group, seconds: float, count: int = 5) -> None:
    """Some are stopped for a while: nobody else is buried, and all find together again."""
    began = time.monotonic()
    sleepers = [agent for agent in g.agents.values() if agent.number <= count]
    for agent in sleepers:
        agent.process.send_signal(signal.SIGSTOP)
    await trio.sleep(seconds)
    for agent in sleepers:
        agent.process.send_signal(signal.SIGCONT)
    await g.until(g.all_alive, TIMEOUT)
    names = {agent.name for agent in sleepers}
    assert not [name for name in buried(g, began) if name not in names], f"{seconds} s"


async def killed(g: Group, victim: Agent) -> None:
    began = time.monotonic()
    await g.kill(victim)
    await g.until(lambda: g.all_hold("dead", victim.name), TIMEOUT)
    assert set(buried(g, began)) == {victim.name}
    await g.add(victim.number, at=3)
    await g.until(g.all_alive, TIMEOUT)


async def cut(g: Group, victim: Agent) -> None:
    """Nobody hears it, and it hears nobody; when it does again, all agree without an operator."""
    began = time.monotonic()
    others = [agent for agent in g.agents.values() if agent is not victim]
    await g.spoil(silent={victim.number})
    await g.until(lambda: g.all_hold("dead", victim.name, by=others), TIMEOUT)
    assert {n for a in others for n in deaths_by(a, began)} == {victim.name}
    healed = time.monotonic()
    await g.spoil(silent=())
    await g.until(g.all_alive, TIMEOUT)
    late = [name for a in others for name in deaths_by(a, healed) if name != victim.name]
    assert not late, "what the cut one concluded alone is believed by nobody"


async def moved(g: Group, mover: Agent) -> None:
    """Another address by DHCP: the same node, dead for nobody, and reached where it is now."""
    began = time.monotonic()
    await g.say(mover, f"move {host_of(MEMBERS + 30)}")
    # Were it asked at its old address for longer, it would be suspected there and buried.
    await trio.sleep(5)
    await g.until(g.all_alive, TIMEOUT)
    assert not buried(g, began)
    # The proof that the others talk to the new address: nobody hears it there, and it is dead.
    await g.spoil(silent={MEMBERS + 30})
    others = [agent for agent in g.agents.values() if agent is not mover]
    await g.until(lambda: g.all_hold("dead", mover.name, by=others), TIMEOUT)
    await g.spoil(silent=())
    await g.until(g.all_alive, TIMEOUT)


async def left(g: Group, leaver: Agent) -> None:
    """It says that it goes, and is dead for nobody, though it does not answer any more."""
    began = time.monotonic()
    others = [agent for agent in g.agents.values() if agent is not leaver]
    await g.say(leaver, "leave")
    await g.until(lambda: g.all_hold("left", leaver.name, by=others), TIMEOUT)
    await g.kill(leaver)
    await g.add(leaver.number, at=3)
    await g.until(g.all_alive, TIMEOUT)
    assert not buried(g, began)


async def walled(g: Group, member: Agent) -> None:
    """A firewall drops its datagrams: it is a member by streams alone."""
    began = time.monotonic()
    await g.spoil(walled={member.number})
    await trio.sleep(10)  # every other one probes it in that time, or may
    assert not buried(g, began)
    await g.spoil(walled=())
    await g.until(g.all_alive, TIMEOUT)


async def losing(g: Group, percent: int, seconds: float) -> None:
    began = time.monotonic()
    await g.spoil(loss=percent)
    await trio.sleep(seconds)
    await g.spoil(loss=0)
    await g.until(g.all_alive, TIMEOUT)
    assert not buried(g, began)


def buried(g: Group, after: float) -> list[str]:
    return [name for agent in g.agents.values() for name in deaths_by(agent, after)]


def deaths_by(agent: Agent, after: float) -> list[str]:
    return [name for at, kind, name in agent.events if kind == "dead" and at >= after]
