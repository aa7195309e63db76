"""Appends that no caller waits for are held for a moment, and leave together."""

import pytest
import trio
from trio.testing import MockClock

from raft.batching import Outbox
from raft.config import LAN, entry_bytes
from raft.driver import HOLD
from raft.messages import NUMBER_MAX, AppendEntries, Entry, Heartbeat, Message, ReadReply, ServerId
from raft.proposals import COMMAND_BYTES_MAX, pack_commands
from swarmlet.cluster import wire
from swarmlet.transport.protocols import RULES, Protocol
from tests.raft.cluster import LATENCY, Cluster, Member, cluster

FOLLOWER = ServerId(2)


def append(first: int, last: int, *, commit: int = 0, term: int = 1) -> AppendEntries:
    entries = tuple(Entry(index, term, data=b"ten bytes.") for index in range(first, last + 1))
    return AppendEntries(term, first - 1, 1, commit, entries)


def outbox(bytes_max: int = 1000) -> tuple[Outbox, list[Message]]:
    sent: list[Message] = []
    return Outbox(lambda to, message: sent.append(message), bytes_max), sent


def test_held_appends_leave_as_one_with_the_newest_commit_index() -> None:
    box, sent = outbox()
    box.hold(FOLLOWER, append(5, 6, commit=4))
    box.hold(FOLLOWER, append(7, 7, commit=6))
    box.hold(FOLLOWER, append(8, 7, commit=7))
    assert sent == []
    box.release(entries_only=True)
    box.release()
    assert sent == [append(5, 7, commit=7)]


def test_a_commit_index_alone_waits_for_the_next_entries() -> None:
    box, sent = outbox()
    box.hold(FOLLOWER, append(5, 4, commit=4))
    box.release(entries_only=True)
    box.send(FOLLOWER, append(5, 5, commit=4))
    box.release()
    assert sent == [append(5, 5, commit=4)]


def test_appends_that_do_not_fit_together_leave_in_their_order() -> None:
    for second in (append(9, 9), append(3, 6), append(7, 7, term=2), append(7, 9)):
        box, sent = outbox(bytes_max=4 * entry_bytes(append(1, 1).entries[0]))
        box.hold(FOLLOWER, append(5, 6))
        box.hold(FOLLOWER, second)
        box.release()
        assert sent == [append(5, 6), second]


def test_entries_count_with_what_they_cost_besides_their_data() -> None:
    box, sent = outbox(bytes_max=40)
    box.hold(FOLLOWER, append(5, 5))
    box.hold(FOLLOWER, append(6, 6))
    box.release()
    assert sent == [append(5, 5), append(6, 6)]


@pytest.mark.parametrize("size", [0, 1000, (1 << 18) - 22, COMMAND_BYTES_MAX])
def test_the_largest_append_fits_into_a_frame(size: int) -> None:
    entry = Entry(NUMBER_MAX, NUMBER_MAX, data=pack_commands([bytes(size)]))
    entries = (entry,) * max(1, LAN.message_bytes_max // entry_bytes(entry))
    largest = AppendEntries(NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, entries)
    assert len(wire.encode(largest)) <= RULES[Protocol.RAFT].frame_bytes_max


def test_the_answer_to_a_read_follows_held_entries_and_a_heartbeat_does_not() -> None:
    box, sent = outbox()
    box.hold(FOLLOWER, append(5, 6, commit=6))
    box.send(FOLLOWER, Heartbeat(1, 4, 0))
    box.send(FOLLOWER, ReadReply(1, 6, b"context"))
    assert sent == [Heartbeat(1, 4, 0), append(5, 6, commit=6), ReadReply(1, 6, b"context")]


async def with_a_follower_behind(three: Cluster) -> tuple[Member, Member]:
    """Write 100 times, one after the other; return the leader and the follower that is ahead."""
    leader = await three.leader()
    near, far = (member for member in three.members if member is not leader)
    three.wires.farther[far.server] = LATENCY / 2
    await trio.sleep(1)
    three.wires.messages.clear()
    for number in range(100):
        await leader.replica.propose(b"%d" % number, timeout=1)
    return leader, near


async def test_a_follower_that_is_behind_gets_fewer_messages_and_every_entry(
    autojump_clock: MockClock,
) -> None:
    async with cluster() as three:
        leader, _ = await with_a_follower_behind(three)
        assert three.wires.messages["AppendEntries"] < 120
        await trio.sleep(2 * HOLD + 2 * LATENCY)
        assert [len(member.machine.commands) for member in three.members] == [100] * 3
        assert all(m.machine.commands == leader.machine.commands for m in three.members)


async def test_a_follower_stays_behind_until_the_writes_pause(autojump_clock: MockClock) -> None:
    async with cluster() as three:
        leader, _ = await with_a_follower_behind(three)
        three.wires.messages.clear()
        for _ in range(100):
            await trio.sleep(2 * LATENCY)  # in which both could answer
            await leader.replica.propose(b"more", timeout=1)
        assert three.wires.messages["AppendEntries"] < 130
        await trio.sleep(1)
        three.wires.messages.clear()
        await leader.replica.propose(b"after a pause", timeout=1)
        assert three.wires.messages["AppendEntries"] == 2


async def test_a_write_waits_only_a_moment_when_the_follower_ahead_stops(
    autojump_clock: MockClock,
) -> None:
    async with cluster() as three:
        leader, near = await with_a_follower_behind(three)
        three.wires.isolate(near.server)
        taken = []
        for _ in range(3):
            began = trio.current_time()
            await leader.replica.propose(b"more", timeout=1)
            taken.append(trio.current_time() - began)
        assert taken[0] < 2 * HOLD + 3 * LATENCY
        assert max(taken[1:]) < 3 * LATENCY
