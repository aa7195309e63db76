"""A backup of the swarm: all that its managers agreed on, and the identity of one of them.

`swarmlet restore` makes that manager of it, on this machine or another one: the same node, with the
state as it was. Nodes that live on know it, and come back to it. It holds the keys of the cluster
and all secrets, so a passphrase seals it.

    swarmlet-backup 1
    {"cluster": …, "node": …, "name": …, "at": …, "salt": …}
    the sealed rest: a Content
"""

from __future__ import annotations

import base64
import json
import os
import time
from functools import partial
from typing import TYPE_CHECKING

import trio
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from swarmlet.cluster.session import RESTORE_GAP
from swarmlet.cluster.state import (
    SCHEMA,
    ClusterState,
    decode_snapshot_untrusted,
    encode_snapshot,
)
from swarmlet.cluster.store import NotLeader
from swarmlet.daemon.quorum import votes_missed_by
from swarmlet.identity import KeyPair
from swarmlet.identity.keys import BadKey
from swarmlet.identity.sealing import BadSeal, open_untrusted, seal
from swarmlet.manager.errors import BadRequest
from swarmlet.model import NodeId
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node

MAGIC = b"swarmlet-backup 1\n"
HEAD_BYTES_MAX = 4096
#: Scrypt's cost: a tenth of a second on a server, and 32 MiB.
COST, BLOCK, LANES = 2**15, 8, 1
#: Starts of the daemon, and entries of the log, that may have come between backup and restore.
#: Other nodes have seen them, and heed no lower numbers.
BOOTS_SINCE, ENTRIES_SINCE = 1_000_000, 1_000_000_000
#: A restored log begins at an index that grows with the clock from 2026 on, so that of two restores
#: the later one is ahead, whichever backup it is of. JavaScript's numbers hold it for fifty years.
FIRST_SECOND, INDEXES_A_SECOND, INDEX_MAX = 1_767_225_600, RESTORE_GAP // 2, 2**53 - 10**14


def index_after_restore(index: int, now: float) -> int:
    """Return where the log begins that is made of a backup at *index*."""
    by_clock = min(int(now - FIRST_SECOND) * INDEXES_A_SECOND, INDEX_MAX)
    return max(index + ENTRIES_SINCE, by_clock)


@dataclass(frozen=True, slots=True)
class Content:
    """*boot* is the number of the node's last start before the backup."""

    node: str
    key: bytes  # the node's, PEM
    boot: int
    state: bytes  # as in a snapshot of Raft's
    schema: int


@dataclass(frozen=True, slots=True)
class Backup:
    node: NodeId
    key: KeyPair
    boot: int
    state: ClusterState


async def back_up(node: Node, name: str, phrase: str) -> tuple[bytes, str]:
    """Return a backup of the manager *node*, and why it may be old, if it may."""
    manager = node.manager
    assert manager is not None
    doubt = manager.fault or votes_missed_by(node)
    if not doubt:
        try:
            await manager.wait_current()
        except NotLeader as exc:
            doubt = str(exc)
    write = partial(
        write_backup,
        manager.store.state,
        key=node.credentials.key,
        node=node.id,
        name=name,
        boot=node.journal.number("boot"),
        schema=SCHEMA,
        phrase=phrase,
    )
    return await trio.to_thread.run_sync(write), doubt


def write_backup(
    state: ClusterState, *, key: KeyPair, node: str, name: str, boot: int, schema: int, phrase: str
) -> bytes:
    """Return the file. Takes a moment: call it in a thread."""
    assert state.cluster is not None
    salt = os.urandom(16)
    head = {
        "cluster": state.cluster.id,
        "node": node,
        "name": name,
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "salt": base64.b64encode(salt).decode(),
    }
    begin = MAGIC + json.dumps(head).encode() + b"\n"
    content = Content(node, key.pem, boot, b"".join(encode_snapshot(state)), schema)
    return begin + seal(_key(phrase, salt), pack(content), begin)


def read_backup_untrusted(data: bytes, phrase: str, *, schema: int) -> Backup:
    """Return what write_backup() wrote. Takes a moment: call it in a thread.

    Raises:
        BadRequest: it is not a backup, or damaged, or the passphrase is another one.
    """
    head_end = data.find(b"\n", len(MAGIC), HEAD_BYTES_MAX) + 1
    if not data.startswith(MAGIC) or not head_end:
        raise BadRequest("the file is not a backup that `swarmlet backup` of this release made")
    try:
        salt = base64.b64decode(json.loads(data[len(MAGIC) : head_end])["salt"])
        content = unpack_untrusted(
            Content, open_untrusted(_key(phrase, salt), data[head_end:], data[:head_end])
        )
        if content.schema > schema:
            raise BadRequest("the backup is of a newer release of swarmlet: install that one first")
        state = decode_snapshot_untrusted(content.state)
        if state.cluster is None:
            raise BadMessage("there is no cluster in it")
        key = KeyPair.from_pem_untrusted(content.key)
        return Backup(NodeId(content.node), key, content.boot, state)
    except BadSeal:
        raise BadRequest("the passphrase is not the backup's, or the file is damaged") from None
    except (BadMessage, BadKey, ValueError, KeyError, TypeError) as exc:
        raise BadRequest(f"the backup cannot be read: {exc}") from None


def _key(phrase: str, salt: bytes) -> bytes:
    return Scrypt(salt=salt, length=32, n=COST, r=BLOCK, p=LANES).derive(phrase.encode())
