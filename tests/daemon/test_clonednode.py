"""Of two hosts with one identity, exactly one goes on."""

from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock

import pytest
import trio
from trio.testing import memory_stream_pair

from swarmlet.cluster import wire
from swarmlet.cluster.session import CloneNotice
from swarmlet.daemon import clonednode
from swarmlet.daemon.clonednode import PAUSE_LATER, CloneDetector, stays
from swarmlet.engine.host import BOOT_SECONDS
from swarmlet.transport import EndOfStream, FrameStream, Protocol
from swarmlet.util.codec import BadMessage
from swarmlet.util.waiting import Notifier


def twin(age, has_moved=False, index=9, epoch=7, has_peers=False):
    return CloneNotice(
        life=1, epoch=epoch, age=age, has_moved=has_moved, index=index, has_peers=has_peers
    )


@pytest.mark.parametrize(
    ("winner", "loser"),
    [
        (twin(86_400), twin(1)),
        (twin(86_400, has_moved=True), twin(1)),  # the old box is switched on by mistake
        (twin(1), twin(20, has_moved=True)),  # on one power strip
        (twin(20, has_moved=True), twin(1, has_moved=True)),
        (twin(1, index=900), twin(20)),  # a power cut brings back the box that it has replaced
        (twin(86_400), twin(1, index=900)),  # a running machine was copied
        (twin(86_400), twin(1, epoch=8, index=10**9)),  # restored out of the swarm's reach
        (twin(1, epoch=8, has_peers=True), twin(86_400)),  # the nodes follow the restored one
    ],
)
def test_who_stays(winner, loser):
    assert stays(winner, loser)
    assert not stays(loser, winner)


class Site:
    """Hosts by their addresses, on lines that take a second each way."""

    def __init__(self, nursery):
        self.nursery, self.hosts, self.withdrawn, self.dials = nursery, {}, {}, 0
        self.suspects, self.suspected = [], Notifier()

    def start(self, address, *, former="a", epoch=7):
        async def dial(place):
            self.dials += 1
            if place[0] not in self.hosts:
                raise OSError("nobody there")
            ours, theirs = memory_stream_pair()
            self.nursery.start_soon(self._serve, place[0], stream_from(address, theirs))
            return stream_from(place[0], ours)

        self.hosts[address] = CloneDetector(
            "n",
            (former, 7947),
            9,
            epoch=lambda: epoch,
            suspects=lambda: self.suspects,
            suspected=self.suspected,
            dial=dial,
            withdraw=lambda original: self.withdrawn.setdefault(address, original),
            remain=lambda: None,
        )
        self.nursery.start_soon(self.hosts[address].run)

    def gossip(self, *addresses):
        self.suspects = [(address, 7947) for address in addresses]
        self.suspected.ring()

    async def _serve(self, address, stream):
        async with stream:
            await trio.sleep(1)
            with suppress(EndOfStream):
                await self.hosts[address].serve(stream, await stream.receive())


def stream_from(address, stream, node="n"):
    return FrameStream(stream, Mock(node=node, address=(address, 1), protocol=Protocol.SYNC), wire)


@asynccontextmanager
async def site():
    async with trio.open_nursery() as nursery:
        yield Site(nursery)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("head_start", [0, 0.5, 60])
@pytest.mark.parametrize("lives", [(1, 2), (2, 1)])
async def test_one_withdraws_though_both_call_at_once(
    autojump_clock, monkeypatch, head_start, lives
):
    """Within a line's delay, each seems the older one to itself."""
    monkeypatch.setattr(clonednode.secrets, "randbits", Mock(side_effect=lives))
    async with site() as s:
        s.start("a")
        await trio.sleep(head_start)
        s.start("b")
        s.gossip("a", "b")  # so each calls itself, too
        await trio.sleep(3 * PAUSE_LATER)
        assert len(s.withdrawn) == 1
        assert head_start < 1 or s.withdrawn == {"b": "a"}


@pytest.mark.parametrize("epochs", [(7, 8), (0, 0), (7, 0)])
async def test_a_restored_copy_counts_and_a_swarm_of_one_is_left_alone(autojump_clock, epochs):
    async with site() as s:
        s.start("a", epoch=epochs[0])
        s.start("b", epoch=epochs[1])
        s.gossip("a", "b")
        await trio.sleep(3 * PAUSE_LATER)
        assert len(s.withdrawn) == all(epochs)


async def test_a_lost_address_is_asked_only_after_the_start_or_a_move(autojump_clock, monkeypatch):
    monkeypatch.setattr(clonednode, "is_lost", lambda _: True)
    async with site() as s:
        s.start("b")
        await trio.sleep(BOOT_SECONDS + PAUSE_LATER)
        dials = s.dials
        await trio.sleep(3600)
        assert s.dials == dials > 1
        s.start("a", former="nowhere")
        await trio.sleep(5)
        assert not s.withdrawn
        s.hosts["b"].moved()
        await trio.sleep(5)
        assert s.withdrawn


async def test_another_node_cannot_send_this_one_away():
    async with site() as s:
        s.start("a")
        with pytest.raises(BadMessage):
            await s.hosts["a"].serve(stream_from("c", memory_stream_pair()[0], "m"), twin(1e9))
        assert not s.withdrawn
