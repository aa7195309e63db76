"""The real protocol core on simulated disks and networks, with a model of Raft, from a seed.

Nodes are killed or lose power in the middle of any disk operation, and unflushed writes are torn.
Directories are lost, records arrive late or fall back to older ones, proposals stay in flight for
any time, and the managers promote a copy while the old writer still runs. Disks hang, rot, and get
older images of themselves back. An operator promotes a stale copy, also while it catches up.

The promises that are checked:

- Each complete copy that Raft lists as in sync durably holds, in each sector, what the last
  acknowledged flush covered or something that was written later.
- A copy that is not marked inconsistent holds the same for some earlier flush.
- A read never returns rot, and in the end a block is sound everywhere or known to be damaged.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from swarmlet.storage import protocol
from swarmlet.storage.control import Proposal, Record, State
from swarmlet.storage.copy import Copy
from swarmlet.storage.generations import NO_GENERATION, History
from swarmlet.storage.member import Member
from swarmlet.storage.protocol import Data
from swarmlet.storage.writer import Settings, Writer

SECTOR, BLOCK, REGION_BLOCKS = 4, 8, 2
SIZE, SIZE_MAX = 64, 96
SETTINGS = Settings(catch_up_rate=8 * BLOCK, scrub_interval=1e9, quiet_time=0.5)
#: Rot sets this bit in the first byte of a sector, which no write does.
ROT = 0x80
#: What a user knows of a sector that has been unreadable since the mount.
UNSEEN = b"\x7f" * SECTOR


def without_rot(data: bytes | bytearray) -> bytearray:
    sound = bytearray(data)
    sound[::SECTOR] = bytes(byte & ~ROT for byte in sound[::SECTOR])
    return sound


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


NO_FLUSH = Flush(0, (0, 0), b"")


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
        self.is_hung = False
        self.image: tuple[list[bytes], History] | None = None
        #: It has got an old image, and has not caught up since.
        self.is_restored = False
        self.lose_directory()

    def lose_directory(self) -> None:
        self.files = [MemoryFile(atom, self._maybe_crash) for atom in (SECTOR, 1, SECTOR)]
        self.copy: Copy | None = None
        del self.records[:-1]

    def take_image(self) -> None:
        assert self.copy
        self.image = [bytes(file.durable) for file in self.files], self.copy.header.history

    def restore_image(self) -> None:
        assert self.image
        self.kill()
        self.lose_directory()
        for file, contents in zip(self.files, self.image[0], strict=True):
            file.cached, file.durable = bytearray(contents), bytearray(contents)
        self.is_restored = True

    def rot(self, offset: int) -> None:
        for contents in (self.files[0].cached, self.files[0].durable):
            contents[offset] |= ROT

    def is_unreadable(self, at: int) -> bool:
        assert self.copy
        return bool(self.copy.damaged.get(at // BLOCK, 0) >> at % BLOCK // SECTOR & 1)

    def _undo_rot_without_checksum(self, copy: Copy) -> None:
        """After a restart, no copy can tell rot in a marked region from a write by itself."""
        for at in range(0, copy.size, SECTOR):
            if at // copy.region_bytes in copy.marks and not self.is_unreadable(at):
                for contents in (self.files[0].cached, self.files[0].durable):
                    contents[at : at + 1] = without_rot(contents[at : at + 1])

    def _maybe_crash(self) -> None:
        self.crash_in -= 1
        if self.crash_in == 0:
            raise Crash

    @property
    def is_complete(self) -> bool:
        return self.copy is not None and self.copy.header.is_complete

    @property
    def is_good(self) -> bool:
        return self.is_complete and not self.is_restored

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
        world = self.world
        if world.has_random_rot:
            self._undo_rot_without_checksum(self.copy)
        self.member = Member(
            self.name,
            self.records[-1],
            world.settings,
            self.copy,
            self,
            lambda: world.rng.getrandbits(60) + 1,
        )

    def kill(self) -> None:
        self.member, self.crash_in, self.is_hung = None, 0, False
        for node in list(self.ends):
            self.close(node)

    def lose_power(self) -> None:
        self.kill()
        rng = self.world.rng
        images = [node.image[1].latest for node in self.world.nodes.values() if node.image]
        if self.copy and self.copy.header.history.latest in images:
            # An image of the present generation cannot be told from a copy that is up to date, so
            # its old block would be taken for the repair of a suspect one.
            self.files[2].sync()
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
                self.is_restored &= message[0] != protocol.EQUAL
            else:
                member.disconnected(peer)


class World:
    def __init__(
        self,
        seed: int,
        count: int = 0,
        settings: Settings = SETTINGS,
        *,
        has_generations: bool = True,
    ) -> None:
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
            has_generations=has_generations,
        )
        self.has_random_rot = False
        self.nodes = {name: Node(self, name) for name in names}
        self.ends: list[End] = []
        self.sent: list[int] = []  # the kinds of all messages
        self.blocked: set[tuple[str, str]] = set()
        self.proposals: list[Proposal] = []  # in flight
        self.writes: list[tuple[int, bytes, int]] = []  # the offset, the value and the epoch
        self.acknowledged = NO_FLUSH
        self.flushed_before: dict[bytes, Flush] = {}  # by the value of a write
        self.faults: Counter[str] = Counter()
        self.flush_count = 0
        self.now = 1.0
        for node in self.nodes.values():
            node.start()

    # What is checked.

    def check(self) -> None:
        for name in self.record.in_sync:
            if (node := self.nodes[name]).is_good:
                self._check_contents(name, node.files[0].durable, self.acknowledged)

    def _check_consistency(self, node: Node) -> None:
        """It has all that was flushed before the newest write that it has."""
        found = without_rot(node.files[0].durable)
        newest = max(bytes(found[at : at + SECTOR]) for at in range(0, len(found), SECTOR))
        self._check_contents(node.name, found, self.flushed_before.get(newest, NO_FLUSH))

    def _check_reads(self, node: Node, writer: Writer) -> None:
        for at in range(0, writer.size, SECTOR):
            with suppress(OSError):
                if node.view[at : at + SECTOR] not in (writer.read(at, SECTOR), UNSEEN):
                    raise Violation(f"the volume has changed under the file system on {node.name}")

    def _check_contents(self, name: str, found: bytes | bytearray, flush: Flush) -> None:
        found, covers, (epoch, since) = without_rot(found), flush.covers, flush.asked_at
        later = {it[:2] for n, it in enumerate(self.writes) if (it[2], n) >= (epoch, since)}
        for at in range(0, len(covers), SECTOR):
            value = bytes(found[at : at + SECTOR])
            if covers[at : at + SECTOR] not in (value, UNSEEN) and (at, value) not in later:
                raise Violation(f"{name} has lost the flushed write at {at}: {self.record}")

    def act(self, node: Node, action: Callable[[], object]) -> None:
        """Have a node do something, and then what worker.py does after each event."""
        if node.is_hung:
            return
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
            if flush.asked_at[0] < self.record.forced_epoch:
                continue  # the operator has given that up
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
        if node.is_restored and member.state != State.WRITER:
            return None  # as the agent does. Other writers are tried harder.
        if node.mounted is not writer:
            node.mounted, node.flushes, node.last_write = writer, [], 0
            node.view = without_rot(node.files[0].cached[: writer.size])
            if member.record.epoch == self.record.epoch:
                self._check_contents(node.name, node.view, self.acknowledged)
            for at in filter(node.is_unreadable, range(0, writer.size, SECTOR)):
                node.view[at : at + SECTOR] = UNSEEN
            self._check_reads(node, writer)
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
        if not is_trim and self.acknowledged.asked_at[0] <= epoch:
            self.flushed_before[value] = self.acknowledged
        node.view[offset : offset + length] = data = value * (length // SECTOR)
        if is_trim:
            writer.trim(offset, length)
        else:
            writer.write(offset, data)

    def flush(self, node: Node) -> None:
        if (writer := self._mount(node)) and node.member:
            if not self.has_random_rot or self.rng.randrange(2):  # else writes find it first
                self._check_reads(node, writer)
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
        record = self.record
        is_current = (proposal.epoch, proposal.revision) == (record.epoch, record.revision)
        if is_current and not self._is_unnoticed(record.writer):
            self.commit(
                in_sync=proposal.in_sync, generation=proposal.generation or record.generation
            )

    def _is_unnoticed(self, name: str) -> bool:
        """Whether it has an old image that only other copies can tell from the newest one.

        The promises do not hold if it goes on without them, so the managers are kept from that.
        """
        node = self.nodes[name]
        return node.is_restored and not (node.image and node.image[1].lacks(self.record.generation))

    def candidates(self) -> list[str]:
        others = (name for name in self.record.in_sync if name != self.record.writer)
        return [name for name in others if not self._is_unnoticed(name)]

    def force(self, name: str) -> None:
        """What `volume promote --force` does."""
        epoch = self.record.epoch + 1
        self.acknowledged = Flush(0, (epoch, len(self.writes)), b"")
        self.commit(
            epoch=epoch,
            forced_epoch=epoch,
            generation=NO_GENERATION,
            writer=name,
            nodes=tuple(self.nodes),
            in_sync=(name,),
        )

    def _force_stale_copy(self) -> None:
        stale = [it for it in self.nodes.values() if it.name not in self.record.in_sync]
        if not (stale and self.record.formatted) or self._has_restored():
            return
        node = self.rng.choice(stale)
        node.lose_power()
        node.start()
        if node.copy and node.is_complete:
            if node.copy.header.is_inconsistent:
                self.faults["inconsistent promotion"] += 1
                self.flushed_before.clear()
            self.force(node.name)
            node.hear()

    def _has_restored(self) -> bool:
        return any(node.is_restored for node in self.nodes.values())

    def promote(self, name: str) -> None:
        self.commit(epoch=self.record.epoch + 1, writer=name)

    def _manage(self) -> None:
        rng, record = self.rng, self.record
        other = rng.choice([name for name in self.nodes if name != record.writer])
        without = tuple(name for name in record.in_sync if name != other)
        for node in self.nodes.values():
            if node.copy and node.is_complete and not node.copy.header.is_inconsistent:
                self._check_consistency(node)
        may_drop = any(self.nodes[name].is_good for name in without) or not self._has_restored()
        match rng.randrange(9):
            case 0:
                self.commit(size=min(record.size + BLOCK, SIZE_MAX), has_generations=True)
            case 8:
                self._force_stale_copy()
            case 1 | 2 if not may_drop:
                pass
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
                if not end.node.is_hung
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
        match rng.randrange(13):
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
            case 10 if node.member and node.ends and not node.is_hung:
                peer = rng.choice(list(node.ends))
                node.ends[peer].other.inbox.clear()
                node.member.disconnected(peer)
            case 11 if any(self.nodes[n].is_complete for n in {*self.record.in_sync} - {node.name}):
                if node.records[-1].formatted and not self._has_restored():
                    node.kill()
                    node.lose_directory()
            case 12 if node.member:
                node.is_hung = True
                self.faults["hang"] += 1

    def _rot(self, node: Node) -> None:
        if node.member and (copy := node.copy) and copy.has_generations:
            at = self.rng.randrange(0, copy.size, SECTOR)
            region, bit = divmod(at // BLOCK, REGION_BLOCKS)
            if not copy.marks.get(region, 0) >> bit & 1 and at // BLOCK not in copy.damaged:
                self.has_random_rot = True
                node.rot(at)
                self.faults["rot"] += 1

    def _use_image(self, node: Node) -> None:
        record = self.record
        if self._has_restored() or not (node.member and node.copy):
            return
        if not node.image or self.rng.randrange(4) == 0:
            if node.copy.header.history.branches:
                node.take_image()
            return
        others = [self.nodes[name] for name in record.in_sync if name != node.name]
        copies = [it.copy for it in others if it.member and it.copy and it.is_complete]
        if not copies or len(copies) < len(others):
            return
        history = node.image[1]
        latest = [copy.header.history.latest for copy in copies]
        all_can_tell = all(one[0] == record.epoch and history.lacks(one) for one in latest)
        if node.name != record.writer or history.lacks(record.generation) or all_can_tell:
            node.records = [record]
            node.restore_image()
            self.faults["old writer" if node.name == record.writer else "old replica"] += 1

    def run_wildly(self, steps: int) -> None:
        rng, nodes = self.rng, list(self.nodes.values())
        # Each run has its own mix, so that some have slow managers and others many faults.
        mix = {
            "write": 10, "flush": 8, "deliver": 20, "tick": 8, "wait": 2, "start": 6,
            "hear": 8, "decide": 4, "manage": 2, "break": 3, "heal": 1,
            "calm": 1, "rot": 1, "image": 3,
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
                    self._heal()
                case "calm":
                    self.run_calmly(3)
                case "rot":
                    self._rot(node)
                case "image":
                    self._use_image(node)
            writer = self.nodes[self.record.writer]
            if not self.record.formatted and writer.member and writer.member.state == State.WRITER:
                self.commit(formatted=True)

    def _heal(self) -> None:
        self.blocked.clear()
        for node in self.nodes.values():
            node.is_hung = False

    def recover(self) -> None:
        """Without more faults all copies become equal, unless the last good one was lost."""
        self._heal()
        self.proposals.clear()
        self.commit(nodes=tuple(self.nodes))
        for node in self.nodes.values():
            node.crash_in = 0
            if not node.member:
                node.start()
        good = [name for name in self.record.in_sync if self.nodes[name].is_good]
        if self.record.formatted and self.record.writer not in good:
            if not good:
                return
            self.promote(good[0])
        self._settle()
        if self.has_random_rot:
            self._check_scrub()

    def _check_scrub(self) -> None:
        self.settings = replace(self.settings, scrub_interval=1000)
        self.now += 1000
        self.run_calmly(30)
        self._settle()
        for node in self.nodes.values():
            for at, byte in list(enumerate(node.files[0].durable))[::SECTOR]:
                copies = [it.copy for it in self.nodes.values() if it.copy]
                if byte & ROT and not all(at // BLOCK in copy.damaged for copy in copies):
                    raise Violation(f"{node.name} keeps rot at {at} that is not known everywhere")

    def _settle(self) -> None:
        for _ in range(100):
            self.run_calmly(1)
            is_settled = not any(node.copy and node.copy.marks for node in self.nodes.values())
            contents = {bytes(without_rot(node.files[0].durable)) for node in self.nodes.values()}
            if is_settled and len(contents) == 1 and len(self.record.in_sync) == len(self.nodes):
                return
        raise Violation(f"the copies did not become equal: {self.record}")


def simulate(seed: int, steps: int = 400) -> World:
    world = World(seed, has_generations=bool(seed % 4))  # else it is upgraded on the way
    world.run_wildly(steps)
    world.recover()
    return world
