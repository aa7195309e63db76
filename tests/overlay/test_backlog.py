"""Many sandboxes follow a change a few at a time, and a new one does not wait for that. Level 4."""

from __future__ import annotations

import errno
from dataclasses import replace
from unittest.mock import Mock

import pytest

from overlay import backlog, reconciler
from overlay.kernel import Pass
from overlay.topology import Topology, VirtualIp
from tests.overlay.lab import Lab, Task, ask_tcp, rest, run_in, topology_of
from tests.overlay.shop import SHOP, VIP, WEB, place
from tests.overlay.test_isolation import Listener, send_udp
from tests.overlay.test_kernel import conversation

pytestmark = pytest.mark.level4

#: On the third host, which has none of WEB.
CLIENTS = [Task(f"client{n}", 2, (SHOP,), 20 + n) for n in range(4)]
NEW = Task("new", 2, (SHOP,), 30)


@pytest.fixture(autouse=True)
def one_at_a_step(monkeypatch):
    monkeypatch.setattr(reconciler, "RULES_A_STEP", 1)
    monkeypatch.setattr(backlog, "FORGETTING_A_STEP", 1)


def served_by(lab: Lab, backend: Task, *more: Task) -> Topology:
    vip = VirtualIp(network=SHOP.id, address=VIP, backends=(backend.address(SHOP),))
    return topology_of(lab, lab.hosts[2], [*WEB, *CLIENTS, *more], virtual_ips=(vip,))


async def begin(lab: Lab):
    for host in lab.hosts[:2]:
        await host.reconciler.converge(topology_of(lab, host, [*WEB, *CLIENTS, NEW]))
    await lab.hosts[2].reconciler.converge(served_by(lab, WEB[0]))
    await rest(lab.hosts[2])
    return lab.hosts[2].reconciler


async def backends_of(lab: Lab, tasks: list[Task]) -> list[str]:
    return [(await ask_tcp(place(lab, task), VIP, 80)).split()[0] for task in tasks]


async def test_a_new_sandbox_is_first_and_the_others_follow_in_turn(cluster: Lab) -> None:
    keeper = await begin(cluster)
    await keeper.converge(served_by(cluster, WEB[1], NEW), gives_way=lambda: True)
    assert await backends_of(cluster, [NEW, *CLIENTS]) == ["web2", *["web1"] * 4]
    # New ones that keep coming do not stop the line.
    later = Task("later", 2, (SHOP,), 31)
    await keeper.converge(served_by(cluster, WEB[1], NEW, later), gives_way=lambda: True)
    assert await backends_of(cluster, [NEW, *CLIENTS]) == ["web2", "web2", "web1", "web1", "web1"]
    assert keeper.behind >= {task.name for task in CLIENTS[1:]}
    assert await keeper.heal() == 0, "to lag is not a fault"
    # Who has waited longest is next, and is spared the change in between.
    await keeper.converge(served_by(cluster, WEB[2], NEW), gives_way=lambda: True)
    assert await backends_of(cluster, CLIENTS) == ["web2", "web3", "web1", "web1"]
    await keeper.converge(served_by(cluster, WEB[2], NEW))
    assert await backends_of(cluster, [NEW, *CLIENTS]) == ["web3"] * 5
    assert not keeper.behind


@pytest.fixture
def three_at_a_step(one_at_a_step, monkeypatch):
    monkeypatch.setattr(reconciler, "RULES_A_STEP", 3)
    monkeypatch.setattr(backlog, "FORGETTING_A_STEP", 3)
    monkeypatch.setattr(backlog, "AT_A_TIME", 1)


async def hurry(keeper: reconciler.Reconciler, topology: Topology) -> None:
    await keeper.converge(topology, gives_way=lambda: True, is_awaited=lambda: True)


