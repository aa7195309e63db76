"""The swarm's CA for web sites, which signs the ingress's certificates where no ACME CA can.

It has nothing in common with the nodes' CA. People install its root in browsers, which must not
make them trust nodes, and no node accepts what it signs. Its name constraints (RFC 5280,
4.2.1.10) keep whoever steals the key from posing as other sites to those browsers.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from ipaddress import ip_address, ip_network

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
#: Private, shared (RFC 6598), link-local and loopback addresses.
PRIVATE_NETWORKS = (
    *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16"),
    *("127.0.0.0/8", "fc00::/7", "fe80::/10", "::1/128"),
)


def new_key() -> bytes:
    """Return a private key of P-256, which all browsers and ACME CAs take, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def constraints_for(domains: Collection[str], hosts: Collection[str]) -> x509.NameConstraints:
    """Permit *domains*, the private addresses, and *hosts*, which may be wildcards or addresses."""
    networks, names = list(map(ip_network, PRIVATE_NETWORKS)), set(domains)
    for host in map(_general_name, hosts):
        if isinstance(host, x509.IPAddress):
            if not any(host.value in network for network in networks):
                networks.append(ip_network(host.value))
        elif not host.value.startswith("*.") or host.value.count(".") > 1:  # not all of .com
            names.add(host.value.removeprefix("*."))
    # A constraint covers all names below it, and a host may be called as a top-level domain is.
    bare = {name for name in names - {*domains} if name.isalpha()}
    bare -= {name.rpartition(".")[2] for name in names if "." in name}
    return x509.NameConstraints(
        [*map(x509.DNSName, sorted(names)), *map(x509.IPAddress, networks)],
        [x509.DNSName(f".{name}") for name in sorted(bare)] or None,
    )


def new_root(
    swarm: str, constraints: x509.NameConstraints | None = None, *, may_cross_sign: bool = False
) -> tuple[bytes, bytes]:
    """Return a root for the swarm with this id, and its key, as PEM."""
    pem = new_key()
    key = load_key(pem)
    # Trust stores tell roots apart by their names.
    own = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest.hex()[:8]
    name = name_of(f"swarmlet ingress CA {swarm[:12]} {own}")
    root = _as_ca(begin(name, name, key.public_key(), ROOT_START, ROOT_END), int(may_cross_sign))
    if constraints is not None:
        root = root.add_extension(constraints, critical=True)
    return root.sign(key, SHA256()).public_bytes(Encoding.PEM), pem


def cross_sign(root_pem: bytes, root_key_pem: bytes, other_pem: bytes, until: float) -> bytes:
    """Return a certificate with which clients of the root accept what the root *other* signs."""
    root, other = map(x509.load_pem_x509_certificate, (root_pem, other_pem))
    key, public = load_key(root_key_pem), other.public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey)
    end = datetime.fromtimestamp(until, UTC)
    issuer_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    certificate = _as_ca(begin(root.subject, other.subject, public, ROOT_START, end), 0)
    signed = certificate.add_extension(issuer_key, critical=False).sign(key, SHA256())
    return signed.public_bytes(Encoding.PEM)


def _as_ca(builder: x509.CertificateBuilder, path_length: int) -> x509.CertificateBuilder:
    builder = builder.add_extension(x509.BasicConstraints(True, path_length), critical=True)
    return builder.add_extension(_usage(is_root=True), critical=True)


@lru_cache(4)
def constraints_of(root_pem: bytes) -> x509.NameConstraints | None:
    """The roots of releases up to 1.0.0 have none."""
    found = (one.value for one in x509.load_pem_x509_certificate(root_pem).extensions)
    return next((one for one in found if isinstance(one, x509.NameConstraints)), None)


@lru_cache(4096)
def permits(root_pem: bytes, host: str) -> bool:
    """Whether clients take *host* from this root. One other name spoils a whole certificate."""
    if (constraints := constraints_of(root_pem)) is None:
        return True
    name, permitted = _general_name(host), constraints.permitted_subtrees or []
    if isinstance(name, x509.IPAddress):
        networks = (one.value for one in permitted if isinstance(one, x509.IPAddress))
        return any(name.value in ip_network(network) for network in networks)
    is_excluded = any(host.endswith(one.value) for one in constraints.excluded_subtrees or ())
    domains = (one.value for one in permitted if isinstance(one, x509.DNSName))
    return not is_excluded and any(f".{host}".endswith(f".{domain}") for domain in domains)


@lru_cache(4096)
def is_from(pem: bytes, root_pem: bytes, chain: bytes) -> bool:
    """Whether sign() has made *pem* with this root and this *chain*."""
    first, *rest = x509.load_pem_x509_certificates(pem)
    has_chain = chain == b"".join(one.public_bytes(Encoding.PEM) for one in rest)
    return has_chain and first.issuer == x509.load_pem_x509_certificate(root_pem).subject


def sign(
    root_pem: bytes, root_key_pem: bytes, hosts: Sequence[str], now: float, chain: bytes = b""
) -> bytes:
    """Return a certificate for *hosts*, which may be wildcards or addresses, *chain* and a key."""
    root, root_key = x509.load_pem_x509_certificate(root_pem), load_key(root_key_pem)
    pem, start = new_key(), max(datetime.fromtimestamp(now, UTC) - BACKDATED, ROOT_START)
    # OpenSSL would take an address in the subject for a host name outside the constraints.
    is_name = isinstance(_general_name(hosts[0]), x509.DNSName) and len(hosts[0]) <= COMMON_NAME_MAX
    subject = name_of(hosts[0] if is_name else "swarmlet ingress")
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
    return certificate.public_bytes(Encoding.PEM) + chain + pem


def _general_name(host: str) -> x509.IPAddress | x509.DNSName:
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
