"""Certificates of the ingress: secrets with a label, each a certificate with its key as PEM. Pure.

`swarmlet secret create --label swarmlet.tls shop shop.pem` is enough: the certificate itself says
for which hosts it is.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Collection

from cryptography import x509
from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)

from swarmlet.files.textfiles import certificates

#: It may stand behind the certificates, where the reader does not look for it.
_KEY = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----.*", re.DOTALL)
_UNREADABLE = (
    *(ValueError, TypeError, KeyError, UnsupportedAlgorithm),
    *(x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
)


def read_hosts(pem: bytes) -> tuple[str, ...]:
    """The hosts that the first certificate is for. Raises ValueError with what is wrong with it."""
    return read_hosts_and_end(pem)[0]


def read_hosts_and_end(pem: bytes) -> tuple[tuple[str, ...], float]:
    """As read_hosts(), with the end of the certificate in seconds since 1970."""
    text = certificates(pem)
    if isinstance(text, bytes):
        raise ValueError("is not in PEM: `openssl x509 -inform der -in FILE` writes it so")
    data = text.encode()
    try:
        # Browsers take what the library warns of, such as the serial number 0.
        with warnings.catch_warnings(action="ignore"):
            first = x509.load_pem_x509_certificates(data)[0]
            public, hosts = first.public_key(), _names_of(first)
            end = first.not_valid_after_utc.timestamp()
    except _UNREADABLE:
        raise ValueError("has no certificate that can be read") from None
    try:
        found = _KEY.search(data)
        # Checking the primes of RSA takes 0.1 s and more. One signature shows whether it works.
        key = load_pem_private_key(
            found[0] if found is not None else b"", None, unsafe_skip_rsa_key_validation=True
        )
    except _UNREADABLE:
        raise ValueError("has no private key that can be read without a password") from None
    own, known = (
        one.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        for one in (key.public_key(), public)
    )
    if own != known:
        raise ValueError("has a private key that is not the one of its first certificate")
    if isinstance(key, rsa.RSAPrivateKey) and not _can_sign(key):
        raise ValueError("has a private key that is damaged")
    if not hosts:
        raise ValueError("is for no host: its certificate has no DNS names")
    return tuple(host.lower() for host in hosts), end


def fits(names: Collection[str], host: str) -> bool:
    """Whether one of *names* is *host*, or `*.` and what is behind its first dot."""
    return host in names or f"*.{host.partition('.')[2]}" in names


def _can_sign(key: rsa.RSAPrivateKey) -> bool:
    how = b"", padding.PKCS1v15(), SHA256()
    try:
        key.public_key().verify(key.sign(*how), *how)
    except ValueError, InvalidSignature, InternalError:
        return False
    return True


def _names_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        common = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return [str(name.value) for name in common]
    return names.value.get_values_for_type(x509.DNSName)
