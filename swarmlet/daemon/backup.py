"""Backs up a swarm's state with one manager's identity, and restores a host from that backup.

`swarmlet restore` makes that manager of it, on this machine or another one: the same node, with the
state as it was. Nodes that live on know it, and come back to it. It holds the keys of the cluster
and all secrets, so a passphrase seals it.

    swarmlet-backup 2
    {"cluster": …, "node": …, "name": …, "at": …, "salt": …}
    frames, each a length of 4 bytes and a sealed piece: a Content, the state's pieces, an empty one

Each seal covers the two lines and the frame's number, so a frame cannot be changed, moved or left
out, and neither writer nor reader holds more than one piece. Format 1 has a single seal after the
two lines, with the state in its Content.
"""

from __future__ import annotations

import base64
import json
import os
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import asdict, replace
from itertools import chain, count
from typing import IO, TYPE_CHECKING

import trio
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from raft.repair import begin_from_backup
from swarmlet.api.backend import Restored, RestoreRequest
from swarmlet.api.fleet.processclient import ask_hub
from swarmlet.api.fleet.records import credentials_of
from swarmlet.cluster.session import RESTORE_GAP, ManagerView
from swarmlet.cluster.state import (
    SCHEMA,
    ClusterState,
    decode_snapshot_untrusted,
    encode_snapshot,
)
from swarmlet.cluster.store import NotLeader
from swarmlet.daemon.config import RAFT_FOLDER, Membership, Settings
from swarmlet.daemon.joining import find_reach, open_journal
from swarmlet.daemon.logkeys import keys_for_raft
from swarmlet.daemon.manager import new_epoch
from swarmlet.daemon.quorum import votes_missed_by
from swarmlet.daemon.raftlog import cluster_bytes
from swarmlet.engine.volumes.store import Volumes
from swarmlet.http.exchange import ApiError
from swarmlet.identity import (
    CertificateAuthority,
    Credentials,
    KeyPair,
    NodeCertificate,
    Role,
    Vault,
    accept,
)
from swarmlet.identity.credentials import joining_context
from swarmlet.identity.keys import BadKey
from swarmlet.identity.rotation import Phase
from swarmlet.identity.sealing import BadSeal, open_untrusted, seal
from swarmlet.manager import restores
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.rootrotation import authority_of, trust_of
from swarmlet.model import Node as NodeRow
from swarmlet.model import NodeId, Table
from swarmlet.model import Role as NodeRole
from swarmlet.model.replicatedvolumes import named_mounts
from swarmlet.model.restores import MODE_REQUIRED, REHEARSAL_FOLDER
from swarmlet.transport import Protocol
from swarmlet.transport.dial import dial
from swarmlet.upgrade.layout import usable_level
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node

MAGIC, MAGIC_1 = b"swarmlet-backup 2\n", b"swarmlet-backup 1\n"
HEAD_BYTES_MAX = 4096
#: Of the state in one frame, and of a frame with its seal.
PIECE_BYTES, FRAME_BYTES_MAX = 1 << 20, 2 << 20
#: As much as a manager takes from its leader (raft/snapshots.py).
STATE_BYTES_MAX = 1 << 30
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
    state: bytes  # as in a snapshot of Raft's; empty in format 2, where frames follow
    schema: int


@dataclass(frozen=True, slots=True)
class Backup:
    node: NodeId
    key: KeyPair
    boot: int
    state: ClusterState


async def back_up(node: Node, name: str, phrase: str) -> tuple[Iterator[bytes], str]:
    """Return the pieces of a backup of the manager *node*, and why it may be old, if it may."""
    manager = node.manager
    assert manager is not None
    doubt = manager.fault or votes_missed_by(node)
    if not doubt:
        try:
            await manager.wait_current()
        except NotLeader as exc:
            doubt = str(exc)
    state = manager.store.state
    size = await trio.to_thread.run_sync(lambda: sum(map(len, encode_snapshot(state))))
    if size > STATE_BYTES_MAX:
        raise Conflicting(
            f"the swarm's state has {size} bytes, and `swarmlet restore` takes at most "
            f"{STATE_BYTES_MAX}: remove configs, secrets or services that are not needed"
        )
    key, boot = node.credentials.key, node.journal.number("boot")
    pieces = write_backup(
        state,
        key=key,
        node=node.id,
        name=name,
        boot=boot,
        schema=usable_level(SCHEMA),
        phrase=phrase,
    )
    return pieces, doubt


def write_backup(
    state: ClusterState, *, key: KeyPair, node: str, name: str, boot: int, schema: int, phrase: str
) -> Iterator[bytes]:
    """Yield the file in pieces. Each takes a moment: ask for them in a thread."""
    assert state.cluster is not None
    salt = os.urandom(16)
    head = {
        "cluster": state.cluster.id,
        "node": node,
        "name": name,
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "salt": base64.b64encode(salt).decode(),
    }
    begin, secret = MAGIC + json.dumps(head).encode() + b"\n", _key(phrase, salt)
    yield begin
    pieces = (
        piece[at : at + PIECE_BYTES]
        for piece in encode_snapshot(state)
        for at in range(0, len(piece), PIECE_BYTES)
    )
    content = pack(Content(node, key.pem, boot, b"", schema))
    for number, piece in enumerate(chain([content], pieces, [b""])):
        sealed = seal(secret, piece, begin + number.to_bytes(8))
        yield len(sealed).to_bytes(4) + sealed