async def test_a_step_ends_early_for_one_who_waits(cluster: Lab, three_at_a_step) -> None:
    keeper = await begin(cluster)
    async with conversation(place(cluster, CLIENTS[1]), VIP, 80) as ask:
        assert await ask() == "web1"
        await hurry(keeper, served_by(cluster, WEB[1]))
        assert await backends_of(cluster, CLIENTS) == ["web2", "web1", "web1", "web1"]
        assert keeper.with_old_rules == {task.name for task in CLIENTS[1:]}
        assert await keeper.heal() == 0, "what was not done is known not to be"
        # Those that the step did not reach have kept their places in the line.
        await hurry(keeper, served_by(cluster, WEB[2]))
        assert await backends_of(cluster, CLIENTS) == ["web2", "web3", "web1", "web1"]
        await hurry(keeper, served_by(cluster, WEB[2]))
        assert await backends_of(cluster, CLIENTS) == ["web3"] * 4, "the last step is whole"
        await keeper.converge(served_by(cluster, WEB[2]))
        assert (await ask(), keeper.behind) == ("web3", frozenset())


async def test_forgetting_ends_early_too_and_goes_on_later(cluster: Lab, three_at_a_step) -> None:
    keeper, gone = await begin(cluster), WEB[1].address(SHOP)
    without = await known_then_gone(cluster, gone)
    await hurry(keeper, without)
    assert knowing(cluster, gone) == len(CLIENTS) - 1
    await hurry(keeper, without)
    assert (knowing(cluster, gone), keeper.behind) == (0, frozenset())


async def test_datagrams_of_a_sandbox_that_lagged_move_on_too(cluster: Lab) -> None:
    keeper = await begin(cluster)
    async with conversation(place(cluster, CLIENTS[-1]), VIP, 80) as ask:
        for _ in range(2):
            await keeper.converge(served_by(cluster, WEB[1]), gives_way=lambda: True)
            assert await ask() == "web1"
        await keeper.converge(served_by(cluster, WEB[1]))
        assert await ask() == "web2"


def knowing(lab: Lab, address) -> int:
    return sum(f"{address} " in run_in(place(lab, c), "ip", "neighbour") for c in CLIENTS)


async def known_then_gone(lab: Lab, address) -> Topology:
    """Have all clients talk to *address*, and return the topology without it."""
    for client in CLIENTS:
        await ask_tcp(place(lab, client), address, 80)
    whole = served_by(lab, WEB[0])
    return replace(whole, endpoints=tuple(e for e in whole.endpoints if e.address != address))


async def test_each_sandbox_forgets_an_address_that_is_gone(cluster: Lab, monkeypatch) -> None:
    keeper, gone = await begin(cluster), WEB[1].address(SHOP)
    without = await known_then_gone(cluster, gone)
    await keeper.converge(without, gives_way=lambda: True)
    assert knowing(cluster, gone) == len(CLIENTS) - 1
    with monkeypatch.context() as patch:
        patch.setattr(Pass, "forget", Mock(side_effect=OSError(errno.ENOBUFS, "no room")))
        await keeper.converge(without)
    assert (knowing(cluster, gone), keeper.behind) == (len(CLIENTS) - 1, frozenset())
    await keeper.heal()
    assert knowing(cluster, gone) == 0


@pytest.mark.parametrize("entry", ["asked for", "of its last owner"])
async def test_a_new_address_reaches_all_sandboxes_in_one_step(cluster: Lab, entry: str) -> None:
    keeper, whole = await begin(cluster), served_by(cluster, WEB[0])
    client, new = place(cluster, CLIENTS[-1]), WEB[1].address(SHOP)
    without = replace(whole, endpoints=tuple(e for e in whole.endpoints if e.address != new))
    await keeper.converge(without)
    # ARP must not find it out by itself.
    run_in(client, "sysctl", "-qw", "net.ipv4.neigh.eth0.retrans_time_ms=600000")
    async with Listener(place(cluster, WEB[1])) as listener:
        if entry == "asked for":
            send_udp(client, new, entry.encode())
        else:
            run_in(client, *f"ip neigh add {new} lladdr 2:0:0:0:0:1 dev eth0 nud reachable".split())
        await keeper.converge(whole, gives_way=lambda: True)
        assert not keeper.behind
        if entry != "asked for":
            send_udp(client, new, entry.encode())
        assert await listener.first() == entry.encode()
    assert f"{new} " not in run_in(place(cluster, CLIENTS[0]), "ip", "neighbour"), "it never asked"
