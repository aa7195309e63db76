"""Certificates of web sites, with their keys."""

from __future__ import annotations

import datetime
from functools import cache
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


def general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


@cache
def pair(*hosts: str, number: int = 0, days: int = 1) -> tuple[bytes, bytes]:
    """A certificate for *hosts*, of the first *number* as its serial, and its key; as PEM.

    It ends in so many *days*.
    """
    return pair_of(ec.generate_private_key(ec.SECP256R1()), *hosts, number=number, days=days)


def pair_of(
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey, *hosts: str, number: int = 0, days: int = 1
) -> tuple[bytes, bytes]:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), number + 1)
        .not_valid_before(now - datetime.timedelta(days=2))
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName(map(general_name, hosts)), False)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return certificate.public_bytes(Encoding.PEM), secret


def chain(host: str) -> tuple[list[bytes], bytes]:
    """The certificates of *host*, of an intermediate CA and of a root; and the key of the first."""
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    common = host, "intermediate", "root"
    names = [x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, one)]) for one in common]
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in names]
    certificates = [
        x509.CertificateBuilder(names[by], names[own], keys[own].public_key(), 1, now, now + day)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(common[own])]), False)
        .sign(keys[by], hashes.SHA256())
        .public_bytes(Encoding.PEM)
        for own, by in ((0, 1), (1, 2), (2, 2))
    ]
    return certificates, keys[0].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
