"""What a stack from a repository may use: its own objects, and those that it has a grant for.

The rules look at the specs as the daemon reads them, so it does not matter how a file names an
object: as external, with `name:`, by its ID, by a template, or in a route.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.api.convert.service import read_service_spec
from swarmlet.client.sync import Client
from swarmlet.fields.errors import SpecError
from swarmlet.model import (
    HOST_NETWORK,
    NAMESPACE,
    NO_NETWORK,
    ContainerTemplate,
    Mount,
    ServiceSpec,
)
from swarmlet.model.hostaccess import (
    HOST_VOLUME,
    PER_TASK,
    USERNS,
    host_access,
    is_of_host,
    may_name,
)
from swarmlet.model.replicatedvolumes import named_mounts
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.model.routes import Route, read_routes
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import Present, named, stack_of
from swarmlet.stack.sidecars import given_id, mounts, references
from swarmlet.stack.survey import look_around
from swarmlet.util.records import dataclass

type Document = dict[str, Any]


@dataclass(frozen=True)
class Swarm:
    """What the swarm has, as far as the stack *name* could use it. The methods are pure."""

    name: str
    present: Present
    #: The rows of `volume ls --all-nodes`.
    volumes: Sequence[Mapping[str, Any]] = ()
    #: Whether each node has told its volumes.
    is_complete: bool = True

    def running(self) -> Stack:
        """The stack's services as they are now."""
        rows = self.present.of_stack("service", self.name)
        services = {name: named(row["Spec"], self.present) for name, row in rows.items()}
        return Stack(self.name, services)

    def needed(self, stack: Stack) -> set[str]:
        """The grants for what *stack* uses and has not created. Raises DeployError."""
        found = set()
        for kind in "secret", "config", "network":
            declared = getattr(stack, f"{kind}s")
            for reference in {*declared, *self._used(stack, kind)}:
                name, row = self._find(kind, reference)
                if not (name in declared if row is None else stack_of(row) == self.name):
                    found.add(f"{kind}={name}")
        # With forward-auth=, a route can read the pages of a service past that one's guards.
        routes = (route for spec in stack.services.values() for route in _routes(spec))
        asked = {route.auth_service.name for route in routes if route.auth_service}
        found |= {f"service={name}" for name in asked - stack.services.keys()}
        rows = self.present.service.values()
        mounted = {(source, stack_of(row)) for row in rows for source in self._sources(row["Spec"])}
        sources = {source for spec in stack.services.values() for source in self._sources(spec)}
        return found | {f"volume={one}" for one in sources if not self._owns(one, mounted)}

    def host_access(self, stack: Stack) -> Iterator[tuple[str, str]]:
        """Each setting as a sentence, with the grant by which a stack of 1.0.0 keeps it, or ""."""
        of_host = {row["Name"] for row in self.volumes if is_of_host(row.get("Options") or {})}
        for name, spec in stack.services.items():
            for one in host_access(self._read(spec).task, of_host):
                grant = f"{USERNS}={name}" if one.kind == USERNS else ""
                if one.kind == HOST_VOLUME and isinstance(one.value, Mount):
                    is_given = is_of_host(one.value.driver_options)  # 1.0.0 has refused those, too
                    grant = "" if is_given else f"{HOST_VOLUME}={one.value.source}"
                yield f"service {name} {one.text}", grant

    def in_use(self) -> set[str]:
        """The grants by which the stack keeps all that it has now, host access included."""
        stack = self.running()
        found = self.needed(stack) | {grant for _, grant in self.host_access(stack) if grant}
        if not self.is_complete:  # a node that is away may have more directories of its host
            volumes = (grant.partition("=") for grant in [*found])
            found |= {f"{HOST_VOLUME}={name}" for kind, _, name in volumes if kind == "volume"}
        return found

    def faults(self, stack: Stack, grants: Collection[str], *, allows_host: bool) -> list[str]:
        """Why *stack* may not be deployed. Raises DeployError."""
        found = [
            f"service {name} is not labelled as one of stack {self.name}"
            for name, spec in stack.services.items()
            if stack_of(spec) != self.name
        ]
        found += (
            f"{text}, which needs `stack follow --allow-host-access`"
            for text, grant in ([] if allows_host else self.host_access(stack))
            if grant not in grants
        )
        found += (
            f"{grant.replace('=', ' ', 1)} is not the stack's own; to allow it, run "
            f"`swarmlet stack follow {self.name} --grant {grant}`"
            for grant in sorted(self.needed(stack).difference(grants))
        )
        return list(dict.fromkeys(found))

    def _read(self, spec: Document) -> ServiceSpec:
        """With the service's name in the names of its volumes, as a node fills it in."""

        def fill(container: ContainerTemplate) -> ContainerTemplate:
            sources = (
                one.source.replace("{{.Service.Name}}", read.name) for one in container.mounts
            )
            pairs = zip(container.mounts, sources, strict=True)
            return replace(container, mounts=tuple(replace(one, source=to) for one, to in pairs))

        try:
            read = read_service_spec(named(spec, self.present))
        except SpecError as exc:
            raise DeployError(f"service {spec['Name']}: {exc}") from None
        return replace(read, task=read.task.changed_containers(fill))

    def _sources(self, spec: Document) -> set[str]:
        return {mount.source for mount in named_mounts(self._read(spec).task)}

    def _used(self, stack: Stack, kind: str) -> Iterator[str]:
        for spec in stack.services.values():
            for word, one in references(spec):
                if word.lower() == kind:
                    yield given_id(word, one) or one[f"{word}Name"]
            if kind == "network":
                targets = (one.target for one in self._read(spec).task.networks)
                yield from (one for one in targets if one not in (HOST_NETWORK, NO_NETWORK))
            if kind == "secret":
                yield from (route.logins for route in _routes(spec) if route.logins)

    def _find(self, kind: str, reference: str) -> tuple[str, Mapping[str, Any] | None]:
        """The name and the row of an object. As in the API, an ID comes before a name."""
        rows: Mapping[str, Document] = getattr(self.present, kind)
        by_id = (name for name, row in rows.items() if row.get("ID", row.get("Id")) == reference)
        return (name := next(by_id, reference)), rows.get(name)

    def _owns(self, source: str, mounted: Collection[tuple[str, str]]) -> bool:
        """*mounted* has the source of each volume of the swarm's services, with their stacks."""
        has_prefix = source.startswith((f"{self.name}_", *PER_TASK))
        if has_prefix and (source, self.name) in mounted:  # a restored volume may lack its labels
            return True
        if "{{" in source and not has_prefix:
            return False
        # The row of a node that is away has no labels, and does not say whether it is in use.
        rows = (row for row in self.volumes if row["InUse"] is not None)
        owners = {row["Labels"].get(NAMESPACE) for row in rows if may_name(source, row["Name"])}
        if owners == {self.name} and "{{" not in source:
            return True
        owners |= {
            stack
            for other, stack in mounted
            if may_name(source, other) or (other.partition("{{")[0] and may_name(other, source))
        }
        return owners <= {self.name} and (has_prefix or self.is_complete or bool(owners))


def _routes(spec: Document) -> list[Route]:
    """Raises DeployError."""
    try:
        return read_routes(spec["Name"], spec["Labels"].get(ROUTES, ""))
    except SpecError as exc:
        raise DeployError(f"service {spec['Name']}: {exc}") from None


def look_at_swarm(client: Client, name: str, stack: Stack | None = None) -> Swarm:
    """Ask the nodes only if *stack* or its running services have volumes. Raises ClientError."""
    swarm = Swarm(name, look_around(client, brief=True))
    specs = [*swarm.running().services.values(), *(stack.services.values() if stack else ())]
    if not any(any(mounts(spec, "volume")) for spec in specs):
        return swarm
    found = client.get("/swarmlet/nodes/volumes")
    return replace(swarm, volumes=found["Volumes"], is_complete=not found["Warnings"])
