"""The swarm's record as JSON, and the certificates that nodes trust. Pure."""

from __future__ import annotations

import base64
from typing import Any

from swarmlet.api.convert.swarm import write_cluster_spec
from swarmlet.docker.times import timestamp
from swarmlet.manager.rootrotation import RootInfo, is_rotating, newest_root
from swarmlet.model import Cluster


def write_cluster(cluster: Cluster) -> dict[str, Any]:
    """What all may see: no key, no token."""
    root = newest_root(cluster)
    return {
        "ID": cluster.id,
        "Version": {"Index": cluster.version},
        "CreatedAt": timestamp(cluster.created_at),
        "UpdatedAt": timestamp(cluster.updated_at),
        "Spec": write_cluster_spec(cluster.spec),
        "TLSInfo": write_tls_info(root, root),
        "RootRotationInProgress": is_rotating(cluster),
        "DefaultAddrPool": list(cluster.spec.pools),
        "SubnetSize": cluster.spec.subnet_bits,
        "DataPathPort": cluster.data_path_port,
    }


def write_tls_info(trusted: RootInfo, issuer: RootInfo) -> dict[str, str]:
    return {
        "TrustRoot": trusted.pem,
        "CertIssuerSubject": base64.b64encode(issuer.subject).decode(),
        "CertIssuerPublicKey": base64.b64encode(issuer.public_key).decode(),
    }
