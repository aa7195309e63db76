"""Wire form of every message between nodes: one table of kinds, one codec.

Pure.

    body = msgpack [version, kind, [field, field, ...]]

Nodes of two releases understand each other: kinds that one does not know are passed over in a
datagram, and of a class that has grown, each reads the fields that it knows
(swarmlet/util/codec.py).

A body travels in a length-prefixed frame of a stream (swarmlet/transport) or, several together, in
a sealed datagram of the gossip. Kinds are part of the protocol: only append to the table, never
renumber, never reuse. Fields are append-only (swarmlet/util/codec.py).

What comes from a peer goes through decode_untrusted, which raises BadMessage and nothing else.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any, Final

import msgpack

from swarmlet.cluster import session
from swarmlet.identity import messages as identity
from swarmlet.swim import messages as swim
from swarmlet.util.codec import PACK_BYTES, BadMessage, decoder_of, encoder_of, plain_untrusted

VERSION: Final = 1  #: spoken by this release
VERSION_MIN: Final = 1  #: oldest understood
#: Messages in one datagram; swim's own bound is its bytes.
DATAGRAM_MESSAGES_MAX: Final = 64

EMPTY: Final[Mapping[int, Any]] = frozendict()


class Kinds:
    """The codec of the classes in *types*, by their numbers.

    *late* are places of classes (`module.Class`) that are loaded with the first message of theirs.
    """

    def __init__(self, types: Mapping[int, type[Any]], late: Mapping[int, str] = EMPTY) -> None:
        self._types = dict(types)
        self._numbers: dict[type[Any], int] = {cls: kind for kind, cls in types.items()}
        self._late = late

    def types(self) -> dict[int, type[Any]]:
        """Return all classes by their numbers."""
        for kind, place in self._late.items():
            module, _, name = place.rpartition(".")
            self._types[kind] = getattr(import_module(module), name)
        self._late = EMPTY
        self._numbers = {cls: kind for kind, cls in self._types.items()}
        return dict(sorted(self._types.items()))

    @property
    def numbers(self) -> dict[type[Any], int]:
        """The numbers of all classes."""
        return {cls: kind for kind, cls in self.types().items()}

    def _plain(self, message: Any) -> list[Any]:
        cls = type(message)
        if cls not in self._numbers:
            self.types()
        return [VERSION, self._numbers[cls], encoder_of(cls)(message)]

    def _message_untrusted(self, plain: Any) -> Any:
        if type(plain) is not list or len(plain) < 3:
            raise BadMessage("not [version, kind, fields]")
        version, kind, fields = plain[:3]
        if type(version) is not int or version < VERSION_MIN:
            raise BadMessage(
                f"version {version!r:.20}; {VERSION_MIN} is the oldest understood here"
            )
        if type(kind) is int and kind in self._late:
            self.types()
        cls = self._types.get(kind) if type(kind) is int else None
        if cls is None:
            raise BadMessage(f"kind {kind!r:.20} is not known here")
        return decoder_of(cls)(fields)

    def encode(self, message: Any) -> bytes:
        """Return the body of *message*, an instance of one of the classes."""
        body: bytes = msgpack.packb(self._plain(message), buf_size=PACK_BYTES)
        return body

    def enclose(self, cls: type[Any], record: bytes) -> bytes:
        """Return the body of a message of *cls* that is packed already."""
        nil: bytes = msgpack.packb([VERSION, self._numbers[cls], None], buf_size=PACK_BYTES)
        return nil[:-1] + record

    def decode_untrusted(self, body: bytes | memoryview) -> Any:
        """Return the message in *body*. Raises BadMessage."""
        return self._message_untrusted(plain_untrusted(body))

    def encode_many(self, messages: Sequence[Any]) -> bytes:
        """Return one body that holds all of *messages*, in order."""
        plain = [self._plain(message) for message in messages]
        body: bytes = msgpack.packb(plain, buf_size=PACK_BYTES)
        return body

    def decode_many_untrusted(self, body: bytes | memoryview) -> list[Any]:
        """Return the messages in *body*, but for kinds of a newer peer. Raises BadMessage."""
        plain = plain_untrusted(body)
        if type(plain) is not list or len(plain) > DATAGRAM_MESSAGES_MAX:
            raise BadMessage("not a list of messages")
        messages = []
        for item in plain:
            newer = type(item) is list and len(item) > 1 and type(item[1]) is int
            if newer and item[1] not in self._types and item[1] not in self._late:
                continue
            messages.append(self._message_untrusted(item))
        return messages


#: What only managers say to each other: a worker never loads Raft.
_OF_MANAGERS: dict[int, str] = {
    1: "raft.messages.AppendEntries",
    2: "raft.messages.AppendReply",
    3: "raft.messages.Heartbeat",
    4: "raft.messages.HeartbeatReply",
    5: "raft.messages.RequestVote",
    6: "raft.messages.VoteReply",
    7: "raft.messages.InstallSnapshot",
    8: "raft.messages.TimeoutNow",
    9: "raft.messages.TransferLeadership",
    10: "raft.messages.ReadRequest",
    11: "raft.messages.ReadReply",
    12: "raft.messages.Propose",
    14: "raft.snapshots.SnapshotHeader",
}
_TYPES: dict[int, type[Any]] = {
    # beside raft's
    13: session.RaftHello,
    15: session.SnapshotReceipt,
    16: session.SnapshotHeld,
    # swim
    32: swim.Ping,
    33: swim.Ack,
    34: swim.PingReq,
    35: swim.Nack,
    36: swim.Alive,
    37: swim.Suspect,
    38: swim.Dead,
    39: swim.Left,
    40: swim.UserEvent,
    41: swim.SyncDigest,
    42: swim.SyncRecords,
    # sessions
    64: session.Hello,
    65: session.Welcome,
    66: session.Redirect,
    67: session.Assign,
    68: session.Ack,
    69: session.Status,
    70: session.Images,
    71: session.Heartbeat,
    72: session.Probe,
    73: session.Probed,
    74: session.Farewell,
    75: session.BlobRequest,
    76: session.BlobAnswer,
    77: session.CloneNotice,
    78: session.CloneVerdict,
    # the certificate authority
    96: identity.TrustRequest,
    97: identity.TrustAnswer,
    98: identity.JoinRequest,
    99: identity.Issued,
    100: identity.JoinPending,
    101: identity.JoinRefused,
    102: identity.RenewRequest,
    103: identity.RemovedRequest,
    104: identity.Removed,
}
_kinds = Kinds(_TYPES, _OF_MANAGERS)
all_types = _kinds.types
encode = _kinds.encode
enclose = _kinds.enclose
encode_many = _kinds.encode_many
decode_untrusted = _kinds.decode_untrusted
decode_many_untrusted = _kinds.decode_many_untrusted
