"""How a node asks the host of a member that gossip doubts: how patiently, and how often."""

from __future__ import annotations

import math
import random
import socket
from contextlib import nullcontext
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.cluster.session import NodeView, Reach
from swarmlet.daemon import gossip
from swarmlet.model import NodeId
from swarmlet.swim.messages import State
from swarmlet.swim.views import MemberView, Reachability
from swarmlet.transport import ConnectFailed, Transport
from tests.identity.makers import Cluster
from tests.manager.leading import NO_FILES
from tests.swim.group import keyring
from tests.transport.makers import worker_of

B = NodeView(id=NodeId("b"), name="b", address="192.0.2.2", port=7947)


class Doubter:
    """A node, and in the place of its gossip and its network what the test says of B."""

    def __init__(self, transport: Transport | None = None) -> None:
        self.answer, self.takes = Reachability.ALIVE, 0.0
        self.rtt: float | None = None
        self.asked = 0
        self.masked = False
        self._state, self._since = State.ALIVE, 0.0
        self._tell, self._transitions = trio.open_memory_channel[Mock](math.inf)
        self.node = gossip.NodeGossip(
            node=NodeId("a"),
            address=lambda: ("192.0.2.1", 7947),
            is_manager=False,
            journal=Mock(),
            transport=transport or Mock(connect=Mock(side_effect=ConnectFailed)),
            suspect=Mock(),
            returned=Mock(),
            serve=lambda alive, silent: setattr(self, "masked", B.id in silent),
            want_keys=Mock(),
            clock_set=Mock(),
            rng=random.Random(0),
            boundary=NO_FILES,
        )
        self.set_keys = self.set_known = self.configure = self.join = self.doubt = Mock()
        self.wait_key_missing = trio.sleep_forever

    def hold(self, state: State) -> None:
        self._state, self._since = state, trio.current_time()
        self._tell.send_nowait(Mock(member=B.id, after=state))

    @property
    def members(self):
        view = MemberView(
            state=self._state,
            incarnation=1,
            address=(B.address, B.port),
            facts=b"",
            since=trio.current_time() - self._since,
            rtt=self.rtt,
        )
        return {B.id: view}

    def subscribe(self):
        return nullcontext(self._transitions)

    async def run(self, _, *, task_status):
        task_status.started()

    async def confirm(self, *_, timeout):  # noqa: ASYNC109 (as Gossip.confirm)
        self.asked += 1
        await trio.sleep(min(self.takes, timeout))
        return self.answer if self.takes < timeout else Reachability.SILENT


@pytest.fixture
async def a(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Doubter:
    doubter = Doubter()
    monkeypatch.setattr(gossip, "Gossip", lambda **_: doubter)
    doubter.node.configure(keyring(), "lan", {})
    doubter.node.set_known([B])
    nursery.start_soon(doubter.node.run, Mock())
    return doubter


@pytest.mark.parametrize(("preset", "rtt"), [("wan", None), ("edge", None), ("lan", 1.2)])
async def test_a_far_suspect_is_waited_for(
    autojump_clock: MockClock, a: Doubter, preset: str, rtt: float | None
) -> None:
    a.node.configure(keyring(), preset, {})
    a.takes, a.rtt = 1.2, rtt
    a.hold(State.SUSPECT)
    assert await a.node.reach(B.id, B.address, B.port) is Reach.ALIVE
    await trio.sleep(10)
    assert not a.masked


async def test_a_near_suspect_that_is_silent_is_soon_masked(
    autojump_clock: MockClock, a: Doubter
) -> None:
    a.takes, a.rtt = math.inf, 0.001
    a.hold(State.SUSPECT)
    await trio.sleep(1.7)
    assert a.masked


async def test_a_stopped_daemon_is_asked_seldom_and_the_end_of_its_host_is_noticed(
    autojump_clock: MockClock,
    a: Doubter,
) -> None:
    a.answer = Reachability.REFUSED
    a.hold(State.DEAD)
    await trio.sleep(300)
    a.asked = 0
    await trio.sleep(100)
    assert (a.asked, a.masked) == (10, False)
    a.takes = math.inf
    await trio.sleep(12)
    assert a.masked


async def test_who_was_dead_for_long_is_asked_at_once_in_a_new_doubt(
    autojump_clock: MockClock, a: Doubter
) -> None:
    a.answer = Reachability.REFUSED
    a.hold(State.DEAD)
    await trio.sleep(300)
    a.asked = 0
    while not a.asked:  # noqa: ASYNC110 (virtual time, to the start of a pause)
        await trio.sleep(0.5)
    a.hold(State.ALIVE)
    await trio.sleep(1)
    a.takes = math.inf
    a.hold(State.SUSPECT)
    await trio.sleep(1.7)
    assert a.masked


async def test_the_dead_are_asked_only_while_they_are_of_the_cluster(
    autojump_clock: MockClock, a: Doubter
) -> None:
    a.answer = Reachability.REFUSED
    a.hold(State.DEAD)
    await trio.sleep(1.2)
    a.node.set_known([])
    a.asked = 0
    await trio.sleep(60)
    assert not a.asked
    a.node.set_known([B])  # as for one that joined while no manager told this node
    await trio.sleep(1)
    assert a.asked


async def test_a_host_that_refuses_the_connection_is_not_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its kernel's answer to a ping may not come: it sends few of them, and firewalls drop them."""
    a = Doubter(worker_of(Cluster()).transport)
    monkeypatch.setattr(gossip, "REACH_LEAST", 60.0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert await a.node.reach(B.id, *closed.getsockname()) is Reach.REFUSED


async def test_a_fault_in_asking_or_in_the_news_ends_neither(
    autojump_clock: MockClock, a: Doubter, monkeypatch: pytest.MonkeyPatch
) -> None:
    a.takes = math.inf
    for name in ("_suspect", "reach"):
        with monkeypatch.context() as patch:
            patch.setattr(a.node, name, Mock(side_effect=ValueError))
            a.hold(State.SUSPECT)
            await trio.sleep(1)
    await trio.sleep(30)
    assert a.masked


@pytest.mark.parametrize("answer", [Reachability.SILENT, Reachability.REFUSED])
async def test_a_daemon_is_unheard_whether_or_not_its_host_answers(autojump_clock, a, answer):
    a.answer = answer
    for state, unheard in (State.SUSPECT, {B.id}), (State.ALIVE, set()):
        a.hold(state)
        await trio.sleep(20)
        assert a.node.unheard == unheard


@pytest.mark.parametrize(
    ("state", "found"), [(State.DEAD, Reach.REFUSED), (State.LEFT, Reach.SILENT)]
)
async def test_a_node_that_has_left_is_not_taken_for_a_restart(autojump_clock, a, state, found):
    a.answer = Reachability.REFUSED
    a.hold(state)
    await trio.sleep(1)
    assert await a.node.reach(B.id, B.address, B.port) is found