def read_backup_untrusted(file: IO[bytes], phrase: str, *, schema: int) -> Backup:
    """Return what write_backup() wrote. Blocks: call it in a thread.

    Raises:
        BadRequest: it is not a backup, or damaged, or the passphrase is another one.
    """
    magic = file.read(len(MAGIC))
    if magic not in (MAGIC, MAGIC_1):
        raise BadRequest("the file is not a backup that `swarmlet backup` of this release made")
    try:
        head = file.readline(HEAD_BYTES_MAX)
        secret = _key(phrase, base64.b64decode(json.loads(head)["salt"]))
        if magic == MAGIC:
            pieces = _open_frames(file, secret, magic + head)
        else:
            sealed = file.read(STATE_BYTES_MAX)
            pieces = iter([open_untrusted(secret, sealed, magic + head)])
        content = unpack_untrusted(Content, next(pieces, b""))
        if content.schema > schema:
            raise BadRequest("the backup is of a newer release of swarmlet: install that one first")
        state = decode_snapshot_untrusted(chain([content.state], pieces))
        if state.cluster is None:
            raise BadMessage("there is no cluster in it")
        key = KeyPair.from_pem_untrusted(content.key)
        return Backup(NodeId(content.node), key, content.boot, state)
    except BadSeal:
        raise BadRequest("the passphrase is not the backup's, or the file is damaged") from None
    except (BadMessage, BadKey, ValueError, KeyError, TypeError, RecursionError) as exc:
        raise BadRequest(f"the backup cannot be read: {exc}") from None


def _open_frames(file: IO[bytes], secret: bytes, begin: bytes) -> Iterator[bytes]:
    """Yield the pieces up to the empty one that ends the file. Raises BadSeal, BadMessage."""
    for number in count():
        size = int.from_bytes(file.read(4))
        if size > FRAME_BYTES_MAX:
            raise BadMessage(f"frame {number} is damaged")
        if len(sealed := file.read(size)) < max(size, 1):
            raise BadMessage("it is cut short; copy it again")
        if not (piece := open_untrusted(secret, sealed, begin + number.to_bytes(8))):
            return
        yield piece


def _key(phrase: str, salt: bytes) -> bytes:
    return Scrypt(salt=salt, length=32, n=COST, r=BLOCK, p=LANES).derive(phrase.encode())


# Make this host the manager whose backup is given, with the whole state of its swarm.
#
# A shell. To the swarm it is that manager after a recovery: it goes on alone, the nodes that live
# on come back to it, and those that were managers as well are workers until they are promoted
# again.


#: Seconds for a manager named in the backup to answer.
KNOCK_SECONDS = 3.0
#: And for the hub, which asks the site in turn.
HUB_SECONDS = 20.0


def describe(backup: Backup) -> Restored:
    schedules = backup.state.rows(Table.BACKUP_SCHEDULE).values()
    return Restored(node=backup.node, excluded=tuple(it for s in schedules for it in s.excluded))


async def as_requested(
    backup: Backup, request: RestoreRequest, settings: Settings, volumes: Volumes
) -> Backup:
    """Return *backup* as a rehearsal or a take-over. Raises Conflicting, ApiError."""
    state = backup.state
    if request.rehearses:
        here = await trio.to_thread.run_sync(volumes.all)
        for service in state.services.values():
            for name in (mount.source for mount in named_mounts(service.spec.task)):
                if name in here and "device" in here[name].options:
                    raise Conflicting(
                        f"volume {name} of this host is a share or a disk, to which the rehearsal "
                        "would write; remove the volume, or rehearse on another host"
                    )
        kept = here.keys() if request.kept is None else request.kept
        root = str(settings.state_dir / REHEARSAL_FOLDER)
        state = restores.rehearsing(state, backup.node, root=root, restored=here, kept=kept)
        return replace(backup, state=_with_own_keys(state))
    if not request.takes_over and (outside := restores.reaching_outside(state)):
        raise ApiError(
            MODE_REQUIRED,
            f"this swarm reaches outside its hosts, with {', '.join(outside)}. Give --rehearse to "
            "try the backup out with all that turned off, or --take-over to replace the original",
        )
    if not request.force:
        await _refuse_beside_managers(state)
    after = max(request.after, await _ask_hub(state, force=request.force))
    state = restores.taking_over(state, after=after, now=time.time(), pause=request.pauses_backups)
    return replace(backup, state=state)


