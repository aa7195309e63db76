"""/etc/hosts and /etc/resolv.conf of containers: what they take over of their host's, and how they
change while a container runs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate

logger = logging.getLogger(__name__)

#: Options of a host (resolv.conf(5)) that would send queries for names without a dot to other
#: resolvers first, or to none.
AGAINST_OWN_NAMES = frozenset({"ndots", "rotate", "no-tld-query"})
#: A container can write to its own files as much as it likes. Longer ones are left alone.
EDITED_BYTES_MAX = 1 << 20


@dataclass(frozen=True, slots=True)
class HostFiles:
    """The texts of both; one that cannot be read is empty."""

    hosts: str = ""
    resolv_conf: str = ""


def read_host_files() -> HostFiles:
    return HostFiles(_read("/etc/hosts"), read_resolv_conf())


def read_resolv_conf() -> str:
    return _read("/etc/resolv.conf")


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def edit(path: Path, change: Callable[[str], str]) -> None:
    """Change a file of a running container. In place, since it is mounted there. Raises OSError."""
    with path.open("r+b") as file:
        old = file.read(EDITED_BYTES_MAX)
        if file.read(1):
            return
        new = change(old.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        if new != old:
            file.seek(0)
            file.write(new)
            file.truncate()


async def edit_or_warn(path: Path, change: Callable[[str], str]) -> None:
    """As edit(), in the supervisor's directory of a container, which runs on in any case."""
    try:
        await trio.to_thread.run_sync(edit, path, change)
    except OSError as exc:
        logger.warning("file not changed id=%s name=%s reason=%s", path.parent.name, path.name, exc)


def own_lines(addresses: Sequence[str], hostname: str, domainname: str) -> list[str]:
    """Return the lines of /etc/hosts for a container's own name."""
    whole = f"{hostname}.{domainname}" if domainname else hostname
    names = " ".join(dict.fromkeys((whole, whole.partition(".")[0])))
    return [f"{address}\t{names}" for address in addresses]


def with_lines(text: str, *, old: Sequence[str], new: Sequence[str]) -> str:
    """Return *text* with the lines *new* in place of *old*; all others stay."""
    kept = [line for line in text.splitlines() if line in new or line not in old]
    return "".join(f"{line}\n" for line in (*kept, *(line for line in new if line not in kept)))


def with_names_first(text: str, resolver: str) -> str:
    """Return the resolv.conf *text* so that our *resolver* is asked for `web` before `web.lan`."""
    if resolver not in text.split() or "ndots:" in text:
        return text
    return with_lines(text, old=(), new=["options ndots:0"])


def with_resolver(text: str, resolver: str) -> str:
    """Return the resolv.conf *text* so that it names our *resolver*."""
    if resolver in text.split():
        return text
    return resolv_conf(text, resolver=resolver, names_first=False, search=(), options=())


def resolv_conf(
    host: str,
    *,
    resolver: str = "",
    names_first: bool = True,
    servers: Sequence[str] = (),
    search: Sequence[str],
    options: Sequence[str],
) -> str:
    """Return a container's resolv.conf: what was asked for, and where nothing was *host*'s words.

    *resolver* is the address of our own, which knows names without a dot. It takes the place of
    *servers*, and asks those itself: musl would ask all at once, and believe the quickest. As in
    Docker, a search for "." alone is for none.

    *names_first* is for a container that knows others by name. It has a price: with `ndots:0`,
    musl searches no domain at all.

    Raises UnusableTemplate for what would be more than one word of that file.
    """
    for field, words in (("dns-search", search), ("dns-option", options)):
        for word in words:
            if word.split() != [word]:
                raise UnusableTemplate(f"{field}: {word[:60]!r} is not one word")
    found: dict[str, list[str]] = {"nameserver": [], "search": [], "options": []}
    others = []  # such as sortlist
    for line in host.splitlines():
        keyword, *values = line.replace(";", "#").partition("#")[0].split() or [""]
        match keyword:
            case "nameserver":
                found[keyword] += values[:1]
            case "options":
                found[keyword] += values
            case "search" | "domain":  # resolv.conf(5): the last one counts
                found["search"] = values
            case _ if keyword:
                others.append(" ".join((keyword, *values)))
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
    if resolver and names_first and not any(word.startswith("ndots:") for word in words):
        words.append("ndots:0")
    if words:
        lines.append("options " + " ".join(words))
    return "".join(f"{line}\n" for line in (*lines, *others))
