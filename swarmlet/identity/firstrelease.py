"""The gates that the first release exported, for programs that use them. The daemon uses Gate."""

from __future__ import annotations

from collections.abc import Callable

from swarmlet.identity.admission import Admitted, KnownNode, Rights, admit, ended
from swarmlet.identity.certificates import NodeCertificate
from swarmlet.identity.credentials import Credentials
from swarmlet.identity.gate import ClusterClock, Gate
from swarmlet.identity.trust import TrustBundle
from swarmlet.quickclass import dataclass

StoreGate = Gate


@dataclass(frozen=True)
class CertificateGate:
    """A gate without a list of nodes. It admits a removed node until its certificate expires."""

    credentials: Callable[[], Credentials]
    clock: ClusterClock

    @property
    def floor(self) -> float:
        return self.clock.floor

    def admit(self, certificate: NodeCertificate) -> Admitted:
        own, now = self.credentials(), self.clock.now()
        return admit_unlisted(
            certificate, now=now, floor=self.floor, trust=own.trust, cluster=own.cluster
        )


def admit_unlisted(
    certificate: NodeCertificate, *, now: float, floor: float, trust: TrustBundle, cluster: str
) -> Admitted:
    """Return the rights of a caller by its certificate alone, or raise Refused."""
    known = KnownNode(role=certificate.role, public_keys=(certificate.public_key,))
    admitted = admit(certificate, now=now, floor=floor, known=known, trust=trust, cluster=cluster)
    if admitted.rights is not Rights.FULL:
        raise ended(certificate.node)
    return admitted
