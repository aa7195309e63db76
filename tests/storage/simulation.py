"""The real protocol core on simulated disks and networks, with a model of Raft, from a seed.

Nodes are killed or lose power in the middle of any disk operation, and unflushed writes are torn.
Directories are lost, records arrive late or fall back to older ones, proposals stay in flight for
any time, and the managers promote a copy while the old writer still runs.

The promise that is checked: each complete copy that Raft lists as in sync durably holds, in each
sector, what the last acknowledged flush covered or something that was written later.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from swarmlet.storage import protocol
from swarmlet.storage.control import Proposal, Record, State
from swarmlet.storage.copy import Copy
from swarmlet.storage.member import Member
from swarmlet.storage.protocol import Data
from swarmlet.storage.writer import Settings, Writer

SECTOR, BLOCK, REGION_BLOCKS = 4, 8, 2
SIZE, SIZE_MAX = 64, 96
SETTINGS = Settings(catch_up_rate=8 * BLOCK, scrub_interval=1e9, quiet_time=0.5)


class Violation(AssertionError):
    pass


class Crash(BaseException):
    pass


class MemoryFile:
    """What is not synced reaches the disk in any part: each *atom* of bytes does, or does not."""

    def __init__(self, atom: int = SECTOR, before_change: Callable[[], None] = lambda: None):
        self.cached, self.durable = bytearray(), bytearray()
        self.unsynced: list[tuple[int, bytes]] = []
        self._atom, self._before_change = atom, before_change

    def size(self) -> int:
        return len(self.cached)

    def resize(self, size: int) -> None:
        self._before_change()
        self.cached = self.cached[:size].ljust(size, b"\0")

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self.cached[offset : offset + length])

    def write(self, offset: int, data: Data) -> None:
        self._before_change()
        self.cached = self.cached.ljust(offset, b"\0")
        self.cached[offset : offset + len(data)] = data
        self.unsynced.append((offset, bytes(data)))

    def punch(self, offset: int, length: int) -> None:
        self.write(offset, bytes(length))

    def sync(self) -> None:
        self._before_change()
        self.durable, self.unsynced = self.cached.copy(), []

    def next_data(self, offset: int) -> int:
        rest = self.cached[offset:].lstrip(b"\0")
        return len(self.cached) - len(rest) if rest else 1 << 63

    def lose_power(self, rng: random.Random) -> None:
        size = rng.choice([len(self.cached), len(self.durable)])
        disk = self.durable.ljust(len(self.cached), b"\0")
        for offset, data in self.unsynced:
            for at in range(0, min(len(data), 64 * self._atom), self._atom):
                if rng.randrange(2):
                    piece = data[at : at + self._atom]
                    disk[offset + at : offset + at + len(piece)] = piece
        self.cached, self.durable, self.unsynced = disk[:size], disk[:size], []


@dataclass(eq=False)
class End:
    """One end of a connection. None in the inbox says that the other end has closed."""

    node: Node
    inbox: deque[tuple[int, int, int, bytes] | None] = field(default_factory=deque)
    other: Any = None


@dataclass
class Flush:
    position: int
    asked_at: tuple[int, int]  # the epoch, and the number of writes so far
    covers: bytes
    last_write: int = 0  # the number of writes after the last one of this node


class Node:
    """Also the Network of its Member."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name = world, name
        self.records = [world.record]  # that it has heard of, the newest last
        self.member: Member | None = None
        self.ends: dict[str, End] = {}
        self.flushes: list[Flush] = []
        self.mounted: Writer | None = None
        self.view = bytearray()  # what the file system on the mounted volume expects to read
        self.last_write = 0
        self.crash_in = 0  # disk operations
        self.lose_directory()

    def lose_directory(self) -> None:
        self.files = [MemoryFile(atom, self._maybe_crash) for atom in (SECTOR, 1, SECTOR)]
        self.copy: Copy | None = None
        del self.records[:-1]

    def _maybe_crash(self) -> None:
        self.crash_in -= 1
        if self.crash_in == 0:
            raise Crash

    @property
    def is_complete(self) -> bool:
        return self.copy is not None and self.copy.header.is_complete

    @property
    def writer(self) -> Writer | None:
        return self.member.writer if self.member else None

    def start(self) -> None:
        data, state, checksums = self.files
        self.copy = Copy(
            "v",
            data,
            state,
            checksums,
            lambda _: None,
            block_bytes=BLOCK,
            region_blocks=REGION_BLOCKS,
        )
        self.member = Member(self.name, self.records[-1], self.world.settings, self.copy, self)

    def kill(self) -> None:
        self.member, self.crash_in = None, 0
        for node in list(self.ends):
            self.close(node)

    def lose_power(self) -> None:
        self.kill()
        rng = self.world.rng
        for file in self.files:
            file.lose_power(rng)
        while len(self.records) > 1 and self.records[-2].formatted and rng.randrange(3):
            self.records.pop()

    def hear(self) -> None:
        if self.records[-1] != self.world.record:
            self.records.append(self.world.record)
        if self.member:
            self.member.update(self.world.record, self.world.settings)

    def dial(self, node: str, epoch: int, size: int) -> None:
        ours, theirs = End(self), End(self.world.nodes[node])
        ours.other, theirs.other = theirs, ours
        self.ends[node] = ours
        self.world.ends += ours, theirs
        self.send(node, protocol.HELLO, epoch, size)

    def send(self, node: str, kind: int, a: int = 0, b: int = 0, payload: Data = b"") -> None:
        self.ends[node].other.inbox.append((kind, a, b, bytes(payload)))
        self.world.sent.append(kind)

    def close(self, node: str) -> None:
        if end := self.ends.pop(node, None):
            end.other.inbox.append(None)

    def take(self, end: End) -> None:
        """Handle the next message of *end*, as worker.py does."""
        message, member, peer = end.inbox.popleft(), self.member, end.other.node.name
        if message and message[0] == protocol.HELLO:
            if member and member.admit(peer, message[1]):
                member.disconnected(peer)
                self.ends[peer] = end
                member.begin(peer, message[1], message[2])
                return
            if member:
                end.other.inbox.append((protocol.REFUSED, member.copy.header.epoch, 0, b""))
            end.other.inbox.append(None)
        elif member and self.ends.get(peer) is end:
            if message:
                member.receive(peer, *message)
            else:
                member.disconnected(peer)


