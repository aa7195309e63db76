"""Make this host the manager whose backup is given, with the whole state of its swarm.

A shell. To the swarm it is that manager after a recovery: it goes on alone, the nodes that live on
come back to it, and those that were managers as well are workers until they are promoted again.
"""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import asdict, replace

import trio

from raft.repair import begin_from_backup
from swarmlet.codec import pack
from swarmlet.daemon.backup import BOOTS_SINCE, Backup, index_after_restore
from swarmlet.daemon.config import RAFT_FOLDER, Membership, Settings
from swarmlet.daemon.joining import find_reach, open_journal
from swarmlet.daemon.logkeys import keys_for_raft
from swarmlet.daemon.manager import cluster_bytes, new_epoch
from swarmlet.identity import Credentials, Role, Vault
from swarmlet.identity.rotation import Phase
from swarmlet.manager.rootrotation import authority_of, trust_of
from swarmlet.model import Table
from swarmlet.session import ManagerView
from swarmlet.state import ClusterState, encode_snapshot


async def restore_cluster(
    backup: Backup, *, listen: str, advertise: str, settings: Settings, vault: Vault
) -> tuple[Membership, Credentials, None]:
    """Lay down what a Node begins its life with: the identity, the log, and its numbers."""
    reach = await find_reach(settings, listen, advertise, None)
    state = _signed_by_newest_root(backup.state)
    cluster = state.cluster
    assert cluster is not None
    node = backup.node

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
