"""A CA that is trusted need not be a root, for clients and for the API."""

from __future__ import annotations

import datetime
from contextlib import nullcontext
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from swarmlet.files.tlskeys import default_context
from swarmlet.http.listeners import client_context
from tests.http.test_listeners import ask, listening

ISSUERS = {"root": "root", "ours": "root", "theirs": "root", "friend": "ours", "other": "theirs"}


def write_certificates(folder: Path) -> None:
    """NAME.crt alone, and NAME.pem with its chain and key."""
    keys = {name: Ed25519PrivateKey.generate() for name in ISSUERS}
    names = {name: x509.Name.from_rfc4514_string(f"CN={name}") for name in ISSUERS}
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    chains: dict[str, bytes] = {}
    for name, issuer in ISSUERS.items():
        key = keys[name]
        made = (
            x509.CertificateBuilder(names[issuer], names[name], key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - day)
            .not_valid_after(now + day)
            .add_extension(x509.BasicConstraints(issuer == "root", None), True)
            .sign(keys[issuer], None)
            .public_bytes(Encoding.PEM)
        )
        chains[name] = made + chains.get(issuer, b"")
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (folder / f"{name}.crt").write_bytes(made)
        (folder / f"{name}.pem").write_bytes(chains[name] + secret)


@pytest.mark.parametrize(
    ("client", "server"), [("friend", "friend"), ("other", "friend"), ("friend", "other")]
)
async def test_an_intermediate_ca_is_trusted_and_no_other_of_its_root(
    tmp_path: Path, client: str, server: str
) -> None:
    write_certificates(tmp_path)
    authority, shown = str(tmp_path / "ours.crt"), str(tmp_path / f"{server}.pem")
    context = default_context(authority)
    context.load_cert_chain(tmp_path / f"{client}.pem")
    async with (
        listening(client_context(authority, shown, shown)) as port,
        await trio.open_tcp_stream("127.0.0.1", port) as plain,
    ):
        with nullcontext() if client == server else pytest.raises(trio.BrokenResourceError):
            await ask(trio.SSLStream(plain, context, server_hostname=server))
