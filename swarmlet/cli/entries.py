"""Which entries of a service's lists the flags of `service update` mean. Pure.

Users write one thing in several ways, and the daemon shows it in one of its own. So entries are
compared by a key, or by a function that returns the list without what --…-rm names. Such a
function raises ValueError for a text that names nothing of its kind.
"""

from __future__ import annotations

from swarmlet.cli.parsing import parse_host, parse_publish
from swarmlet.util.numerals import is_number

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


def with_added(entries: list[Any], added: list[Any], key: Callable[[Any], Any]) -> list[Any]:
    """What replaces an entry takes its place: another order alone would replace all tasks."""
    if not entries:
        return added
    new: dict[Any, list[Any]] = {}
    for entry in added:
        new.setdefault(key(entry), []).append(entry)
    replaced = set(new)
    kept: list[Any] = []
    for entry in entries:
        kept += new.pop(key(entry), []) if key(entry) in replaced else [entry]
    return kept + [entry for entry in added if key(entry) in new]


def last_of_each(entries: list[Any], key: Callable[[Any], Any]) -> list[Any]:
    return list({key(entry): entry for entry in entries}.values())


def path_key(path: str) -> str:
    from swarmlet.fields.paths import plain_path

    return plain_path(path)


def constraint_key(text: str) -> str:
    from swarmlet.docker.placement import tight_constraint  # `re` is slow to load

    return tight_constraint(text)


def device_key(text: str) -> str:
    """Without its place in the container, or its count. A colon in a name is part of that."""
    return text if "=" in text and not text.startswith("/") else text.partition(":")[0]


def spread_key(text: str) -> str:
    """Any descriptor: Docker's client also stores those that we refuse to add."""
    strategy, _, descriptor = text.partition("=")
    if strategy != "spread" or not descriptor:
        raise ValueError(f"{text!r} is not a preference; write spread=node.labels.zone")
    return descriptor


def file_key(reference: dict[str, Any]) -> str:
    """A secret or config may be at several places, each an entry of its own."""
    is_secret = "SecretName" in reference
    name, folder = ("SecretName", "/run/secrets") if is_secret else ("ConfigName", "")
    place = reference["File"]["Name"]
    return f"{reference[name]} {path_key(place if place.startswith('/') else f'{folder}/{place}')}"


def without_file(references: list[Any], text: str) -> list[Any]:
    """*text* is the name or the id of a secret or config."""
    fields = ("SecretName", "SecretID", "ConfigName", "ConfigID")
    return [one for one in references if text not in map(one.get, fields)]


def without_host(lines: list[str], text: str) -> list[str]:
    """*text* is a name, with an address or for all of them. Other names of its line stay."""
    only, name = parse_host(text).split(" ", 1) if {":", "="} & set(text) else ("", text)
    kept = []
    for line in lines:
        address, *names = line.split()
        if name not in names or only not in ("", address):
            kept.append(line)
        elif others := [one for one in names if one != name]:
            kept.append(" ".join([address, *others]))
    return kept


def port_key(port: dict[str, Any]) -> tuple[int, str]:
    return port["TargetPort"], port["Protocol"]


def without_ports(ports: list[Any], text: str) -> list[Any]:
    """A number alone is a target of any protocol; the mode counts where it is written."""
    if is_number(text):
        return [port for port in ports if port["TargetPort"] != int(text)]
    named = parse_publish(text)
    keys = set(map(port_key, named))
    modes = (named[0]["PublishMode"],) if "mode=" in text.lower() else ("ingress", "host")
    return [
        port for port in ports if port_key(port) not in keys or port["PublishMode"] not in modes
    ]
