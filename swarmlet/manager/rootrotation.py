"""The cluster's root certificate: who trusts what, and how another one takes its place.

Pure. identity/rotation.py has the phases and the reasons for them; here they are steps of the
cluster's record, and what the leader knows of the nodes decides when the next one is due.
"""

from __future__ import annotations

import dataclasses
from functools import lru_cache

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from swarmlet.cluster.session import TrustView
from swarmlet.identity import CertificateAuthority, KeyPair, TrustBundle
from swarmlet.identity.certificates import digest_of, load_untrusted
from swarmlet.identity.rotation import NodeTrust, Phase, Rotation, advance, begin
from swarmlet.identity.trust import pem_of
from swarmlet.manager.clustersteps import Step, knows
from swarmlet.manager.view import View
from swarmlet.model import Cluster, Node, NodeState, Roots
from swarmlet.util.records import dataclass


def authority_of(cluster: Cluster) -> CertificateAuthority:
    """The root that signs, with its private key."""
    return CertificateAuthority(cluster.ca_certificate, KeyPair.from_pem_untrusted(cluster.ca_key))


def trust_of(cluster: Cluster) -> TrustBundle:
    """What every node is told to trust."""
    return _rotation_of(cluster).bundle


def trust_view(cluster: Cluster) -> TrustView:
    bundle = trust_of(cluster)
    return TrustView(
        roots=bundle.roots,
        crosses=bundle.crosses,
        retired=bundle.retired,
        version=bundle.version,
        signer=digest_of(cluster.ca_certificate),
    )


def begun(
    cluster: Cluster, successor: CertificateAuthority, *, now: float, compromised: bool = False
) -> Cluster:
    """Return *cluster* on its way to *successor*. With *compromised* the present root is to lose
    all trust as soon as the connected nodes have moved.

    Raises:
        RotationRefused: another rotation is under way.
    """
    cross = authority_of(cluster).cross_sign(successor.certificate, now=now)
    rotation = begin(
        _rotation_of(cluster), successor.certificate, cross, now=now, compromised=compromised
    )
    return _with(cluster, rotation, successor_key=successor.key.pem)


def next_step(view: View) -> Step:
    """Return the step that is due, one at a time."""
    cluster = view.state.cluster
    if cluster is None or cluster.roots is None:
        return Step()
    rotation = _rotation_of(cluster)
    nodes = [_trust_of_node(view, cluster, node) for node in view.state.nodes.values()]
    after = advance(rotation, nodes, now=view.now, led_for=view.led_for)
    if after == rotation:
        return Step()
    if after.signing == rotation.signing:
        changed = _with(cluster, after, successor_key=cluster.roots.successor_key)
    else:
        # From here on the private key of the old root has no use, and is nowhere any more.
        changed = dataclasses.replace(
            _with(cluster, after), ca_certificate=after.signing, ca_key=cluster.roots.successor_key
        )
    digest = digest_of(after.signing)[:16]
    return Step(
        dataclasses.replace(changed, updated_at=view.now),
        did=f"root certificate rotated phase={after.phase} signer={digest}",
    )


@dataclass(frozen=True, slots=True)
class RootInfo:
    """A root as people and Docker's client want to see it."""

    pem: str
    subject: bytes  # DER
    public_key: bytes  # SPKI, DER


#: Shown for a node that only a root from before a compromise has signed.
NOT_TRUSTED = RootInfo(pem="", subject=b"", public_key=b"")


def newest_root(cluster: Cluster) -> RootInfo:
    """The root that all nodes trust and are signed by, or soon will be."""
    return describe(trust_of(cluster).roots[-1])


def is_rotating(cluster: Cluster) -> bool:
    """Whether connected nodes still have to move to the newest root."""
    return _rotation_of(cluster).phase in (Phase.DISTRIBUTE, Phase.REISSUE)


def roots_of_node(view: View, cluster: Cluster, node: Node) -> tuple[RootInfo, RootInfo]:
    """The newest root that *node* trusts, as far as is known here, and the one that signed it."""
    bundle = trust_of(cluster)
    known = {digest_of(root): describe(root) for root in (*bundle.retired, *bundle.roots)}
    issuer = known.get(node.issuer, NOT_TRUSTED)
    return newest_root(cluster) if knows(view, node.id, cluster) else issuer, issuer


@lru_cache(maxsize=32)
def describe(root: bytes) -> RootInfo:
    certificate = load_untrusted(root)
    return RootInfo(
        pem=pem_of(root).decode(),
        subject=certificate.subject.public_bytes(),
        public_key=certificate.public_key().public_bytes(
            Encoding.DER, PublicFormat.SubjectPublicKeyInfo
        ),
    )


def _trust_of_node(view: View, cluster: Cluster, node: Node) -> NodeTrust:
    assert cluster.roots is not None
    return NodeTrust(
        node=node.id,
        connected=node.state is NodeState.READY,
        bundle_version=cluster.roots.version if knows(view, node.id, cluster) else 0,
        issuer=node.issuer,
    )


def _rotation_of(cluster: Cluster) -> Rotation:
    roots = cluster.roots
    if roots is None:
        only = cluster.ca_certificate
        return Rotation(bundle=TrustBundle(roots=(only,)), signing=only)
    return Rotation(
        bundle=TrustBundle(
            roots=roots.active,
            crosses=roots.crosses,
            retired=roots.retired,
            version=roots.version,
        ),
        signing=cluster.ca_certificate,
        phase=Phase(roots.phase),
        since=roots.since,
        leaving=roots.leaving,
        compromised=roots.compromised,
    )


def _with(cluster: Cluster, rotation: Rotation, successor_key: bytes = b"") -> Cluster:
    bundle = rotation.bundle
    roots = Roots(
        active=bundle.roots,
        crosses=bundle.crosses,
        retired=bundle.retired,
        version=bundle.version,
        phase=rotation.phase.value,
        since=rotation.since,
        leaving=rotation.leaving,
        compromised=rotation.compromised,
        successor_key=successor_key,
    )
    return dataclasses.replace(cluster, roots=roots)
