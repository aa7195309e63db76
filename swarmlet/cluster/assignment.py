"""What a node was assigned by the leader, and how each new message changes that.

Pure. An assignment is authoritative for removal only under a guard: it comes from the cluster
epoch that we know, and is not older than what we had. A manager that was restored from a
backup, or that leads a cluster made again, adds and changes, but makes no node delete work:
that state is *held* until an assignment passes the guard. A recovery from a lost
quorum, which an operator has confirmed, names the epochs that it goes on from.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from operator import attrgetter
from typing import Any

from swarmlet.cluster.session import (
    FILE_KINDS,
    HELD_FILES_MAX,
    LARGE_ITEM_BYTES,
    RECORDS,
    RESTORE_GAP,
    Assign,
    ClusterView,
    EndpointView,
    HeldFile,
    ItemKey,
    Kind,
    TaskAssignment,
)
from swarmlet.model import PortConfig
from swarmlet.model.identifiers import digest_in
from swarmlet.util.codec import BadMessage, pack, partition, unpack_untrusted
from swarmlet.util.records import dataclass

#: Fields that may be large, and that all tasks of a service's version have alike.
REPEATED: Mapping[type, tuple[str, ...]] = {
    TaskAssignment: ("template", "ports", "service_labels"),
    EndpointView: ("ports",),
}
#: An empty array of msgpack.
NO_PORTS = b"\x90"

#: For whoever looks at a node whose removals wait for that reason.
ADVICE_FOR_AHEAD = (
    "this node has seen a newer state than the managers have, as when one runs from an old copy of "
    "its disk, and it keeps tasks and networks that they do not know: `swarmlet ps` on it shows "
    "them. To end them, drain the node and make it active again"
)


@dataclass(frozen=True)
class Assignment:
    """Every item as bytes and as a record; *hold* says why removals wait, if they do.

    An item that only a newer release can read has no record, or still the one before.

    *remembered*: it comes from this disk, and no manager has said since what holds now.
    *noted*: but who is ready is as the last daemon knew it (persistence.py).
    """

    epoch: int = 0
    index: int = 0
    items: Mapping[ItemKey, bytes] = frozendict()
    records: Mapping[ItemKey, Any] = frozendict()
    hold: str = ""
    remembered: bool = False
    noted: bool = False

    @property
    def knows_ready(self) -> bool:
        """The disk alone may be minutes behind in who is ready (persistence.py)."""
        return self.noted or not self.remembered

    def all[R](self, kind: Kind, cls: type[R]) -> Iterator[R]:
        """Every record of *kind*, in the order of their ids."""
        for record in self._by_kind.get(kind, ()):
            assert isinstance(record, cls)
            yield record

    @cached_property
    def _by_kind(self) -> Mapping[Kind, list[Any]]:
        """Sorted once: each change of the network asks for every kind, some more than once."""
        found: dict[Kind, list[Any]] = {}
        for key in sorted(self.records, key=attrgetter("id")):
            found.setdefault(key.kind, []).append(self.records[key])
        return found

    @cached_property
    def standalone_endpoints(self) -> Mapping[str, EndpointView]:
        """Those of containers that are not tasks, on any node, by their ids."""
        records = self.records.items()
        return {
            key.id: one for key, one in records if key.kind is Kind.ENDPOINT and not one.service
        }

    @property
    def needed_images(self) -> frozenset[str]:
        """Digests that this node's tasks, or any spec of the cluster, need."""
        return self.images_without(())

    def images_without(self, tasks: Container[str]) -> frozenset[str]:
        """The same, but for what only those *tasks* have."""
        needed = {one for cluster in self.all(Kind.CLUSTER, ClusterView) for one in cluster.images}
        for task in self.all(Kind.TASK, TaskAssignment):
            if task.id not in tasks:
                needed |= {digest_in(c.image) for c in task.template.containers}
        return frozenset(needed)

    def find[R](self, kind: Kind, id_: str, cls: type[R]) -> R | None:
        record = self.records.get(ItemKey(kind, id_))
        return record if isinstance(record, cls) else None

    def unreadable(self, kind: Kind) -> Iterator[str]:
        """Ids of the items of *kind* that have no record."""
        return (key.id for key in self.items if key.kind is kind and key not in self.records)


@dataclass(frozen=True, slots=True)
class Difference:
    """What has to be written to make the disk agree."""

    puts: Mapping[ItemKey, bytes]
    removes: frozenset[ItemKey]


def load(epoch: int, index: int, items: Mapping[ItemKey, bytes]) -> Assignment:
    """The assignment that was stored."""
    return Assignment(epoch, index, dict(items), _read(items, ()), remembered=bool(items))


def _read(items: Mapping[ItemKey, bytes], others: Iterable[object]) -> dict[ItemKey, Any]:
    """The records of *items*, without those that this release cannot read.

    Large ones share what is REPEATED with each other, and with *others*.
    """
    records: dict[ItemKey, Any] = {}
    siblings: dict[object, object] | None = None
    known: dict[bytes, tuple[PortConfig, ...]] = {}  # ports of endpoints, by how they came
    for key, body in items.items():
        is_large, ports = len(body) >= LARGE_ITEM_BYTES, b""
        try:
            if is_large and key.kind is Kind.ENDPOINT:
                head, ports, tail = partition(EndpointView, "ports", body)
                body = head + NO_PORTS + tail if ports in known else body
            record: Any = unpack_untrusted(RECORDS[key.kind], body)
        except BadMessage:
            continue
        if ports in known:
            record = replace(record, ports=known[ports])
        elif is_large and (family := _family(record)):
            if siblings is None:
                siblings = {_family(one): one for one in others}
            siblings[family] = record = _sharing(record, siblings.get(family, record))
        if ports:
            known[ports] = record.ports
        records[key] = record
    return records


