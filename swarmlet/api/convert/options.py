"""The options that services and `run` both have: one row each, read and written by it.

Pure. A new one is a row here and a field of that name in both records, ContainerTemplate and
ContainerConfig; agent/taskconfig.py hands it on. What the two documents say in different words
(mounts, limits, health checks, names of hosts) has functions of its own beside this table.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarmlet.fields.reader import Fields
from swarmlet.model import Ulimit
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Form:
    """How a value stands in JSON."""

    read: Callable[[Fields, str], Any]
    write: Callable[[Any], Any]


def read_ulimit(fields: Fields) -> Ulimit:
    # -1 is "no limit", as in the client's --ulimit.
    return Ulimit(
        fields.text("Name"), fields.integer("Soft", least=-1), fields.integer("Hard", least=-1)
    )


TEXT = Form(Fields.text, str)
FLAG = Form(Fields.flag, bool)
INTEGER = Form(Fields.integer, int)
SIZE = Form(lambda fields, name: fields.integer(name, least=0), int)
TEXTS = Form(Fields.texts, list)
#: What Docker shows as null where nothing was given.
TEXTS_OR_NULL = Form(Fields.texts, lambda texts: list(texts) or None)
WORDS_OR_NULL = Form(lambda fields, name: fields.field(name).words(), TEXTS_OR_NULL.write)
MAP = Form(Fields.text_map, dict)
MAP_OR_NULL = Form(Fields.text_map, lambda values: dict(values) or None)
ULIMITS = Form(
    lambda fields, name: tuple(read_ulimit(limit) for limit in fields.children(name)),
    lambda limits: [{"Name": u.name, "Soft": u.soft, "Hard": u.hard} for u in limits],
)


@dataclass(frozen=True, slots=True)
class Shared:
    """*field* is its name in both records; the others are its places in the two documents."""

    field: str
    form: Form
    service: str  # in ContainerSpec, or in Spec.Swarmlet
    run: str  # in the body of `POST /containers/create`


SHARED = (
    Shared("hostname", TEXT, "Hostname", "Hostname"),
    Shared("directory", TEXT, "Dir", "WorkingDir"),
    Shared("user", TEXT, "User", "User"),
    Shared("groups", TEXTS_OR_NULL, "Groups", "HostConfig.GroupAdd"),
    Shared("labels", MAP, "Labels", "Labels"),
    Shared("tty", FLAG, "TTY", "Tty"),
    Shared("open_stdin", FLAG, "OpenStdin", "OpenStdin"),
    Shared("stop_signal", TEXT, "StopSignal", "StopSignal"),
    Shared("init", FLAG, "Init", "HostConfig.Init"),
    Shared("read_only", FLAG, "ReadOnly", "HostConfig.ReadonlyRootfs"),
    Shared("dns_search", TEXTS, "DNSConfig.Search", "HostConfig.DnsSearch"),
    Shared("dns_options", TEXTS, "DNSConfig.Options", "HostConfig.DnsOptions"),
    Shared("sysctls", MAP_OR_NULL, "Sysctls", "HostConfig.Sysctls"),
    Shared("capabilities_add", WORDS_OR_NULL, "CapabilityAdd", "HostConfig.CapAdd"),
    Shared("capabilities_drop", WORDS_OR_NULL, "CapabilityDrop", "HostConfig.CapDrop"),
    Shared("ulimits", ULIMITS, "Ulimits", "HostConfig.Ulimits"),
    Shared("oom_score_adj", INTEGER, "OomScoreAdj", "HostConfig.OomScoreAdj"),
    Shared("shm_bytes", SIZE, "Swarmlet.ShmSize", "HostConfig.ShmSize"),
    Shared("userns", TEXT, "Swarmlet.Userns", "HostConfig.UsernsMode"),
    Shared("runtime", TEXT, "Swarmlet.Runtime", "HostConfig.Runtime"),
)


def _below(document: str, part: str) -> list[tuple[Shared, str]]:
    """The options that stand in *part* of a document ("service" or "run"), with their names."""
    found = []
    for option in SHARED:
        where, _, name = getattr(option, document).rpartition(".")
        if where == part:
            found.append((option, name))
    return found


_PARTS = {
    (document, part): _below(document, part)
    for document, parts in (("service", ("", "DNSConfig", "Swarmlet")), ("run", ("", "HostConfig")))
    for part in parts
}


def read_options(fields: Fields, document: str, part: str = "") -> dict[str, Any]:
    """Return what *fields*, the *part* of a document, says: the fields of a record."""
    return {option.field: option.form.read(fields, name) for option, name in _PARTS[document, part]}


def write_options(record: Any, document: str, part: str = "") -> dict[str, Any]:
    """Return the other way round what *part* shows of a ContainerTemplate or ContainerConfig."""
    return {
        name: option.form.write(getattr(record, option.field))
        for option, name in _PARTS[document, part]
    }


def keep_options(record: Any, part: str) -> dict[str, Any]:
    """Return what *record* has of a part of a service's document that its client does not know."""
    return {option.field: getattr(record, option.field) for option, _ in _PARTS["service", part]}
