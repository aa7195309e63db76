"""The settings and credentials of a stack that follows a git repository. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmlet.fields.errors import SpecError

SETTINGS: Final = frozenset({"URL", "Ref", "Path", "Username", "Insecure", "AllowHostAccess"})
CREDENTIALS: Final = frozenset({"Token", "CA", "SSHKey", "KnownHosts"})
#: Further credentials begin with these: variables for the files, and logins by their registries.
VARIABLE, LOGIN = "Variable.", "Login."

_HOST = r"(?:[A-Za-z0-9][\w.-]*|\[[0-9A-Fa-f:]+\])"
_USER, _PATH = r"(?:\w[\w.-]*@)?", r"[\w~/][\w.~/+%@-]*"
_URLS: Final = {
    **{name: rf"{name}://{_HOST}(?::\d+)?/{_PATH}" for name in ("https", "http", "git")},
    "ssh": rf"ssh://{_USER}{_HOST}(?::\d+)?/{_PATH}|{_USER}{_HOST}:(?!//){_PATH}",
}


def transport_of(url: str) -> str:
    """Git's name for it; "" if *url* is not one of a server."""
    return next((name for name, form in _URLS.items() if re.fullmatch(form, url, re.ASCII)), "")


def check_git(settings: Mapping[str, str], credentials: Mapping[str, str]) -> None:
    """Raises SpecError, which quotes neither the URL nor a credential."""
    others = {name for name in credentials if not name.startswith((VARIABLE, LOGIN))}
    for name in (settings.keys() - SETTINGS) | (others - CREDENTIALS):
        raise SpecError("Settings", f"a git repository has no {name[:40]!r}")
    url, ref, path = (settings.get(name, "") for name in ("URL", "Ref", "Path"))
    if re.match(r"https?://[^/]*@", url):
        raise SpecError("URL", "has a login in it; give that with --username and --token-file")
    if not (transport := transport_of(url)):
        raise SpecError(
            "URL", "must be like https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH"
        )
    if transport in ("http", "git") and not settings.get("Insecure"):
        reason = (
            "lets anyone on the way change what is deployed; use https or ssh, or add --insecure"
        )
        raise SpecError("URL", f"{transport}:// {reason}")
    if ref and not re.fullmatch(r"\w[\w./+@-]{0,250}", ref):
        raise SpecError("Ref", f"{ref[:60]!r} is not a branch, a tag or the whole ID of a commit")
    if path.startswith("/") or ".." in path.split("/") or not path.isprintable():
        raise SpecError(
            "Path", "must lead from the repository's root to a directory or a file in it"
        )
    _check_login(transport, credentials)


def _check_login(transport: str, credentials: Mapping[str, str]) -> None:
    usable = {"ssh": {"SSHKey", "KnownHosts"}, "https": {"Token", "CA"}, "http": {"Token"}}
    for name in (credentials.keys() & CREDENTIALS) - usable.get(transport, set()):
        raise SpecError(name, f"cannot be used with a URL of {transport}")
    if not re.fullmatch(r"[^\s]+", credentials.get("Token", "-")):
        raise SpecError("Token", "must be one word")
    if "-----BEGIN CERTIFICATE" not in credentials.get("CA", "-----BEGIN CERTIFICATE"):
        raise SpecError("CA", "is not a certificate in PEM format")
    if transport != "ssh":
        return
    if "PRIVATE KEY-----" not in credentials.get("SSHKey", ""):
        raise SpecError("SSHKey", "SSH needs a private key without a passphrase: give --ssh-key")
    if not credentials.get("KnownHosts", "").strip():
        reason = "SSH needs the server's key: give --known-hosts a file from `ssh-keyscan HOST`"
        raise SpecError("KnownHosts", reason)
