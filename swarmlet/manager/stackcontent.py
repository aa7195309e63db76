"""What a revision keeps of a stack, and how two such snapshots differ. Pure.

A snapshot is taken from the state, so it has what was really deployed, whichever client did it.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.model import NAMESPACE, NetworkSpec, Replicated, ServiceSpec, Table
from swarmlet.util.codec import pack, unpack_untrusted
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Content:
    """Each object by its name. This record is stored: its fields are append-only."""

    #: They name their networks, because one that is created again has another id.
    services: Mapping[str, ServiceSpec] = frozendict()
    networks: Mapping[str, NetworkSpec] = frozendict()
    #: The ids of the stack's own, and of the others that its services use.
    secrets: Mapping[str, str] = frozendict()
    configs: Mapping[str, str] = frozendict()
    #: service -> the services that it waits for, each with a condition of depends_on
    waits: Mapping[str, Mapping[str, str]] = frozendict()

    def images(self) -> tuple[str, ...]:
        containers = (one for spec in self.services.values() for one in spec.task.containers)
        return tuple(sorted({container.image for container in containers}))

    def payloads(self) -> tuple[str, ...]:
        """The ids of all its secrets and configs."""
        containers = (one for spec in self.services.values() for one in spec.task.containers)
        used = (one.id for each in containers for one in (*each.secrets, *each.configs))
        return tuple(sorted({*self.secrets.values(), *self.configs.values(), *used}))


def snapshot(state: ClusterState, stack: str) -> Content:
    specs = (service.spec for service in state.services.values())
    services = {one.name: _settled(state, one) for one in specs if _is_of(one, stack)}
    networks = (network.spec for network in state.networks.values())
    containers = [one for spec in services.values() for one in spec.task.containers]

    def payloads(table: Table) -> dict[str, str]:
        rows = state.rows(table).values()
        own = {row.name: row.id for row in rows if _is_of(row, stack) and not row.removed}
        used = (one for container in containers for one in getattr(container, f"{table}s"))
        return own | {reference.name: reference.id for reference in used}

    return Content(
        services=services,
        networks={spec.name: spec for spec in networks if _is_of(spec, stack)},
        secrets=payloads(Table.SECRET),
        configs=payloads(Table.CONFIG),
    )


def objects_of(state: ClusterState, table: Table, stack: str) -> list[tuple[str, str]]:
    """The ids and names of the stack's services, networks, secrets or configs, by name."""
    rows = (row for row in state.rows(table).values() if not getattr(row, "removed", False))
    specs = {row.id: row.spec if table in (Table.SERVICE, Table.NETWORK) else row for row in rows}
    own = ((id_, spec.name) for id_, spec in specs.items() if _is_of(spec, stack))
    return sorted(own, key=lambda one: one[1])


def _is_of(labelled: Any, stack: str) -> bool:
    return bool(labelled.labels.get(NAMESPACE) == stack)


def _settled(state: ClusterState, spec: ServiceSpec) -> ServiceSpec:
    """Without what a restart or the autoscaler changes: neither makes another revision."""
    names: dict[str, str] = {id_: network.spec.name for id_, network in state.networks.items()}
    networks = (
        replace(one, target=names.get(one.target, one.target)) for one in spec.task.networks
    )
    task = replace(spec.task, networks=tuple(networks), force_update=0)
    is_scaled = spec.autoscale is not None and isinstance(spec.mode, Replicated)
    mode = Replicated(spec.autoscale.least) if spec.autoscale and is_scaled else spec.mode
    return replace(spec, task=task, mode=mode, as_written=frozendict())


def encode(content: Content) -> bytes:
    return zlib.compress(pack(content))


def decode(data: bytes) -> Content:
    return unpack_untrusted(Content, zlib.decompress(data))


def drift(old: Content, new: Content) -> list[str]:
    """The services and networks that differ: `+ service shop_web`, `~ ...` or `- ...`."""
    return [
        *_lines("service", old.services, new.services),
        *_lines("network", old.networks, new.networks),
    ]


def changes(old: Content, new: Content) -> list[str]:
    """As drift(), with the secrets and configs."""
    secrets = _lines("secret", old.secrets, new.secrets)
    return [*drift(old, new), *secrets, *_lines("config", old.configs, new.configs)]


def _lines(kind: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[str]:
    for name in sorted({*old, *new}):
        if old.get(name) != new.get(name):
            yield f"{'+' if name not in old else '-' if name not in new else '~'} {kind} {name}"
