"""Reads the certificate of a web site: its chain and its private key in one PEM text. Pure.

The certificate itself says for which hosts it is. Each function that refuses one raises ValueError
with the rest of a sentence that begins with "it".
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Collection
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.hashes import MD5, SHA1, SHA256
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarmlet.files.textfiles import certificates
from swarmlet.model.issuers import is_too_wide

#: Clients verify no longer chains, and Go's no larger keys.
CHAIN_MAX, RSA_BITS_MAX = 10, 8192
#: The curves that browsers take. Chromium takes neither P-521 nor Ed25519.
CURVES = ec.SECP256R1, ec.SECP384R1

#: It may stand behind the certificates, where the reader does not look for it.
_KEY = re.compile(rb"-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----.*", re.DOTALL)
_UNREADABLE = (
    *(ValueError, TypeError, KeyError, UnsupportedAlgorithm, InternalError),
    *(x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
)


class Validity(NamedTuple):
    """For which hosts a certificate is, and from when until when, in seconds since 1970."""

    hosts: tuple[str, ...]
    start: float
    end: float

    def is_valid(self, now: float) -> bool:
        return self.start <= now < self.end


def read_validity(pem: bytes) -> Validity:
    """Check that the key belongs to the first certificate, and return what that is good for."""
    return _read(_text_of(pem).encode())[0]


def check_new(pem: bytes) -> Validity:
    """As read_validity(), and refuse also what browsers would not take.

    Those that an earlier release has stored are still served, since other clients may take them.
    """
    validity, chain, key = _read(_text_of(pem).encode())
    is_curve = isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, CURVES)
    is_rsa = chain[0].public_key_algorithm_oid == x509.PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5
    if not (is_curve or is_rsa):
        raise ValueError("has a kind of key that browsers do not take; use RSA, P-256 or P-384")
    if len(chain) > CHAIN_MAX:
        raise ValueError(f"has {len(chain)} certificates; a chain has at most {CHAIN_MAX}")
    _check_order(chain)
    _check_for_browsers(chain[0], validity.hosts)
    return validity


def _check_for_browsers(certificate: x509.Certificate, hosts: tuple[str, ...]) -> None:
    extensions = {type(one.value): one.value for one in certificate.extensions}
    if x509.SubjectAlternativeName not in extensions:
        raise ValueError(
            "has no subjectAltName, and browsers ignore the common name; "
            f"`openssl req -addext subjectAltName=DNS:{hosts[0][:80]}` adds one"
        )
    if is_too_wide(hosts[0]):
        raise ValueError(f"is for {hosts[0][:80]}, but browsers need two labels after `*.`")
    purposes, usage = extensions.get(x509.ExtendedKeyUsage), extensions.get(x509.KeyUsage)
    if purposes is not None and ExtendedKeyUsageOID.SERVER_AUTH not in purposes:
        raise ValueError("is not for servers: its extendedKeyUsage lacks serverAuth")
    if usage is not None and not usage.digital_signature:
        raise ValueError("has a keyUsage without digitalSignature, which browsers need")
    try:
        digest = certificate.signature_hash_algorithm
    except _UNREADABLE:
        digest = None
    if digest is None or isinstance(digest, MD5 | SHA1):
        raise ValueError("has a signature that browsers do not take; use RSA or ECDSA with SHA-256")


def fingerprint(pem: bytes) -> str:
    """Return the SHA-256 of the first certificate, as browsers and OpenSSL show it."""
    first = x509.load_pem_x509_certificates(_text_of(pem).encode())[0]
    return first.fingerprint(SHA256()).hex(":").upper()


def fits(names: Collection[str], host: str) -> bool:
    """Whether one of *names* is *host*, or `*.` and what is behind its first dot."""
    return host in names or f"*.{host.partition('.')[2]}" in names


def _text_of(pem: bytes) -> str:
    text = certificates(pem)
    if isinstance(text, bytes):
        raise ValueError("is not in PEM: `openssl x509 -inform der -in FILE` writes it so")
    return text


def _read(data: bytes) -> tuple[Validity, list[x509.Certificate], PrivateKeyTypes]:
    try:
        # Browsers take what the library warns of, such as the serial number 0.
        with warnings.catch_warnings(action="ignore"):
            chain = x509.load_pem_x509_certificates(data)
            first = chain[0]
            first.public_key()
            hosts = tuple(host.lower() for host in _names_of(first))
            start, end = first.not_valid_before_utc, first.not_valid_after_utc
    except _UNREADABLE:
        raise ValueError("has no certificate that can be read") from None
    key = _read_key(data)
    if not _belongs_to(key, first):
        if any(_belongs_to(key, one) for one in chain[1:CHAIN_MAX]):
            raise ValueError("has its chain in the wrong order: put the site's certificate first")
        raise ValueError("has a private key that is not the one of its first certificate")
    if isinstance(key, rsa.RSAPrivateKey):
        if key.key_size > RSA_BITS_MAX:
            raise ValueError(f"has a key of {key.key_size} bits; clients take {RSA_BITS_MAX}")
        if not _can_sign(key):
            raise ValueError("has a private key that is damaged")
    if not hosts:
        raise ValueError("is for no host: its certificate has no DNS name and no address")
    hosts = tuple(host for host in hosts if not is_too_wide(host)) or hosts
    return Validity(hosts, start.timestamp(), end.timestamp()), chain, key


def _read_key(data: bytes) -> PrivateKeyTypes:
    if (found := _KEY.search(data)) is None:
        raise ValueError("has no private key: give both in one, as `cat chain.pem key.pem` does")
    if b"ENCRYPTED" in found[0][:80]:
        raise ValueError("has a private key with a password: `openssl pkey -in FILE` takes it off")
    try:
        # Checking the primes of RSA takes 0.1 s and more. One signature shows whether it works.
        with warnings.catch_warnings(action="ignore"):
            return load_pem_private_key(found[0], None, unsafe_skip_rsa_key_validation=True)
    except _UNREADABLE:
        raise ValueError("has a private key that cannot be read") from None


def _belongs_to(key: PrivateKeyTypes, certificate: x509.Certificate) -> bool:
    try:
        return bool(key.public_key() == certificate.public_key())
    except _UNREADABLE:
        return False


def _check_order(chain: list[x509.Certificate]) -> None:
    """Each must have issued an earlier one. That allows cross-signed and repeated ones."""
    try:
        with warnings.catch_warnings(action="ignore"):
            subjects, issuers = [one.subject for one in chain], [one.issuer for one in chain]
    except _UNREADABLE:
        raise ValueError("has a certificate in its chain that cannot be read") from None
    for position, subject in enumerate(subjects[1:], 1):
        if subject not in issuers[:position] and chain[position] not in chain[:position]:
            raise ValueError(
                f"has its chain in the wrong order: certificate {position + 1} "
                f"({subject.rfc4514_string()[:80]}) did not issue one before it"
            )


def _can_sign(key: rsa.RSAPrivateKey) -> bool:
    how = b"", padding.PKCS1v15(), SHA256()
    try:
        key.public_key().verify(key.sign(*how), *how)
    except ValueError, InvalidSignature, InternalError:
        return False
    return True


def _names_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        common = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return [str(name.value) for name in common]
    addresses = names.get_values_for_type(x509.IPAddress)
    return [*names.get_values_for_type(x509.DNSName), *map(str, addresses)]
