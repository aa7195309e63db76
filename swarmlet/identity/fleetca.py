"""The certificates of a fleet. They have nothing in common with those of nodes or of web sites.

The hub has one self-signed certificate, with which it serves and signs. None expires, because the
clock of a site may say 1970 and a site may be offline for years. The hub accepts only the
certificates in its list of sites.
"""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarmlet.identity.keys import BadRequest, check_request_untrusted, public_key_untrusted
from swarmlet.identity.siteca import ROOT_END, ROOT_START, begin, load_key, name_of, new_key


def new_hub(swarm: str) -> tuple[str, str]:
    """Return a certificate for the hub in the swarm with this id, and its key, as PEM."""
    pem = new_key()
    key, name = load_key(pem), name_of(f"swarmlet fleet hub {swarm[:12]}")
    certificate = (
        begin(name, name, key.public_key(), ROOT_START, ROOT_END)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM).decode(), pem.decode()


def new_request(site: str) -> tuple[bytes, str]:
    """Return a certificate request as DER, and its key as PEM."""
    pem = new_key()
    builder = x509.CertificateSigningRequestBuilder().subject_name(name_of(site))
    return builder.sign(load_key(pem), SHA256()).public_bytes(Encoding.DER), pem.decode()


def sign_untrusted(hub_certificate: str, hub_key: str, site: str, request: bytes) -> str:
    """Return a client certificate for the key in *request*. Raises BadRequest."""
    issuer = x509.load_pem_x509_certificate(hub_certificate.encode()).subject
    public = public_key_untrusted(check_request_untrusted(request))
    certificate = (
        begin(issuer, name_of(site), public, ROOT_START, ROOT_END)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=True)
        .sign(load_key(hub_key.encode()), SHA256())
    )
    return certificate.public_bytes(Encoding.PEM).decode()


__all__ = ["BadRequest", "new_hub", "new_request", "sign_untrusted"]
