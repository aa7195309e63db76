"""The swarm's CA for web sites, which signs the ingress's certificates where no ACME CA can.

It has nothing in common with the nodes' CA. People install its root in browsers, which must not
make them trust nodes, and no node accepts what it signs.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

#: The root's dates do not depend on the clock, which may say 1970 at a site without internet.
ROOT_START, ROOT_END = datetime(1970, 1, 1, tzinfo=UTC), datetime(2099, 12, 31, tzinfo=UTC)
#: Apple's clients refuse more than 825 days. A year outlasts long times without a leader.
LIFETIME = timedelta(days=365)
#: For clients whose clocks are behind, or in another time zone by mistake.
BACKDATED = timedelta(days=1)
COMMON_NAME_MAX = 64


def new_key() -> bytes:
    """Return a private key of P-256, which all browsers and ACME CAs take, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def new_root(swarm: str) -> tuple[bytes, bytes]:
    """Return a root for the swarm with this id, and its key, as PEM."""
    pem = new_key()
    key, name = load_key(pem), name_of(f"swarmlet ingress CA {swarm[:12]}")
    root = (
        begin(name, name, key.public_key(), ROOT_START, ROOT_END)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(is_root=True), critical=True)
        .sign(key, SHA256())
    )
    return root.public_bytes(Encoding.PEM), pem


def sign(root_pem: bytes, root_key_pem: bytes, hosts: Sequence[str], now: float) -> bytes:
    """Return a certificate for *hosts*, which may be wildcards or addresses, with its key."""
    root, root_key = x509.load_pem_x509_certificate(root_pem), load_key(root_key_pem)
    pem, start = new_key(), max(datetime.fromtimestamp(now, UTC) - BACKDATED, ROOT_START)
    subject = name_of(hosts[0] if len(hosts[0]) <= COMMON_NAME_MAX else "swarmlet ingress")
    issuer_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(root_key.public_key())
    certificate = (
        begin(root.subject, subject, load_key(pem).public_key(), start, start + LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(is_root=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName(map(_general_name, hosts)), critical=False)
        .add_extension(issuer_key, critical=False)
        .sign(root_key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM) + pem


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = load_pem_private_key(pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key


def name_of(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def begin(
    issuer: x509.Name,
    subject: x509.Name,
    public: ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey,
    start: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(
        issuer, subject, public, x509.random_serial_number(), start, end
    )
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def _usage(*, is_root: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_root,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_root,
        crl_sign=is_root,
        encipher_only=False,
        decipher_only=False,
    )
