"""What containers take over of their host's own /etc/hosts and /etc/resolv.conf."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from swarmlet.agent.errors import UnusableTemplate
from swarmlet.quickclass import dataclass

#: Options of a host (resolv.conf(5)) that would send queries for names without a dot to other
#: resolvers first, or to none.
AGAINST_OWN_NAMES = frozenset({"ndots", "rotate", "no-tld-query"})
#: A container can write to its own as much as it likes.
RESOLV_CONF_BYTES_MAX = 65536


@dataclass(frozen=True, slots=True)
class HostFiles:
    """The texts of both; one that cannot be read is empty."""

    hosts: str = ""
    resolv_conf: str = ""


def read_host_files() -> HostFiles:
    return HostFiles(_read("/etc/hosts"), _read("/etc/resolv.conf"))


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def name_resolver(path: Path, resolver: str) -> None:
    """Make the resolv.conf of a running container, at *path*, name our *resolver* if it does not.

    In place, since the file is mounted there. Raises OSError.
    """
    with path.open("r+", errors="replace") as file:
        text = file.read(RESOLV_CONF_BYTES_MAX)
        if resolver not in text.split():
            file.seek(0)
            file.write(resolv_conf(text, resolver=resolver, search=(), options=()))
            file.truncate()


def resolv_conf(
    host: str,
    *,
    resolver: str = "",
    servers: Sequence[str] = (),
    search: Sequence[str],
    options: Sequence[str],
) -> str:
    """Return a container's resolv.conf: what was asked for, and where nothing was *host*'s words.

    *resolver* is the address of our own, which knows names without a dot. It takes the place of
    *servers*, and asks those itself: musl would ask all at once, and believe the quickest. As in
    Docker, a search for "." alone is for none.

    Raises UnusableTemplate for what would be more than one word of that file.
    """
    for field, words in (("dns-search", search), ("dns-option", options)):
        for word in words:
            if word.split() != [word]:
                raise UnusableTemplate(f"{field}: {word[:60]!r} is not one word")
    found: dict[str, list[str]] = {"nameserver": [], "search": [], "options": []}
    for line in host.splitlines():
        keyword, *values = line.partition("#")[0].split() or [""]
        match keyword:
            case "nameserver" | "options":
                found[keyword] += values
            case "search" | "domain":  # resolv.conf(5): the last one counts
                found["search"] = values
    if resolver:
        servers = [resolver]
    lines = [f"nameserver {server}" for server in servers or found["nameserver"]]
    domains = [domain for domain in search or found["search"] if domain != "."]
    if domains:
        lines.append("search " + " ".join(domains))
    words = list(options) or [
        word
        for word in found["options"]
        if not (resolver and word.partition(":")[0] in AGAINST_OWN_NAMES)
    ]
    if resolver and not any(word.startswith("ndots:") for word in words):
        words.append("ndots:0")
    if words:
        lines.append("options " + " ".join(words))
    return "".join(f"{line}\n" for line in lines)
