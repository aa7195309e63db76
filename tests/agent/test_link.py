"""A node's session with the leader: nothing that a task did is lost on the way there."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from swarmlet.agent.link import (
    BACKOFF_MIN,
    HELD_AFTER,
    PARTING_TIMEOUT,
    REPORT_BURST,
    REPORT_INTERVAL,
    STAGGER,
    Link,
)
from swarmlet.cluster import wire
from swarmlet.cluster.session import (
    Ack,
    Assign,
    Farewell,
    Heartbeat,
    HeldImage,
    Hello,
    HostView,
    Images,
    ManagerView,
    Reach,
    Redirect,
    Status,
    Welcome,
)
from swarmlet.model import NodeFacts, NodeId, Observation, TaskId, TaskState
from swarmlet.model.localvolumes import Replica
from swarmlet.model.status import End
from swarmlet.transport import EndOfStream, FrameStream, Peer, Protocol
from swarmlet.util.boundary import Boundary

WEB = TaskId("web1")
LEADER, OTHER = (ManagerView(node=NodeId(name), address=name, port=1) for name in ("m1", "m2"))
WELCOME = Welcome(epoch=1, term=1, heartbeat=2.0, now=0.0)


class Managers:
    """The far ends of the streams that a link opens, in the order in which it does."""

    def __init__(self) -> None:
        self.opened, self._arrived = trio.open_memory_channel[tuple[str, FrameStream]](100)
        self.count = 0

    async def connect(self, manager: ManagerView) -> FrameStream:
        ours, theirs = memory_stream_pair()
        self.count += 1
        assert self.count < 1000, "the link dials without a pause"
        address = (manager.address, manager.port)
        peer = Peer(protocol=Protocol.SESSION, address=address, node=manager.node)
        self.opened.send_nowait((manager.node, FrameStream(theirs, peer, wire)))
        return FrameStream(ours, peer, wire)

    async def next(self) -> tuple[str, FrameStream]:
        return await self._arrived.receive()


async def take_none(_: Assign) -> int | None:
    return None


async def see_none(*_: object) -> Reach:
    return Reach.SILENT


def make_link(
    managers: Managers,
    seen: Callable[[], dict[TaskId, Observation]],
    known: Iterable[ManagerView] = (LEADER, OTHER),
    images: Iterable[HeldImage] = (),
    replicas: Iterable[Replica] = (),
) -> Link:
    return Link(
        managers=lambda: known,
        connect=managers.connect,
        facts=NodeFacts,
        position=lambda: (0, 0),
        observations=seen,
        host=HostView,
        replicas=lambda: tuple(replicas),
        applied=int,
        images=lambda: tuple(images),
        assign=take_none,
        begin=lambda *_: None,
        reach=see_none,
        rng=random.Random(1),
        boundary=Boundary(Path("/nowhere")),
    )


async def test_what_happens_while_the_leader_thinks_reaches_it(autojump_clock: MockClock) -> None:
    managers = Managers()
    seen = {WEB: Observation(state=TaskState.STARTING)}
    link = make_link(managers, lambda: seen)

    async def answer(name: str, stream: FrameStream) -> None:
        hello = await stream.receive()
        assert isinstance(hello, Hello)
        if name == OTHER.node:
            await stream.send(Redirect(reason="it does not lead"))
            return
        # Its disk is slow: meanwhile the task runs, and the link asks the other manager.
        assert hello.reports[0].seen.state is TaskState.STARTING
        seen[WEB] = Observation(state=TaskState.RUNNING, ready=True)
        link.report(WEB, seen[WEB])
        await trio.sleep(4 * STAGGER)
        await stream.send(WELCOME)
        message: Any = None
        while not isinstance(message, Status):
            message = await stream.receive()
        assert message.reports[0].seen.ready

    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        link._hint = LEADER
        with trio.fail_after(60):
            async with trio.open_nursery() as answering:
                for _ in range(2):
                    answering.start_soon(answer, *await managers.next())
        nursery.cancel_scope.cancel()


async def test_a_few_reports_go_at_once_and_many_together(autojump_clock: MockClock) -> None:
    managers = Managers()
    link = make_link(managers, dict, known=[LEADER])
    heard: list[tuple[float, int]] = []

    async def listen(stream: FrameStream) -> None:
        while True:
            message = await stream.receive()
            if isinstance(message, Status) and message.reports:
                heard.append((trio.current_time(), len(message.reports)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        await stream.receive()
        await stream.send(WELCOME)
        nursery.start_soon(listen, stream)
        await trio.sleep(1)
        made = []
        for number in range(500):
            made.append(trio.current_time())
            link.report(TaskId(f"web{number}"), Observation(state=TaskState.RUNNING))
            await trio.sleep(0.001)
        await trio.sleep(REPORT_INTERVAL)
        nursery.cancel_scope.cancel()
    assert heard[:REPORT_BURST] == [(time, 1) for time in made[:REPORT_BURST]]
    assert len(heard) <= REPORT_BURST + 0.5 / REPORT_INTERVAL + 1
    assert sum(count for _, count in heard) == 500


@pytest.mark.parametrize("round_trip", [0.0, 1.5])
async def test_who_leaves_before_its_session_is_open_says_farewell(
    autojump_clock: MockClock, round_trip: float
) -> None:
    managers = Managers()
    link = make_link(managers, dict, [LEADER])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        assert isinstance(await stream.receive(), Hello)
        nursery.start_soon(link.farewell, 0.0, round_trip)
        await trio.sleep(1 + 8 * round_trip)
        await stream.send(WELCOME)
        message: Any = None
        while not isinstance(message, Farewell):
            message = await stream.receive()
        assert message.seconds == 0
        await stream.aclose()  # and the link asks for no other session
    assert managers.count == 1


@pytest.mark.parametrize("leader_reads_after", [1.0, 1000.0])
async def test_who_leaves_waits_a_while_for_the_leader_to_read_its_farewell(
    autojump_clock: MockClock, leader_reads_after: float
) -> None:
    managers = Managers()
    link = make_link(managers, dict, [LEADER])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        await stream.receive()
        await stream.send(WELCOME)
        await link.wait_connected()
        began = trio.current_time()

        async def read_late() -> None:
            await trio.sleep(leader_reads_after)
            await stream.aclose()

        nursery.start_soon(read_late)
        await link.farewell(0.0)
        waited = trio.current_time() - began
        nursery.cancel_scope.cancel()
    assert waited == pytest.approx(min(leader_reads_after, PARTING_TIMEOUT))


async def test_a_leader_that_ends_every_session_is_not_asked_without_a_pause(
    autojump_clock: MockClock,
) -> None:
    managers = Managers()
    link = make_link(managers, dict)

    async def refuse_all() -> None:
        while True:
            _, stream = await managers.next()
            try:
                await stream.receive()
                await stream.send(WELCOME)
            except EndOfStream, OSError:
                pass
            await stream.aclose()

    with trio.move_on_after(HELD_AFTER):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refuse_all)
            nursery.start_soon(link.run)
    assert managers.count < HELD_AFTER / BACKOFF_MIN


async def test_a_node_asks_all_managers_that_it_was_named_at_its_join(
    autojump_clock: MockClock,
) -> None:
    """It has no assignment yet, or has lost it, and knows nothing of them but their addresses."""
    managers = Managers()
    named = [ManagerView(node=NodeId(""), address=name, port=1) for name in ("m1", "m2", "m3")]
    link = make_link(managers, dict, named)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        with trio.fail_after(60):
            asked = {(await managers.next())[1].peer.address[0] for _ in named}
        nursery.cancel_scope.cancel()
    assert asked == {"m1", "m2", "m3"}


async def test_the_leader_is_greeted_once_though_others_name_it_too(
    autojump_clock: MockClock,
) -> None:
    managers = Managers()
    link = make_link(managers, dict)
    greeted = 0

    async def answer(name: str, stream: FrameStream) -> None:
        nonlocal greeted
        await stream.receive()
        if name == OTHER.node:
            await stream.send(Redirect(reason="it does not lead", leader=LEADER))
            return
        greeted += 1
        await trio.sleep(10 * STAGGER)
        await stream.send(WELCOME)

    async def answer_all() -> None:
        async with trio.open_nursery() as nursery:
            while True:
                nursery.start_soon(answer, *await managers.next())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_all)
        nursery.start_soon(link.run)
        with trio.fail_after(60):
            await link.wait_connected()
        nursery.cancel_scope.cancel()
    assert greeted == 1


async def test_a_manager_that_moves_while_it_is_dialled_is_found_at_once(
    autojump_clock: MockClock,
) -> None:
    """Nobody answers where it was; gossip tells where it is."""

    class Moved(Managers):
        async def connect(self, manager: ManagerView) -> FrameStream:
            if manager.address == "old":
                await trio.sleep_forever()
            return await super().connect(manager)

    managers = Moved()
    known = [ManagerView(node=LEADER.node, address="old", port=1)]
    link = make_link(managers, dict, known)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        await trio.testing.wait_all_tasks_blocked()
        known[:] = [LEADER]
        link.dial_now()
        with trio.fail_after(2 * STAGGER):
            assert (await managers.next())[0] == LEADER.node
        nursery.cancel_scope.cancel()


async def test_many_failed_tasks_on_a_slow_line_get_a_session(autojump_clock: MockClock) -> None:
    managers = Managers()
    ends = (End(attempt=0, at=1.0, error="e" * 600, last_words="w" * 200),) * 3
    failed = Observation(state=TaskState.FAILED, error="why " * 500, ends=ends, log_tail=("x",))
    seen = {TaskId(f"web{number}"): failed for number in range(350)}
    link = make_link(managers, lambda: seen, [LEADER])
    with trio.fail_after(600):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.run)
            _, stream = await managers.next()
            hello = await stream.receive()
            heard = {report.task: report.seen for report in hello.reports}
            assert heard.keys() == seen.keys()
            assert all(one.error.startswith("why why") for one in heard.values())
            await trio.sleep(len(wire.encode(hello)) / 2500)
            await stream.send(WELCOME)
            while heard != seen:
                if isinstance(message := await stream.receive(), Status):
                    heard |= {report.task: report.seen for report in message.reports}
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("takes_some", [True, False])
async def test_only_an_older_leader_is_told_all_images_again(
    takes_some: bool, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    managers, held = Managers(), [HeldImage("a"), HeldImage("b")]
    link = make_link(managers, dict, [LEADER], held)
    nursery.start_soon(link.run)
    _, stream = await managers.next()
    await stream.receive()
    held.append(HeldImage("c"))
    await stream.send(replace(WELCOME, takes_some_images=takes_some))
    expected = Images((held[-1],), ("c",)) if takes_some else Images(tuple(held))
    assert isinstance(await stream.receive(), Status)
    assert await stream.receive() == expected


async def test_an_error_larger_than_a_frame_is_cut(autojump_clock: MockClock) -> None:
    """It may quote a path of the spec, and so may each earlier end."""
    managers, error = Managers(), "why " * 300_000
    ends = (End(attempt=0, at=1.0, error=error),)
    seen = {WEB: Observation(state=TaskState.REJECTED, error=error, ends=ends)}
    link = make_link(managers, lambda: seen, [LEADER])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        await stream.receive()
        await stream.send(WELCOME)
        (report,) = (await stream.receive()).reports
        assert report.seen.error == report.seen.ends[0].error == error[:2000]
        nursery.cancel_scope.cancel()


async def test_reports_that_a_hello_has_no_room_for_come_before_the_first_ack(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    managers, failed = (
        Managers(),
        Observation(state=TaskState.FAILED, error="e" * 200, message="m" * 200),
    )
    seen = {TaskId(f"{number:025}"): failed for number in range(5000)}
    seen[WEB] = replace(failed, state=TaskState.RUNNING, ready=True)
    link = make_link(managers, lambda: seen, [LEADER])
    link._assign = AsyncMock(return_value=1)
    nursery.start_soon(link.run)
    _, stream = await managers.next()
    heard = {report.task: report.seen for report in (await stream.receive()).reports}
    assert WEB in heard
    await stream.send(WELCOME)
    await stream.send(Assign(sequence=1, epoch=1, index=1, full=True))
    while not isinstance(message := await stream.receive(), Ack):
        heard |= {report.task: report.seen for report in message.reports}
    assert heard == seen


async def test_an_election_is_not_missed_while_a_silent_manager_is_dialled(
    autojump_clock: MockClock,
) -> None:
    class OneSilent(Managers):
        async def connect(self, manager: ManagerView) -> FrameStream:
            if manager == OTHER:
                await trio.sleep_forever()
            return await super().connect(manager)

    managers = OneSilent()
    link = make_link(managers, dict)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        with trio.fail_after(60):
            for answer in Redirect(reason="no leader"), Redirect(reason="no leader"), WELCOME:
                _, stream = await managers.next()
                await stream.receive()
                await stream.send(answer)
            await link.wait_connected()
        nursery.cancel_scope.cancel()


async def test_a_session_that_opens_after_the_farewell_still_carries_it(
    autojump_clock: MockClock,
) -> None:
    managers = Managers()
    link = make_link(managers, dict, [LEADER])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        await stream.receive()
        await link.farewell(0.0)
        await stream.send(WELCOME)
        assert await stream.receive() == Farewell(0.0)
        await stream.aclose()


async def test_a_session_that_opens_with_a_fault_is_closed(autojump_clock: MockClock) -> None:
    def begin(*_: object) -> None:
        raise OSError("the disk has failed")

    managers = Managers()
    link = make_link(managers, dict, [LEADER])
    link._begin = begin
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        _, stream = await managers.next()
        await stream.receive()
        await stream.send(WELCOME)
        await managers.next()
        assert not link.connected
        with pytest.raises(EndOfStream):
            await stream.receive()
        nursery.cancel_scope.cancel()


async def test_a_silent_leader_is_left_once_another_leads(autojump_clock: MockClock) -> None:
    managers, known = Managers(), [LEADER]
    link = make_link(managers, dict, known)

    async def answer(manager, message):
        name, stream = await managers.next()
        assert name == manager.node
        assert isinstance(await stream.receive(), Hello)
        await stream.send(message)
        await trio.sleep(0.01)

    with trio.fail_after(100):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.run)
            await answer(LEADER, replace(WELCOME, heartbeat=60.0))
            known.append(OTHER)
            link.doubt({LEADER.node})
            await answer(OTHER, Redirect(leader=LEADER, reason="follows"))
            link.doubt({OTHER.node})
            await trio.sleep(30)
            assert (link.leader, managers.count) == (LEADER.node, 2), "it was only the line"
            link.doubt({LEADER.node})
            await answer(OTHER, Redirect(reason="no leader"))
            await answer(OTHER, WELCOME)
            assert (link.leader, managers.count) == (OTHER.node, 4)
            nursery.cancel_scope.cancel()


async def test_a_doubted_leader_gets_no_second_hello_at_another_address(
    autojump_clock: MockClock,
) -> None:
    class OneManager(Managers):
        async def connect(self, manager: ManagerView) -> FrameStream:
            return await super().connect(replace(manager, node=LEADER.node))

    managers = OneManager()
    named_at_the_join = [replace(one, node=NodeId("")) for one in (LEADER, OTHER)]
    link = make_link(managers, dict, named_at_the_join)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.run)
            _, first = await managers.next()
            await first.send(WELCOME)
            link.doubt({LEADER.node})
            _, second = await managers.next()
            with pytest.raises(EndOfStream):
                await second.receive()
            nursery.cancel_scope.cancel()


async def test_a_managers_return_brings_the_heartbeat_forward(autojump_clock: MockClock) -> None:
    managers = Managers()
    link = make_link(managers, dict)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.run)
            _, stream = await managers.next()
            assert isinstance(await stream.receive(), Hello)
            await stream.send(replace(WELCOME, heartbeat=60.0))
            assert isinstance(await stream.receive(), Status)
            await trio.sleep(1)
            link.dial_now()
            assert isinstance(await stream.receive(), Heartbeat)
            nursery.cancel_scope.cancel()


async def test_only_changed_replicas_are_told_within_a_session(autojump_clock):
    managers, here = Managers(), [Replica("db", slot, WEB, (1,)) for slot in range(100)]
    link = make_link(managers, dict, [LEADER], replicas=here)
    known = ()

    async def welcome():
        _, stream = await managers.next()
        await stream.receive()
        await stream.send(WELCOME)
        return stream

    async def count_told(stream):
        nonlocal known
        link.poke()
        news = (await stream.receive()).replicas
        known = news.applied_to(known)
        assert sorted(known, key=lambda replica: replica.slot) == here
        return len(news.came) + len(news.gone)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        async with await welcome() as stream:
            assert await count_told(stream) == 100
            here[7] = Replica("db", 7, TaskId("next"), (1,))
            assert await count_told(stream) == 1
            del here[3]
            assert await count_told(stream) == 1
        here.clear()
        assert await count_told(await welcome()) == 0
        nursery.cancel_scope.cancel()


async def test_the_word_of_a_manager_counts_for_as_long_as_it_answers(autojump_clock):
    managers, off = Managers(), {LEADER}
    connect = managers.connect

    async def dial(manager):
        if manager in off:
            await trio.sleep(1)
            raise OSError("no route")
        return await connect(manager)

    async def refuse():
        while True:
            _, stream = await managers.next()
            await stream.receive()
            await stream.send(Redirect(reason="m1 is needed"))

    managers.connect = dial
    link = make_link(managers, dict)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        nursery.start_soon(refuse)
        for _ in range(20):
            await trio.sleep(0.777)
            assert link.why_no_session == "manager m2:1: m1 is needed"
        off.add(OTHER)
        await trio.sleep(30)
        assert link.why_no_session.endswith("no route")
        nursery.cancel_scope.cancel()
