"""Loads TLS certificates and their keys from PEM files."""

from __future__ import annotations

import os
import ssl
from pathlib import Path

from swarmlet.files.memfd import memory_file
from swarmlet.files.textfiles import certificates


def default_context(cafile: str | None = None) -> ssl.SSLContext:
    """Return TLS for a client that trusts the CAs in *cafile*, else the host's. Raises OSError."""
    context = ssl.create_default_context(cafile=cafile)  # noqa: TID251
    # It refuses the CAs that `openssl req -x509` makes.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def load_pair(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    """Show *certificate* to others from now on. Raises OSError, of which ssl.SSLError is one."""
    shown = certificates(certificate.read_bytes())
    if isinstance(shown, bytes):
        shown = ssl.DER_cert_to_PEM_cert(shown)
    secret = certificates(key.read_bytes())
    if isinstance(secret, bytes):
        raise OSError(f"{key.name} is not in PEM: `openssl pkey -in {key.name}` writes it so")
    load_text(context, f"{shown}\n{secret}")


def load_text(context: ssl.SSLContext, pem: str) -> None:
    """As load_pair() does, from one text with both.

    OpenSSL takes files alone, and no marks or line ends of Windows in them: it gets one without.
    """
    memory = memory_file("pair")
    try:
        os.write(memory, pem.encode())
        context.load_cert_chain(f"/proc/self/fd/{memory}", password=_no_password)
    finally:
        os.close(memory)


def load_site(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a secret with a chain and its key. Raises ValueError with what is wrong with it."""
    text = certificates(pem)
    try:
        load_text(context, text if isinstance(text, str) else "")
    except ssl.SSLError as exc:
        reason = (exc.reason or "unreadable").replace("_", " ").lower()
        raise ValueError(f"is refused by OpenSSL: {reason}") from None


def _no_password() -> str:
    """OpenSSL would ask for it on the daemon's terminal."""
    return ""
