"""The first manager of a cluster, and the log that each later one begins with.

A shell. Loaded by managers only: workers need nothing of Raft.
"""

from __future__ import annotations

import time
from dataclasses import asdict

import trio

from raft.replica import Replica
from swarmlet.api.backend import InitRequest
from swarmlet.daemon.config import RAFT_FOLDER, Membership, Settings
from swarmlet.daemon.joining import adopt_identity, find_data_path, find_reach, storable_name
from swarmlet.daemon.logkeys import keys_for_raft
from swarmlet.daemon.raftlog import cluster_bytes
from swarmlet.identity import (
    CertificateAuthority,
    Credentials,
    Role,
    TrustBundle,
    Vault,
    new_cluster_id,
    node_id_of,
)
from swarmlet.manager.control import settle_gossip
from swarmlet.model import ClusterSpec, NodeId, NodeSpec
from swarmlet.model import Role as NodeRole
from swarmlet.model.validation import check_cluster
from swarmlet.swim.settings import read_settings
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Founding:
    """What the first manager writes into the empty store."""

    spec: ClusterSpec
    ca_certificate: bytes
    ca_key: bytes
    node: NodeId
    node_spec: NodeSpec
    public_key: bytes
    data_path_port: int


async def found_cluster(
    request: InitRequest, settings: Settings, vault: Vault
) -> tuple[Membership, Credentials, Founding]:
    """Make a cluster's CA, and the identity and the log of its first manager."""
    check_cluster(request.spec)
    name = storable_name(request.name)
    spec = settle_gossip(request.spec, ClusterSpec(), read_settings)
    reach = await find_reach(settings, request.listen, request.advertise, None)
    data_address, data_card = await find_data_path(request.data_path, request.listen, reach)
    now = time.time()
    cluster = new_cluster_id()
    authority = CertificateAuthority.create(cluster, now=now)
    vault.begin()
    key = await trio.to_thread.run_sync(vault.pending_key)
    node = NodeId(node_id_of(key.public_key))
    leaf = authority.issue(
        key.public_key,
        node=node,
        role=Role.MANAGER,
        now=now,
        lifetime=spec.certificate_life,
    )
    trust = TrustBundle(roots=(authority.certificate,))
    credentials = await adopt_identity(vault, (leaf,), trust)
    keys, folder = keys_for_raft(vault), settings.state_dir / RAFT_FOLDER
    await trio.to_thread.run_sync(Replica.bootstrap, folder, keys, cluster_bytes(cluster))
    founding = Founding(
        spec=spec,
        ca_certificate=authority.certificate,
        ca_key=authority.key.pem,
        node=node,
        node_spec=NodeSpec(role=NodeRole.MANAGER, availability=request.availability),
        public_key=key.public_key,
        data_path_port=request.data_path_port or settings.data_path_port,
    )
    membership = Membership(
        cluster=cluster,
        node=node,
        settings=settings.where,
        data_address=data_address,
        data_card=data_card,
        name=name,
        **asdict(reach),
    )
    return membership, credentials, founding
