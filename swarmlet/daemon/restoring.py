"""Make this host the manager whose backup is given, with the whole state of its swarm.

A shell. To the swarm it is that manager after a recovery: it goes on alone, the nodes that live on
come back to it, and those that were managers as well are workers until they are promoted again.
"""

from __future__ import annotations

import time
from contextlib import closing, suppress
from dataclasses import asdict, replace

import trio

from raft.repair import begin_from_backup
from swarmlet.cluster.session import ManagerView
from swarmlet.cluster.state import ClusterState, encode_snapshot
from swarmlet.daemon.backup import BOOTS_SINCE, Backup, index_after_restore
from swarmlet.daemon.config import RAFT_FOLDER, Membership, Settings
from swarmlet.daemon.joining import find_reach, open_journal
from swarmlet.daemon.logkeys import keys_for_raft
from swarmlet.daemon.manager import cluster_bytes, new_epoch
from swarmlet.identity import Credentials, NodeCertificate, Role, Vault, accept
from swarmlet.identity.credentials import joining_context
from swarmlet.identity.rotation import Phase
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.rootrotation import authority_of, trust_of
from swarmlet.model import Node, Table
from swarmlet.model import Role as NodeRole
from swarmlet.transport import Protocol
from swarmlet.transport.dial import dial
from swarmlet.util.codec import pack

#: Seconds for a manager named in the backup to answer.
KNOCK_SECONDS = 3.0


async def restore_cluster(
    backup: Backup, *, listen: str, advertise: str, settings: Settings, vault: Vault
) -> tuple[Membership, Credentials, None]:
    """Lay down what a Node begins its life with: the identity, the log, and its numbers."""
    reach = await find_reach(settings, listen, advertise, None)
    state = _signed_by_newest_root(backup.state)
    cluster = state.cluster
    assert cluster is not None
    node = backup.node
    await _refuse_beside_managers(state)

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

    async def knock(row: Node) -> None:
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
            "`swarmlet recover` there. To go back to the backup all the same, first run `swarmlet "
            "leave --force` on each manager"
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
