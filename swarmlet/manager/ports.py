"""The ports that services publish: which are taken, and a free one where none is named. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.errors import Exhausted, PortTaken
from swarmlet.manager.hostconflicts import swarm_ports
from swarmlet.model import (
    PortConfig,
    Protocol,
    PublishMode,
    Service,
    ServiceSpec,
)

PORT_CHOICE = range(30_000, 32_768)


class Ports:
    """One choice after the other against *state*; what it gave it does not give again."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._ports = {
            (port.published, port.protocol): service.spec.name
            for service in state.services.values()
            for port in service.ports
            if port.mode is PublishMode.INGRESS
        }

    def choose(self, spec: ServiceSpec, old: Service | None) -> tuple[PortConfig, ...]:
        """*spec*'s ports with every published one chosen; a chosen one stays what it was.

        In host mode 0 stays: the scheduler chooses a free port of the node for each task.

        Raises:
            SpecError: another service publishes the same port, or the swarm needs it itself.
                Several may have it in host mode: the scheduler keeps their tasks apart.
        """
        # A service of 0.2.0 may have one: it can be updated, and nodes keep the port.
        known = {(port.published, port.protocol) for port in (old.ports if old else ())}
        reserved = {k: what for k, what in swarm_ports(self._state).items() if k not in known}
        taken = dict(self._ports)
        for port in old.ports if old else ():
            taken.pop((port.published, port.protocol), None)
        asked = spec.endpoint.ports
        on_hosts = self._on_hosts(spec) if any(p.mode is PublishMode.INGRESS for p in asked) else {}
        numbers = _numbers(asked, _chosen_before(self._state, spec, old) if old else ())
        spoken_for = {(number, port.protocol) for number, port in zip(numbers, asked, strict=True)}
        left = {protocol: iter(PORT_CHOICE) for protocol in Protocol}
        chosen: list[PortConfig] = []
        for position, (published, port) in enumerate(zip(numbers, asked, strict=True)):
            if port.mode is PublishMode.INGRESS:
                key = (published, port.protocol)
                owner = taken.get(key) or on_hosts.get(key)
                if owner is not None and port.published:
                    raise _taken(position, published, port, owner)
                if not published or owner is not None:
                    published = _free_port(
                        port, left[port.protocol], (taken, on_hosts, reserved, spoken_for)
                    )
                taken[(published, port.protocol)] = spec.name
            else:
                # On the host's own network a program is where it listens.
                if spec.task.network_mode:
                    published = published or port.target
                owner = taken.get((published, port.protocol))
                if owner not in (None, spec.name):
                    raise _taken(position, published, port, owner)
            if published:
                _refuse_reserved(position, published, port, reserved)
            chosen.append(_published(port, published))
        if old is None or tuple(chosen) != old.ports:  # a release before 1.0.0 took that
            _refuse_two_targets(chosen)
        self._ports = taken
        return tuple(chosen)

    def _on_hosts(self, spec: ServiceSpec) -> dict[tuple[int, Protocol], str]:
        """Ports in host mode that *spec* cannot have on all nodes. It takes a look at each task."""
        on_hosts = {
            (port.published, port.protocol): service.spec.name
            for service in self._state.services.values()
            for port in service.ports
            if port.mode is PublishMode.HOST and service.spec.name != spec.name
        }
        for task in self._state.tasks.values():
            owner_of = self._state.services.get(task.service) if task.host_ports else None
            if owner_of is not None and task.outcome is None:
                is_own = owner_of.spec.name == spec.name
                own = set(self._state.asked_ports_of(task) if is_own else ())
                for port in self._state.ports_of(task):
                    if port.mode is PublishMode.HOST and port not in own:
                        on_hosts.setdefault((port.published, port.protocol), owner_of.spec.name)
        return on_hosts


def _chosen_before(state: ClusterState, spec: ServiceSpec, old: Service) -> list[PortConfig]:
    """Return the ports that were chosen for *old*; if *spec* goes back, first those of then.

    After them those of all nodes that it named: as with Docker, they stay where none is named now.
    """
    pairs = list(zip(old.spec.endpoint.ports, old.ports, strict=False))
    if old.previous_spec and old.previous_spec.endpoint == spec.endpoint != old.spec.endpoint:
        rows = [row for row in state.revisions.values() if row.service == old.id]
        if last := max(rows, key=lambda row: (row.created_at, row.spec_version), default=None):
            pairs[:0] = zip(spec.endpoint.ports, last.ports, strict=False)
    chosen = [given for asked, given in pairs if asked == _published(given, 0)]
    return chosen + [port for port in old.ports if port.mode is PublishMode.INGRESS]


def _numbers(asked: Sequence[PortConfig], chosen: Sequence[PortConfig]) -> list[int]:
    """Return for each port the number that it names, or one that was *chosen* for it, or 0.

    Ports of one target are told apart by their names, and else by their order.
    """
    numbers = [port.published for port in asked]
    seen = {(port.published, port.protocol) for port in asked}
    alike = "target", "protocol", "mode"
    for key in (attrgetter(*alike, "name"), attrgetter(*alike)):
        waiting: dict[object, list[int]] = {}
        for position, port in enumerate(asked):
            if not numbers[position]:
                waiting.setdefault(key(port), []).append(position)
        for port in chosen:
            if (port.published, port.protocol) not in seen and waiting.get(key(port)):
                seen.add((port.published, port.protocol))
                numbers[waiting[key(port)].pop(0)] = port.published
    return numbers


def _taken(position: int, published: int, port: PortConfig, owner: str | None) -> SpecError:
    return PortTaken(
        f"endpoint_spec.ports[{position}].published_port",
        f"{published}/{port.protocol} is already published by service {owner}; "
        "choose another port or remove that one "
        f"(in Docker's words: port '{published}' is already in use by service '{owner}')",
    )


def _refuse_two_targets(ports: Sequence[PortConfig]) -> None:
    """A port in both modes would give some of its connections to each target."""
    targets: dict[object, int] = {}
    for position, port in enumerate(ports):
        other = targets.setdefault(
            (port.published, port.protocol, port.ip, port.iface), port.target
        )
        if port.published and other != port.target:
            raise SpecError(
                f"endpoint_spec.ports[{position}].published_port",
                f"{port.published}/{port.protocol} is published twice, for the targets {other} and "
                f"{port.target}; give one of them another port",
            )


def _refuse_reserved(
    position: int,
    published: int,
    port: PortConfig,
    reserved: Mapping[tuple[int, Protocol], str],
) -> None:
    if purpose := reserved.get((published, port.protocol)):
        raise SpecError(
            f"endpoint_spec.ports[{position}].published_port",
            f"{published}/{port.protocol} is the swarm's own port, {purpose}; choose another port",
        )


def _free_port(
    port: PortConfig, left: Iterator[int], taken: Iterable[Container[tuple[int, Protocol]]]
) -> int:
    for candidate in left:
        if not any((candidate, port.protocol) in some for some in taken):
            return candidate
    raise Exhausted(
        f"ports {PORT_CHOICE.start} to {PORT_CHOICE.stop - 1} are all published; name one"
    )


def _published(port: PortConfig, published: int) -> PortConfig:
    return PortConfig(
        target=port.target,
        published=published,
        protocol=port.protocol,
        mode=port.mode,
        name=port.name,
        ip=port.ip,
        iface=port.iface,
    )