def _with_own_keys(state: ClusterState) -> ClusterState:
    """So that no node of the original accepts a rehearsal, whatever address it may come by."""
    cluster = state.cluster
    assert cluster is not None
    root = CertificateAuthority.create(cluster.id, now=time.time())
    cluster = replace(
        cluster,
        ca_certificate=root.certificate,
        ca_key=root.key.pem,
        roots=None,
        gossip_keys=tuple(replace(it, key=os.urandom(len(it.key))) for it in cluster.gossip_keys),
    )
    return replace(state, tables={**state.tables, Table.CLUSTER: {cluster.id: cluster}})


async def _ask_hub(state: ClusterState, *, force: bool) -> int:
    """Return the last take-over that the hub knows of. Raises Conflicting if the site is alive.

    A site does not depend on its hub, so one that cannot be asked prevents nothing.
    """
    fleet = state.find(Table.FLEET, "fleet")
    if fleet is None or not fleet.site:
        return 0
    try:
        answer = await ask_hub(credentials_of(fleet), {"Action": "probe"}, HUB_SECONDS)
    except ApiError:
        return 0
    if answer["Alive"] and not force:
        raise Conflicting(
            f"the site {fleet.site} is still connected to its hub. Try the backup out with "
            "--rehearse, shut the site down first, or replace it all the same with --force"
        )
    return int(answer["Takeover"])


async def restore_cluster(
    backup: Backup, request: RestoreRequest, settings: Settings, vault: Vault
) -> tuple[Membership, Credentials, None]:
    """Lay down what a Node begins its life with: the identity, the log, and its numbers."""
    listen, advertise = request.listen, request.advertise
    if request.rehearses:
        listen = advertise = restores.LOOPBACK
    reach = await find_reach(settings, listen, advertise, None)
    state = _signed_by_newest_root(backup.state)
    cluster = state.cluster
    assert cluster is not None
    node = backup.node
    if request.force:  # else the node would open its session with the original, at its old address
        own = state.nodes[node]
        own = replace(own, facts=replace(own.facts, address=reach.advertise, port=reach.port))
        nodes = {**state.rows(Table.NODE), node: own}
        state = replace(state, tables={**state.tables, Table.NODE: nodes})

    def lay_down() -> Credentials:
        vault.adopt_key(backup.key)
        leaf = authority_of(cluster).issue(
            backup.key.public_key,
            node=node,
            role=Role.MANAGER,
            now=time.time(),
            lifetime=cluster.spec.certificate_life,
        )
        trust = trust_of(cluster)
        # With the crosses, for nodes that were off when the root changed.
        vault.store_pending((leaf, *trust.crosses), trust)
        credentials = vault.promote_pending()
        with closing(open_journal(settings.state_dir, vault)) as journal:
            journal.set_number("boot", backup.boot + BOOTS_SINCE)
        view = ManagerView(node=node, address=reach.advertise, port=reach.port, epoch=new_epoch())
        begin_from_backup(
            settings.state_dir / RAFT_FOLDER,
            keys_for_raft(vault),
            cluster_bytes(cluster.id),
            encode_snapshot(state),
            index=index_after_restore(state.index, time.time()),
            context=pack(view),
        )
        return credentials

    credentials = await trio.to_thread.run_sync(lay_down)
    membership = Membership(cluster=cluster.id, node=node, settings=settings.where, **asdict(reach))
    return membership, credentials, None


async def _refuse_beside_managers(state: ClusterState) -> None:
    """Raise Conflicting if a manager of the swarm answers where the backup has one."""
    cluster = state.cluster
    assert cluster is not None
    context = joining_context(Protocol.CA, trust_of(cluster))
    answering: list[str] = []

    async def knock(row: NodeRow) -> None:
        def check(certificate: NodeCertificate) -> None:
            accept(certificate, floor=0.0, cluster=cluster.id, role=Role.MANAGER)
            answering.append(f"{row.facts.hostname} ({row.facts.address})")

        with suppress(OSError):
            where = row.facts.address, row.facts.port
            stream, _ = await dial(where, context, Protocol.CA, check=check, within=KNOCK_SECONDS)
            await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        for row in state.nodes.values():
            if NodeRole.MANAGER in (row.role, row.spec.role) and row.facts.address:
                nursery.start_soon(knock, row)
    if answering:
        raise Conflicting(
            f"the swarm of this backup still has a manager at {', '.join(sorted(answering))}, and "
            "a restore would make a second swarm. Join this host to it; if it has no leader, run "
            "`swarmlet recover` there. Try the backup out with --rehearse. To go back to it all "
            "the same, first run `swarmlet leave --force` on each manager, or give --force"
        )


def _signed_by_newest_root(state: ClusterState) -> ClusterState:
    """Take the next step of a rotation whose new root did not sign yet when the backup was made.

    The nodes may have retired the old root since. Those that know no other follow the cross.
    """
    cluster = state.cluster
    if cluster is None or (roots := cluster.roots) is None or roots.phase != Phase.DISTRIBUTE:
        return state
    cluster = replace(
        cluster,
        ca_certificate=roots.active[-1],
        ca_key=roots.successor_key,
        roots=replace(roots, phase=Phase.REISSUE.value, since=time.time(), successor_key=b""),
    )
    return replace(state, tables={**state.tables, Table.CLUSTER: {cluster.id: cluster}})