class World:
    def __init__(self, seed: int, count: int = 0, settings: Settings = SETTINGS) -> None:
        self.rng, self.settings = random.Random(seed), settings
        names = tuple("abc"[: count or self.rng.choice([2, 3])])
        self.record = Record(
            id="v",
            size=SIZE,
            epoch=1,
            revision=1,
            writer="a",
            nodes=names,
            in_sync=self.rng.choice([names, ("a",)]),
            formatted=False,
        )
        self.nodes = {name: Node(self, name) for name in names}
        self.ends: list[End] = []
        self.sent: list[int] = []  # the kinds of all messages
        self.blocked: set[tuple[str, str]] = set()
        self.proposals: list[Proposal] = []  # in flight
        self.writes: list[tuple[int, bytes, int]] = []  # the offset, the value and the epoch
        self.acknowledged = Flush(0, (0, 0), b"")
        self.flush_count = 0
        self.now = 1.0
        for node in self.nodes.values():
            node.start()

    # What is checked.

    def check(self) -> None:
        for name in self.record.in_sync:
            if (node := self.nodes[name]).is_complete:
                self._check_contents(name, node.files[0].durable)

    def _check_contents(self, name: str, found: bytes | bytearray) -> None:
        covers, (epoch, since) = self.acknowledged.covers, self.acknowledged.asked_at
        later = {it[:2] for n, it in enumerate(self.writes) if (it[2], n) >= (epoch, since)}
        for at in range(0, len(covers), SECTOR):
            value = bytes(found[at : at + SECTOR])
            if value != covers[at : at + SECTOR] and (at, value) not in later:
                raise Violation(f"{name} has lost the flushed write at {at}: {self.record}")

    def act(self, node: Node, action: Callable[[], object]) -> None:
        """Have a node do something, and then what worker.py does after each event."""
        try:
            action()
            writer = node.writer
            if node.mounted is not writer:
                node.mounted, node.flushes = None, []
            if writer and (proposal := writer.proposal()) and proposal not in self.proposals:
                self.proposals.append(proposal)
        except Crash:
            self.rng.choice([node.kill, node.lose_power])()
            return
        while writer and node.flushes and writer.is_flushed(node.flushes[0].position):
            flush = node.flushes.pop(0)
            self.flush_count += 1
            if flush.asked_at >= self.acknowledged.asked_at:
                self.acknowledged = flush
                self.check()
            elif flush.last_write > self.acknowledged.asked_at[1]:
                raise Violation(f"{node.name} acknowledged a new write of an old epoch")

    # The user of the volume.

    def _mount(self, node: Node) -> Writer | None:
        writer, member = node.writer, node.member
        if not (writer and member and member.record.formatted):
            return None
        if node.mounted is not writer:
            node.mounted, node.flushes, node.last_write = writer, [], 0
            node.view = bytearray(writer.read(0, writer.size))
            if member.record.epoch == self.record.epoch:
                self._check_contents(node.name, node.view)
        node.view = node.view.ljust(writer.size, b"\0")
        return writer

    def write(self, node: Node, offset: int | None = None) -> None:
        if not ((writer := self._mount(node)) and node.member):
            return
        is_trim, length = False, SECTOR
        if offset is None:
            offset = self.rng.randrange(0, writer.size, SECTOR)
            length = min(self.rng.choice([1, 1, 2, 5]) * SECTOR, writer.size - offset)
            is_trim = self.rng.randrange(8) == 0
        value = bytes(SECTOR) if is_trim else (len(self.writes) + 1).to_bytes(SECTOR)
        epoch = node.member.record.epoch
        self.writes += [(at, value, epoch) for at in range(offset, offset + length, SECTOR)]
        node.last_write = len(self.writes)
        node.view[offset : offset + length] = data = value * (length // SECTOR)
        if is_trim:
            writer.trim(offset, length)
        else:
            writer.write(offset, data)

    def flush(self, node: Node) -> None:
        if (writer := self._mount(node)) and node.member:
            if writer.read(0, writer.size) != node.view:
                raise Violation(f"the volume has changed under the file system on {node.name}")
            asked_at = (node.member.record.epoch, len(self.writes))
            node.flushes.append(Flush(writer.flush(), asked_at, bytes(node.view), node.last_write))

    def put(self, node: Node, *offsets: int) -> None:
        """Write some sectors, and ask for a flush."""
        for offset in offsets:
            self.write(node, offset)
        self.act(node, lambda: self.flush(node))

    # Raft and the managers.

    def commit(self, **changes: Any) -> None:
        self.record = replace(self.record, revision=self.record.revision + 1, **changes)
        self.check()

    def decide(self, proposal: Proposal) -> None:
        self.proposals.remove(proposal)
        if (proposal.epoch, proposal.revision) == (self.record.epoch, self.record.revision):
            self.commit(in_sync=proposal.in_sync)

    def candidates(self) -> list[str]:
        return [name for name in self.record.in_sync if name != self.record.writer]

    def promote(self, name: str) -> None:
        self.commit(epoch=self.record.epoch + 1, writer=name)

    def _manage(self) -> None:
        rng, record = self.rng, self.record
        other = rng.choice([name for name in self.nodes if name != record.writer])
        without = tuple(name for name in record.in_sync if name != other)
        match rng.randrange(8):
            case 0:
                self.commit(size=min(record.size + BLOCK, SIZE_MAX))
            case 1:
                self.commit(in_sync=without)
            case 2:  # its directory stays, and is found again when the node is added later
                self.commit(in_sync=without, nodes=tuple(n for n in record.nodes if n != other))
            case _ if len(record.nodes) < len(self.nodes):
                self.commit(nodes=tuple(self.nodes))
            case _ if candidates := self.candidates():
                self.promote(rng.choice(candidates))

    # The passing of time.

    def deliver(self, count: int) -> None:
        for _ in range(count):
            ready = [
                end
                for end in self.ends
                if end.inbox and (end.other.node.name, end.node.name) not in self.blocked
            ]
            if not ready:
                break
            end = self.rng.choice(ready)
            self.act(end.node, lambda: end.node.take(end))  # noqa: B023
        self.ends = [
            end
            for end in self.ends
            if end.inbox
            or end.other.inbox
            or end in end.node.ends.values()
            or end.other in end.other.node.ends.values()
        ]

    def tick(self, node: Node) -> None:
        self.now += protocol.TICK_SECONDS
        if member := node.member:
            self.act(node, lambda: member.tick(self.now))

    def run_calmly(self, ticks: int, *, has_quorum: bool = True) -> None:
        for _ in range(ticks):
            while has_quorum and self.proposals:
                self.decide(self.proposals[0])
            for node in self.nodes.values():
                if has_quorum:
                    self.act(node, node.hear)
                self.tick(node)
            self.deliver(1000)

    def format(self) -> list[Node]:
        self.run_calmly(3)
        self.commit(formatted=True)
        self.run_calmly(1)
        return list(self.nodes.values())

    def _break_something(self, node: Node) -> None:
        rng = self.rng
        match rng.randrange(12):
            case 0 | 1:
                node.kill()
            case 2 | 3:
                node.lose_power()
            case 4:
                for each in self.nodes.values():
                    each.lose_power()
            case 5 | 6:
                node.crash_in = rng.randrange(1, 12)
            case 7 | 8 | 9:
                other = rng.choice(list(self.nodes))
                self.blocked |= {(node.name, other), rng.choice([(other, node.name), ("", "")])}
            case 10 if node.member and node.ends:
                peer = rng.choice(list(node.ends))
                node.ends[peer].other.inbox.clear()
                node.member.disconnected(peer)
            case 11 if any(self.nodes[n].is_complete for n in {*self.record.in_sync} - {node.name}):
                if node.records[-1].formatted:
                    node.kill()
                    node.lose_directory()

    def run_wildly(self, steps: int) -> None:
        rng, nodes = self.rng, list(self.nodes.values())
        # Each run has its own mix, so that some have slow managers and others many faults.
        mix = {
            "write": 10, "flush": 8, "deliver": 20, "tick": 8, "wait": 2, "start": 6,
            "hear": 8, "decide": 4, "manage": 2, "break": 3, "heal": 1,
        }  # fmt: skip
        weights = [weight * rng.choice([0.3, 1, 2]) for weight in mix.values()]
        for action in rng.choices(list(mix), weights, k=steps):
            node = rng.choice(nodes)
            user = rng.choice([it for it in nodes if it.writer] or nodes)
            match action:
                case "write":
                    self.act(user, lambda: self.write(user))  # noqa: B023
                case "flush":
                    self.act(user, lambda: self.flush(user))  # noqa: B023
                case "deliver":
                    self.deliver(rng.choice([1, 3, 30]))
                case "tick":
                    for each in nodes:
                        self.tick(each)
                case "wait":
                    for _ in range(16):
                        self.tick(user)
                case "start" if not node.member:
                    self.act(node, node.start)
                case "hear":
                    self.act(node, node.hear)
                case "decide" if self.proposals:
                    self.decide(rng.choice(self.proposals))
                case "manage":
                    self._manage()
                case "break":
                    self._break_something(node)
                case "heal":
                    self.blocked.clear()
            writer = self.nodes[self.record.writer]
            if not self.record.formatted and writer.member and writer.member.state == State.WRITER:
                self.commit(formatted=True)

    def recover(self) -> None:
        """Without more faults all copies become equal, unless the last good one was lost."""
        self.blocked.clear()
        self.proposals.clear()
        self.commit(nodes=tuple(self.nodes))
        for node in self.nodes.values():
            node.crash_in = 0
            if not node.member:
                node.start()
        good = [name for name in self.record.in_sync if self.nodes[name].is_complete]
        if self.record.formatted and self.record.writer not in good:
            if not good:
                return
            self.promote(good[0])
        for _ in range(100):
            self.run_calmly(1)
            is_settled = not any(node.copy and node.copy.marks for node in self.nodes.values())
            contents = {bytes(node.files[0].durable) for node in self.nodes.values()}
            if is_settled and len(contents) == 1 and len(self.record.in_sync) == len(self.nodes):
                return
        raise Violation(f"the copies did not become equal: {self.record}")


def simulate(seed: int, steps: int = 400) -> World:
    world = World(seed)
    world.run_wildly(steps)
    world.recover()
    return world