def _family(record: object) -> object:
    """What records have in common that are likely to repeat each other."""
    if isinstance(record, TaskAssignment):
        return Kind.TASK, record.service, record.spec_version
    if isinstance(record, EndpointView):
        return Kind.ENDPOINT, record.service, len(record.ports)
    return None


def _sharing(record: Any, sibling: object) -> object:
    theirs = {name: getattr(sibling, name) for name in REPEATED[type(record)]}
    same = {name: value for name, value in theirs.items() if value == getattr(record, name)}
    return replace(record, **same)


class Receiver:
    """Puts the pieces of one session's assignments together.

    A full assignment may come in several pieces; only the last one, which says *done*, makes it
    valid, so a session that breaks in the middle changes nothing.
    """

    def __init__(self, current: Assignment) -> None:
        self.current = current
        self._pieces: list[Assign] = []
        self._files: dict[ItemKey, bytes] = {}  # large ones of assignments that are not whole
        self._postponed: set[ItemKey] = set()  # removals, which the leader does not name again
        self._is_ahead = False
        self._was_drained = False

    @property
    def keeps_newer(self) -> bool:
        """Whether removals wait because the leader's state is older than what was seen here."""
        return self._is_ahead and bool(self._postponed)

    def held_files(self) -> tuple[HeldFile, ...]:
        """The large secrets and configs that the next session need not bring."""
        items = {**self.current.items, **self._files}.items()
        held = [
            HeldFile(key.id, len(body)) for key, body in items if _is_large_file(key.kind, body)
        ]
        return tuple(sorted(held, key=attrgetter("size"))[-HELD_FILES_MAX:])

    def _body_of(self, key: ItemKey, sent: bytes) -> bytes:
        if sent or key.kind not in FILE_KINDS:
            return sent
        if (body := self._files.get(key) or self.current.items.get(key)) is None:
            # The session before has removed it since the Hello. The next one brings it.
            raise BadMessage(f"{key.kind} {key.id} is no longer here")
        return body

    def receive(self, piece: Assign) -> Difference | None:
        """Take *piece*; return what changed once an assignment is complete. Raises BadMessage."""
        if piece.sequence == 1:
            self._pieces = []  # what an earlier session had begun is void
        self._pieces.append(piece)
        if not piece.done:
            files = (item for item in piece.puts if _is_large_file(item.kind, item.body))
            self._files.update((ItemKey(item.kind, item.id), item.body) for item in files)
            return None
        pieces, self._pieces = self._pieces, []
        puts: dict[ItemKey, bytes] = {}
        removes: set[ItemKey] = set()
        for part in pieces:
            for item in part.puts:
                if item.kind is not Kind.NEWER:
                    key = ItemKey(item.kind, item.id)
                    puts[key] = self._body_of(key, item.body)
            removes |= set(part.removes)
        self._files = {}
        if any(part.full for part in pieces):
            removes = set(self.current.items.keys() - puts.keys())
        else:
            removes |= self._postponed - puts.keys()
        difference = self._adopt(puts, removes, piece)
        self._postponed = removes if self.current.hold else set()
        return difference

    def _adopt(
        self, puts: Mapping[ItemKey, bytes], removes: set[ItemKey], last: Assign
    ) -> Difference:
        current = self.current
        changed = {key: body for key, body in puts.items() if current.items.get(key) != body}
        # Only a drain that begins now is an operator's word: the old state may have had one.
        is_accepted = self._is_ahead and last.drained and not self._was_drained
        is_ahead = _is_same_cluster(current, last) and last.index < current.index
        hold = "" if is_ahead and is_accepted else _why_hold(current, last)
        self._is_ahead, self._was_drained = is_ahead and bool(hold), last.drained
        gone = frozenset() if hold else frozenset(key for key in removes if key in current.items)
        # Copies, for which no key is hashed again: there may be thousands.
        items, records = dict(current.items), dict(current.records)
        for key in gone:
            del items[key]
            records.pop(key, None)
        for key, new in _read(changed, records.values()).items():
            old = records.get(key)
            records[key] = new = _completed(new, old)
            if isinstance(new, EndpointView) and new.presumed:
                known = old if old is not None and current.knows_ready else new
                new = replace(new, ready=known.ready, opening=known.opening, presumed=False)
                if new == old:
                    records[key] = old
                    del changed[key]
                else:
                    records[key], changed[key] = new, pack(new)
        items.update(changed)
        epoch, index = (current.epoch, current.index) if hold else (last.epoch, last.index)
        self.current = Assignment(epoch, index, items, records, hold)
        return Difference(changed, gone)


def _is_large_file(kind: Kind, body: bytes) -> bool:
    return len(body) >= LARGE_ITEM_BYTES and kind in FILE_KINDS


def _completed(new: object, old: object) -> object:
    """Return the record *new* with what a new leader has not heard yet, as the *old* one has it."""
    if isinstance(new, EndpointView) and new.ipv6_ports is None and isinstance(old, EndpointView):
        return replace(new, ipv6_ports=old.ipv6_ports)
    return new


def _is_same_cluster(current: Assignment, last: Assign) -> bool:
    return last.epoch == current.epoch or current.epoch in last.past_epochs


def _why_hold(current: Assignment, last: Assign) -> str:
    if not current.epoch and not current.items:
        return ""
    if last.index >= current.index + RESTORE_GAP:
        return ""  # an operator's word, also where the backup knows nothing of this node's epoch
    if not _is_same_cluster(current, last):
        return (
            f"the cluster was made again (epoch {last.epoch:x}, this node knows {current.epoch:x})"
        )
    if last.index < current.index:
        return f"the managers lost state (index {last.index}, this node has seen {current.index})"
    return ""
