"""The issuers of the ingress's certificates: their settings, and the hosts that each can serve."""

from __future__ import annotations

import re
import sys
from importlib.util import find_spec
from typing import Any, Final
from urllib.parse import urlsplit

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model.objects import Issuers

#: The two kinds of issuers. They are the ids of their keys, and what `ingress ls` shows.
ACME: Final = "acme"
SWARM_CA: Final = "swarm-ca"
#: The id of the key that the swarm's CA had before, while its root is being replaced.
PREVIOUS_CA: Final = "swarm-ca-previous"
LETS_ENCRYPT: Final = "https://acme-v02.api.letsencrypt.org/directory"
#: Seconds for one step of an order with an ACME CA.
STEP_SECONDS_MAX: Final = 240
ROOTS_BYTES_MAX: Final = 16 * 1024
DOMAINS_MAX: Final = 32
TOO_WIDE: Final = "browsers take a wildcard only with two labels after it, as in *.shop.lan"

_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST = re.compile(rf"(?:\*\.)?(?:{_LABEL}\.)*{_LABEL}")
_EMAIL = re.compile(r"[!-~]{1,64}@[A-Za-z0-9.-]{1,253}")
#: Domains that are reserved or common in LANs, and that no public CA issues for.
PRIVATE_DOMAINS: Final = (
    *("corp", "example", "home", "home.arpa", "internal", "intranet", "invalid", "lan", "local"),
    *("localdomain", "localhost", "private", "test"),
)


def read_issuers(fields: Fields) -> Issuers:
    """Raises SpecError, which names the flag."""
    email, directory = fields.text("ACMEEmail"), fields.text("ACMEDirectory")
    roots = fields.text("ACMERoots")
    if not email and (directory or roots):
        raise SpecError("--acme-directory" if directory else "--acme-ca", "needs --acme EMAIL")
    if email and (not _EMAIL.fullmatch(email) or email.count("@") > 1):
        raise SpecError("--acme", f"{email[:80]!r} is not an email address")
    if directory and not _is_https(directory):
        raise SpecError("--acme-directory", f"{directory[:80]!r} is not an https:// URL")
    if len(roots) > ROOTS_BYTES_MAX:
        raise SpecError("--acme-ca", f"has more than {ROOTS_BYTES_MAX} bytes; give only the root")
    dns_secret, by_hub = fields.text("ACMEDNS"), fields.flag("ACMEDNSHub")
    binding_secret = fields.text("ACMEEAB")
    given = {"--acme-dns": dns_secret, "--acme-dns-hub": by_hub, "--acme-eab": binding_secret}
    if not email and (flag := next(filter(given.get, given), "")):
        raise SpecError(flag, "needs --acme EMAIL")
    if dns_secret and by_hub:
        raise SpecError("--acme-dns-hub", "cannot be given together with --acme-dns")
    swarm_ca, domains = fields.flag("SwarmCA"), read_domains(fields)
    if domains and not swarm_ca:
        raise SpecError("--domain", "needs --swarm-ca")
    return Issuers(
        email=email,
        directory=directory or (LETS_ENCRYPT if email else ""),
        roots=roots,
        swarm_ca=swarm_ca,
        domains=domains,
        dns_secret=dns_secret,
        dns_by_hub=by_hub,
        binding_secret=binding_secret,
    )


def read_domains(fields: Fields, key: str = "Domains", flag: str = "--domain") -> tuple[str, ...]:
    """Raises SpecError."""
    domains = [text.lower().removeprefix("*.").strip(".") for text in fields.texts(key)]
    if len(domains) > DOMAINS_MAX:
        raise SpecError(flag, f"at most {DOMAINS_MAX} can be given")
    for domain in domains:
        if not is_host(domain) or is_address(domain) or "*" in domain:
            raise SpecError(flag, f"{domain[:60]!r} is not a domain, such as example.com")
    return tuple(dict.fromkeys(domains))


def _is_https(url: str) -> bool:
    try:
        parts = urlsplit(url)
        is_whole = parts.scheme == "https" and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return is_whole and re.fullmatch(r"[!-~]{1,2048}", url) is not None


def write_issuers(issuers: Issuers) -> dict[str, Any]:
    """Only what is set."""
    document = {
        "ACMEEmail": issuers.email,
        "ACMEDirectory": issuers.directory,
        "ACMERoots": issuers.roots,
        "ACMEDNS": issuers.dns_secret,
        "ACMEDNSHub": issuers.dns_by_hub,
        "ACMEEAB": issuers.binding_secret,
        "SwarmCA": issuers.swarm_ca,
        "Domains": list(issuers.domains),
    }
    return {key: value for key, value in document.items() if value}


def uses_dns(issuers: Issuers) -> bool:
    return bool(issuers.dns_secret) or issuers.dns_by_hub


def missing_library(*, with_dns: bool = False) -> str:
    """Say how to install the libraries for ACME on this node; "" if they are there."""
    if all(map(find_spec, ("acme", "lexicon") if with_dns else ("acme",))):
        return ""
    return (
        f"ACME needs a library on each manager: `{sys.executable} -m pip install 'swarmlet[acme]'`"
    )


def is_host(host: str) -> bool:
    """Whether a certificate can name *host*."""
    return len(host) <= 253 and _HOST.fullmatch(host) is not None


def is_too_wide(host: str) -> bool:
    """Clients take no certificate for a wildcard such as `*.lan`."""
    return host.startswith("*.") and host.count(".") < 2


def is_within(host: str, domain: str) -> bool:
    return host == domain or host.endswith(f".{domain}")


def is_address(host: str) -> bool:
    """No top-level domain is a number."""
    return host.rpartition(".")[2].isdecimal()


def why_not_by_acme(host: str, issuers: Issuers) -> str:
    """Why to ask the CA for *host* would be in vain; "" if it would not."""
    top = host.rpartition(".")[2]
    if is_too_wide(host):
        return TOO_WIDE
    if host.startswith("*.") and not uses_dns(issuers):
        return "HTTP-01 cannot validate a wildcard, but --acme-dns can"
    if is_address(host):
        return "certificates for addresses are not ordered"
    is_public_ca = (urlsplit(issuers.directory).hostname or "").endswith(".letsencrypt.org")
    if is_public_ca and (top == host or top in ("arpa", *PRIVATE_DOMAINS)):
        return "Let's Encrypt issues only for public names"
    return ""
