"""`--link`: what a container learns of others that it names. Pure but for what it is given."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from swarmlet.engine.errors import Conflict, NoSuch
from swarmlet.engine.networks.ports import expand_exposed
from swarmlet.engine.records import DEFAULT_NETWORK, ContainerRecord
from swarmlet.engine.table import Table
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

#: Variables of the other container that say nothing about it.
_NOT_TOLD = ("HOME", "PATH")


@dataclass(frozen=True, slots=True)
class Linked:
    """Another container, which runs, at its address on a network that both are on."""

    alias: str
    name: str
    address: str
    network: str
    exposed: tuple[str, ...] = ()  # "80/tcp"
    env: tuple[str, ...] = ()
    hostname: str = ""

    @property
    def names(self) -> str:
        return " ".join(dict.fromkeys(filter(None, (self.alias, self.hostname, self.name))))

    @property
    def hosts(self) -> str:
        """`NAMES:ADDRESS`, a line of /etc/hosts."""
        return f"{self.names}:{self.address}"

    def put_into(self, hosts: str) -> str:
        """Return the text of an /etc/hosts with its present address and name in its line."""
        own = f"{self.address}\t{self.names}\n"
        return "".join(own if self._is_own(line) else line for line in hosts.splitlines(True))

    def _is_own(self, line: str) -> bool:
        """Not by its name, which may have been another when the line was written."""
        names = line.partition("\t")[2].split()
        return names == self.names.split() or names[:2] == [self.alias, self.hostname]


def links_of(record: ContainerRecord) -> tuple[str, ...]:
    """Return its links, but none for a container that has left the bridge which they were for."""
    config = record.config
    has_left = all(a.network != DEFAULT_NETWORK for a in config.attachments)
    return () if config.network == DEFAULT_NETWORK and has_left else config.links


def find_linked(
    record: ContainerRecord,
    link: str,
    table: Table,
    bridge_address_of: Callable[[str], str],
) -> Linked:
    """Return the container that *link*, one of those of *record*, leads to. Raises Conflict."""
    reference, _, alias = link.partition(":")
    try:
        other = table.find(reference)
    except NoSuch:
        raise Conflict(f"Cannot link to {reference}, which was removed") from None
    # As in Docker, it leads to the owner of a shared network, which has the address.
    other = table.owner_of(other) or other
    shared = {a.network for a in record.config.attachments}
    both = (a for a in other.record.config.attachments if a.network in shared)
    on = min(both, key=lambda a: a.network != DEFAULT_NETWORK, default=None)
    if not other.runs or on is None:
        kind = "container on another network" if other.runs else "non running container"
        raise Conflict(f"Cannot link to a {kind}: /{other.name} AS /{record.name}/{alias}")
    address = on.address or bridge_address_of(other.id)
    config = other.record.config
    hostname = config.hostname or other.id[:SHORT_ID]
    return Linked(alias, other.name, address, on.network, config.exposed, config.env, hostname)


def renamed(record: ContainerRecord, before: str, name: str) -> ContainerRecord:
    """Return *record* with its links to *before* leading to *name*."""
    pairs = (link.partition(":") for link in record.config.links)
    links = tuple(f"{name if to == before else to}:{alias}" for to, _, alias in pairs)
    return record.changed(config=replace(record.config, links=links))


def variables(record: ContainerRecord, other: Linked) -> Iterator[str]:
    """Yield Docker's `DB_PORT_5432_TCP=…`, which it has on the default bridge alone."""
    if other.network != DEFAULT_NETWORK:
        return
    prefix = other.alias.upper().replace("-", "_")
    ports = list(expand_exposed(*other.exposed))
    ports.sort(key=lambda port: (port[0], port[1] != "tcp"))
    for number, (port, kind) in enumerate(ports):
        url, name = f"{kind}://{other.address}:{port}", f"{prefix}_PORT_{port}_{kind.upper()}"
        if number == 0:
            yield f"{prefix}_PORT={url}"
        yield f"{name}={url}"
        yield f"{name}_ADDR={other.address}"
        yield f"{name}_PORT={port}"
        yield f"{name}_PROTO={kind}"
    for first, last, kind in _ranges(ports):
        name = f"{prefix}_PORT_{first}_{kind.upper()}"
        for end, port in (("START", first), ("END", last)):
            yield f"{name}_{end}={kind}://{other.address}:{port}"
            yield f"{name}_PORT_{end}={port}"
    yield f"{prefix}_NAME=/{record.name}/{other.alias}"
    for entry in other.env:
        if entry.partition("=")[0] not in _NOT_TOLD:
            yield f"{prefix}_ENV_{entry}"


def _ranges(ports: Sequence[tuple[int, str]]) -> Iterator[tuple[int, int, str]]:
    """Yield first, last and protocol of each run of two or more *ports* in a row."""
    known = set(ports)
    for first, kind in ports:
        if (first - 1, kind) not in known:
            last = first
            while (last + 1, kind) in known:
                last += 1
            if last > first:
                yield first, last, kind
