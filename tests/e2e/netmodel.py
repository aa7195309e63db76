"""What users do to the networks of a swarm, at random, and what must hold afterwards. Pure.

A World is what was asked for, and draws the next step from a seed: no step depends on what a swarm
answered, so a seed replays them. Where tasks run and which addresses they have is the swarm's
choice; those come in as Members, and the functions at the end say who reaches whom.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

HOSTS: Final = ("h1", "h2", "h3", "h4", "h5")
MANAGERS: Final = HOSTS[:3]
IMAGE: Final = "localhost/b"
#: Few of each, so that a name, an address or a port is soon another one's.
NETWORKS: Final = ("red", "green", "blue", "grey")
SERVICES: Final = ("web", "shop", "queue", "mail")
CONTAINERS: Final = ("one", "two", "three", "four", "five")
ALIASES: Final = ("front", "store")
HOST_NUMBERS: Final = range(1, 8)  # the ends of their addresses
PORTS: Final = (8080, 8081, 8082, 8083)
#: The default network of a host: its containers meet by address, and have no names.
BRIDGE: Final = "bridge"
#: A container's own server speaks TCP. At the port of UDP the test listens, in its namespace.
TARGETS: Final = {"tcp": 80, "udp": 9000}
#: Its page has its name and the client's address.
_PAGE: Final = r"printf '#!/bin/sh\necho; echo $(hostname) $REMOTE_ADDR' > cgi-bin/index.cgi"
SERVE: Final = ("sh", "-c", f"cd /tmp; mkdir cgi-bin; {_PAGE}; chmod +x cgi-bin/*; exec httpd -f")
ENDS_AT_ONCE: Final = ("--stop-signal", "KILL")
#: A task that is killed during an update must not halt that.
UPDATES: Final = ("--update-failure-action", "continue", "--update-monitor", "100ms")

#: The networks that something is on, each with its alias there, or "".
Joined: TypeAlias = Mapping[str, str]


@dataclass(frozen=True)
class Step:
    """A command on *host*, or an *event* that happens to it."""

    host: str
    words: tuple[str, ...] = ()
    event: str = ""

    def __str__(self) -> str:
        return f"{self.host}: {' '.join((self.event, *self.words)).strip()}"


@dataclass(frozen=True)
class Network:
    attachable: bool
    ipv6: bool
    internal: bool


@dataclass(frozen=True)
class Service:
    networks: Joined
    replicas: int | None  # None: global
    dnsrr: bool
    port: int  # of TCP and UDP; 0: none
    in_host_mode: bool = False
    starts_first: bool = False


@dataclass(frozen=True)
class Container:
    host: str
    networks: Joined
    port: int
    runs: bool = True


@dataclass
class World:
    rng: random.Random
    can_encrypt: bool
    has_time: bool  # for the steps that take longest
    networks: dict[str, Network] = field(default_factory=dict)
    services: dict[str, Service] = field(default_factory=dict)
    containers: dict[str, Container] = field(default_factory=dict)
    drained: set[str] = field(default_factory=set)
    ingress_has_ipv6: bool = False
    #: A host without daemon or cable. It misses the steps until the end of the round at most.
    away: str = ""
    _way_back: str = ""
    _numbers: dict[str, int] = field(default_factory=lambda: {h: int(h[1:]) for h in HOSTS})
    _before: dict[str, Service] = field(default_factory=dict)  # what a rollback brings
    _updated: set[str] = field(default_factory=set)  # in this round

    def opening(self) -> Iterator[Step]:
        """Enough of everything that the first steps have something to disturb."""
        if self._maybe(0.5):
            yield from self._new_ingress(ipv6=True)
        for make in (self._create_network, self._create_service, self._run):
            for _ in range(3):
                yield from make()

    def round(self, steps: int) -> Iterator[Step]:
        """*steps* changes, of which none waits for the one before to settle."""
        weights: dict[Callable[[], Iterator[Step]], int] = {
            self._create_network: 3,
            self._remove_network: 2,
            self._create_service: 4,
            self._remove_service: 2,
            self._scale: 2,
            self._update: 7,
            self._roll_back: 2,
            self._run: 4,
            self._remove_container: 2,
            self._connect: 4,
            self._disconnect: 3,
            self._restart_container: 3,
            self._rename: 1,
            self._drain: 2,
            self._take_away: 6,
            self._crash_tasks: 1,
            self._join_again: int(self.has_time),
            self._rotate_keys: 1,
            self._replace_ingress: int(self.has_time),
            self._renumber: 3,
            self._take_all_away: int(self.has_time),
        }
        self._updated.clear()
        while steps:
            (change,) = self.rng.choices(list(weights), list(weights.values()))
            made = list(change())  # none if there is nothing to do it to
            steps -= bool(made)
            yield from made
        yield from self._come_back()

    def ending(self) -> Iterator[Step]:
        """Remove everything."""
        while self.services:
            yield from self._remove_service()
        while self.containers:
            yield from self._remove_container()
        while self.networks:
            yield from self._remove_network()

    # Choices.

    def _one[T](self, among: Iterable[T]) -> list[T]:
        """One of them to loop over, or none."""
        found = list(among)
        return [self.rng.choice(found)] if found else []

    def _maybe(self, share: float) -> bool:
        return self.rng.random() < share

    def _alias(self) -> str:
        return self.rng.choice(("", "", *ALIASES))

    def _free_port(self) -> int:
        owners: list[Service | Container] = [*self.services.values(), *self.containers.values()]
        taken = {owner.port for owner in owners}
        return self.rng.choice([port for port in PORTS if port not in taken] or [0])

    def _on_manager(self, *words: str) -> Step:
        return Step(self.rng.choice([host for host in MANAGERS if host != self.away]), words)

    def _within_reach(self) -> list[tuple[str, Container]]:
        return [(name, one) for name, one in self.containers.items() if one.host != self.away]

    def _with_daemon(self) -> list[tuple[str, Container]]:
        """For what needs no manager: a host without a cable does it, and tells them later."""
        return list(self.containers.items()) if self._way_back == "heal" else self._within_reach()

    def _open_to_containers(self) -> list[str]:
        return [BRIDGE, *(name for name, one in self.networks.items() if one.attachable)]

    # Networks.

    def _create_network(self) -> Iterator[Step]:
        for name in self._one(name for name in NETWORKS if name not in self.networks):
            made = self.networks[name] = Network(
                attachable=self._maybe(0.75), ipv6=self._maybe(0.4), internal=self._maybe(0.25)
            )
            flags = {
                "--attachable": made.attachable,
                "--ipv6": made.ipv6,
                "--internal": made.internal,
                "--opt=encrypted": self._maybe(0.25) and self.can_encrypt,
                "--opt=multicast=true": self._maybe(0.2),
            }
            chosen = [flag for flag, is_set in flags.items() if is_set]
            chosen += _small_subnets(name, ipv6=made.ipv6) if self._maybe(0.4) else ()
            yield self._on_manager("network", "create", "-d", "overlay", *chosen, name)

    def _remove_network(self) -> Iterator[Step]:
        """All on it leave it first."""
        held = self.containers.values()
        stuck = {name for one in held if one.host == self.away for name in one.networks}
        for network in self._one(name for name in self.networks if name not in stuck):
            for name, service in list(self.services.items()):
                if network in service.networks:
                    yield self._change(name, networks=_without(service.networks, network))
            for name, container in list(self.containers.items()):
                if network in container.networks:
                    yield self._leave(name, network)
            del self.networks[network]
            self._before = {n: s for n, s in self._before.items() if network not in s.networks}
            yield self._on_manager("network", "rm", network)

    def _replace_ingress(self) -> Iterator[Step]:
        """Ports of all nodes are closed for that, and opened again."""
        ports = {n: one.port for n, one in self.services.items() if not one.in_host_mode}
        if ports := {name: port for name, port in ports.items() if port}:
            yield from (self._change(name, port=0) for name in ports)
            encrypted = self._maybe(0.4) and self.can_encrypt
            yield from self._new_ingress(ipv6=self._maybe(0.5), encrypted=encrypted)
            yield from (self._change(name, port=port) for name, port in ports.items())

    def _new_ingress(self, *, ipv6: bool, encrypted: bool = False) -> Iterator[Step]:
        self.ingress_has_ipv6 = ipv6
        flags = ["--ipv6"] * ipv6 + ["--opt=encrypted"] * encrypted
        yield self._on_manager("network", "rm", "ingress")
        yield self._on_manager("network", "create", "-d", "overlay", "--ingress", *flags, "ingress")

    # Services.

    def _create_service(self) -> Iterator[Step]:
        for name in self._one(name for name in SERVICES if name not in self.services):
            count = min(self.rng.randint(1, 2), len(self.networks))
            networks = {one: self._alias() for one in self.rng.sample(list(self.networks), count)}
            is_usual = not self.services  # so that every run has a virtual IP and a port
            replicas = None if self._maybe(0.25) and not is_usual else self.rng.randint(1, 3)
            in_host_mode = replicas is None and self._maybe(0.5)
            dnsrr = self._maybe(0.3) and not is_usual
            publishes = is_usual or ((in_host_mode or not dnsrr) and self._maybe(0.5))
            port = self._free_port() if publishes else 0
            starts_first = not in_host_mode and self._maybe(0.4)
            made = Service(networks, replicas, dnsrr, port, in_host_mode, starts_first)
            self.services[name] = made
            first = "start-first" if starts_first else "stop-first"
            yield self._on_manager(
                *("service", "create", "--detach", "--no-resolve-image", "--name", name),
                "--mode=global" if replicas is None else f"--replicas={replicas}",
                f"--endpoint-mode={'dnsrr' if dnsrr else 'vip'}",
                *(f"--network={_attachment(*one)}" for one in networks.items()),
                *(f"--publish={one}" for one in _ports(made)),
                *(f"--update-order={first}", f"--update-parallelism={self.rng.choice((0, 2))}"),
                *("--rollback-monitor=100ms", "--rollback-failure-action=continue"),
                *("--restart-delay=100ms", *UPDATES, *ENDS_AT_ONCE, IMAGE, *SERVE),
            )

    def _remove_service(self) -> Iterator[Step]:
        for name in self._one(self.services):
            del self.services[name]
            self._before.pop(name, None)
            yield self._on_manager("service", "rm", name)

    def _scale(self) -> Iterator[Step]:
        for name in self._one(n for n, one in self.services.items() if one.replicas is not None):
            others = [count for count in range(5) if count != self.services[name].replicas]
            may_be_updating = name in self._updated
            yield self._change(name, replicas=self.rng.choice(others))
            if may_be_updating:  # then a rollback undoes that update, and keeps the number
                del self._before[name]

    def _update(self) -> Iterator[Step]:
        for name, old in self._one(self.services.items()):
            match self.rng.choice(("add", "add", "rm", "swap", "port", "port", "mode", "force")):
                case "add" | "swap" as how:
                    for new in self._one(n for n in self.networks if n not in old.networks):
                        kept = old.networks if how == "add" else {}
                        yield self._change(name, networks={**kept, new: self._alias()})
                case "rm":
                    for gone in self._one(old.networks):
                        yield self._change(name, networks=_without(old.networks, gone))
                case "port" if old.in_host_mode or not old.dnsrr:
                    if (port := 0 if old.port else self._free_port()) != old.port:
                        yield self._change(name, port=port)
                case "mode" if old.in_host_mode or not old.port:
                    yield self._change(name, dnsrr=not old.dnsrr)
                case "force":
                    yield self._change(name)

    def _change(self, name: str, **changes: object) -> Step:
        """The update that makes *changes*; without any, one that replaces the tasks."""
        self._updated.add(name)
        old = self._before[name] = self.services[name]
        new = self.services[name] = replace(old, **changes)
        flags = [f"--network-rm={one}" for one in old.networks if one not in new.networks]
        added = (one for one in new.networks.items() if one[0] not in old.networks)
        flags += [f"--network-add={_attachment(*one)}" for one in added]
        if new.port != old.port:
            flags += [f"--publish-rm={one}" for one in _ports(old)]
            flags += [f"--publish-add={one}" for one in _ports(new)]
        if new.dnsrr != old.dnsrr:
            flags.append(f"--endpoint-mode={'dnsrr' if new.dnsrr else 'vip'}")
        if new.replicas != old.replicas:
            flags.append(f"--replicas={new.replicas}")
        return self._on_manager("service", "update", "--detach", *(flags or ["--force"]), name)

    def _roll_back(self) -> Iterator[Step]:
        for name, old in self._one(self._before.items()):
            others: list[Service | Container] = [*self.containers.values()]
            others += [one for other, one in self.services.items() if other != name]
            if not old.port or all(other.port != old.port for other in others):
                self.services[name] = self._before.pop(name)
                self._updated.add(name)
                yield self._on_manager("service", "rollback", "--detach", name)

    # Containers by hand.

    def _run(self) -> Iterator[Step]:
        for name in self._one(name for name in CONTAINERS if name not in self.containers):
            host = self.rng.choice([host for host in HOSTS if host != self.away])
            network = self.rng.choice(self._open_to_containers())
            alias = self._alias() if network != BRIDGE else ""
            port = self._free_port() if self._maybe(0.25) else 0
            self.containers[name] = Container(host, {network: alias}, port)
            words = ["create", "--name", name, "--network", network, "--restart=unless-stopped"]
            words += [f"--network-alias={alias}"] if alias else []
            words += [f"--publish={port}:{to}/{by}" for by, to in TARGETS.items() if port]
            yield Step(host, (*words, *ENDS_AT_ONCE, IMAGE, *SERVE))
            yield Step(host, ("start", name))

    def _remove_container(self) -> Iterator[Step]:
        for name, container in self._one(self._with_daemon()):
            del self.containers[name]
            yield Step(container.host, ("rm", "--force", name))

    def _connect(self) -> Iterator[Step]:
        for name, old in self._one(self._within_reach()):
            for network in self._one(_except(self._open_to_containers(), old.networks)):
                alias = self._alias() if network != BRIDGE else ""
                self.containers[name] = replace(old, networks={**old.networks, network: alias})
                named = [f"--alias={alias}"] if alias else []
                yield Step(old.host, ("network", "connect", *named, network, name))

    def _disconnect(self) -> Iterator[Step]:
        for name, container in self._one(self._with_daemon()):
            for network in self._one(container.networks):
                yield self._leave(name, network)

    def _leave(self, name: str, network: str) -> Step:
        old = self.containers[name]
        self.containers[name] = replace(old, networks=_without(old.networks, network))
        return Step(old.host, ("network", "disconnect", network, name))

    def _restart_container(self) -> Iterator[Step]:
        able = (pair for pair in self._with_daemon() if pair[1].runs or pair[1].host != self.away)
        for name, old in self._one(able):
            verb = self.rng.choice(("restart", "restart", "stop")) if old.runs else "start"
            self.containers[name] = replace(old, runs=verb != "stop")
            yield Step(old.host, (verb, name))

    def _rename(self) -> Iterator[Step]:
        for name, container in self._one(self._with_daemon()):
            for new in self._one(_except(CONTAINERS, self.containers)):
                self.containers[new] = self.containers.pop(name)
                yield Step(container.host, ("rename", name, new))

    # Hosts.

    def _drain(self) -> Iterator[Step]:
        host = self.rng.choice(sorted(self.drained) if len(self.drained) == 2 else HOSTS)
        self.drained ^= {host}
        availability = "drain" if host in self.drained else "active"
        yield self._on_manager("node", "update", "--availability", availability, host)

    def _take_away(self) -> Iterator[Step]:
        yield from self._come_back()
        event = self.rng.choice(("stop", "kill", "kill", "reboot", "cut"))
        self.away, self._way_back = self.rng.choice(HOSTS), "heal" if event == "cut" else "start"
        yield Step(self.away, event=event)
        if self._maybe(0.3):
            yield from self._come_back()

    def _come_back(self) -> Iterator[Step]:
        if self.away:
            yield Step(self.away, event=self._way_back)
            self.away = ""

    def _crash_tasks(self) -> Iterator[Step]:
        yield Step(self.rng.choice(_except(HOSTS, [self.away])), event="crash")
        # Start-first keeps an old task whose successor was killed, until the user tries again.
        for name in sorted(self._updated & self.services.keys()):
            if self.services[name].starts_first:
                yield self._change(name)

    def _join_again(self) -> Iterator[Step]:
        """A worker without containers: theirs may lose their addresses to others meanwhile."""
        held = {self.away, *(one.host for one in self.containers.values())}
        for host in self._one(_except(HOSTS, {*MANAGERS, *held})) if self.away != "h1" else ():
            self.drained.discard(host)
            yield Step(host, ("swarm", "leave"))
            yield self._on_manager("node", "rm", "--force", host)
            yield Step(host, event="join")

    def _rotate_keys(self) -> Iterator[Step]:
        yield self._on_manager("update", "--rotate-gossip-key")

    def _renumber(self) -> Iterator[Step]:
        host = self.rng.choice(HOSTS)
        free = [number for number in HOST_NUMBERS if number not in self._numbers.values()]
        self._numbers[host] = self.rng.choice(free)
        yield Step(host, (str(self._numbers[host]),), event="renumber")

    def _take_all_away(self) -> Iterator[Step]:
        yield from self._come_back()
        yield from (Step(host, event=self.rng.choice(("kill", "reboot"))) for host in HOSTS)
        yield from (Step(host, event="start") for host in self.rng.sample(HOSTS, len(HOSTS)))


def _except(names: Iterable[str], taken: Collection[str]) -> list[str]:
    return [name for name in names if name not in taken]


def _without(networks: Joined, gone: str) -> Joined:
    return {name: alias for name, alias in networks.items() if name != gone}


def _small_subnets(network: str, *, ipv6: bool) -> Iterator[str]:
    """Members meet across subnets, and a later network of that name has the same addresses."""
    number = NETWORKS.index(network)
    for part in range(14):
        yield f"--subnet=10.6{number}.{part}.0/29"
        if ipv6:
            yield f"--subnet=fd6{number}:{part}::/64"
            yield f"--ip-range=fd6{number}:{part}::8/125"


def _attachment(network: str, alias: str) -> str:
    return f"name={network},alias={alias}" if alias else network


def _ports(service: Service) -> list[str]:
    mode = "host" if service.in_host_mode else "ingress"
    return [
        f"published={service.port},target={target},protocol={protocol},mode={mode}"
        for protocol, target in TARGETS.items()
        if service.port
    ]


# What must hold.


@dataclass(frozen=True)
class Member:
    """A task or a container that runs."""

    id: str
    owner: str  # the name of its service, or its own
    host: str
    #: By network, IPv4 first.
    addresses: Mapping[str, tuple[str, ...]] = field(compare=False)

    def __str__(self) -> str:
        return f"{self.owner}.{self.id[:6]}@{self.host}"


#: The virtual addresses of services, by service and network.
Virtual: TypeAlias = Mapping[tuple[str, str], tuple[str, ...]]


def misplaced(world: World, members: Sequence[Member], virtual: Virtual) -> Iterator[str]:
    """Say where the swarm has not what was asked for."""
    active = _except(HOSTS, world.drained)
    for name, service in world.services.items():
        on = sorted(member.host for member in members if member.owner == name)
        count = len(active) if service.replicas is None else service.replicas
        if len(on) != count or set(on) - set(active) or (service.replicas is None and on != active):
            yield f"{name} runs on {on}"
    for name, container in world.containers.items():
        on = [member.host for member in members if member.owner == name]
        if on != [container.host] * container.runs:
            yield f"{name} runs on {on}"

    def counts(networks: Iterable[str]) -> dict[str, int]:
        return {name: 1 + (name != BRIDGE and world.networks[name].ipv6) for name in networks}

    for member in members:
        owner = world.services.get(member.owner) or world.containers.get(member.owner)
        has = {name: len(addresses) for name, addresses in member.addresses.items()}
        if owner is None or has != counts(owner.networks):
            yield f"{member} has {member.addresses}"
    for name, service in world.services.items():
        has = {network: len(both) for (of, network), both in virtual.items() if of == name}
        if has != counts(() if service.dnsrr else service.networks):
            yield f"{name} has the virtual addresses {virtual}"
    given = [a for m in members for n, both in m.addresses.items() if n != BRIDGE for a in both]
    given += [address for both in virtual.values() for address in both]
    if twice := {address for address in given if given.count(address) > 1}:
        yield f"given twice: {twice}"


def meet(one: Member, other: Member, network: str) -> bool:
    on_both = network in one.addresses and network in other.addresses
    return on_both and (network != BRIDGE or one.host == other.host)


def goes_out(world: World, member: Member) -> bool:
    """A task without networks has a way out, a container without has none."""
    if not member.addresses:
        return member.owner in world.services
    return any(name == BRIDGE or not world.networks[name].internal for name in member.addresses)


def ipv6_of(host: str) -> str:
    """Its address on the LAN, which stays when that of IPv4 changes."""
    return f"fd77::{host[1:]}"


def is_in_mesh_by_ipv6(world: World, member: Member) -> bool:
    service = world.services.get(member.owner)
    return bool(world.ingress_has_ipv6 and service and service.port and not service.in_host_mode)


def goes_out_by_ipv6(world: World, member: Member) -> bool:
    has_ipv6 = any(len(both) > 1 for both in member.addresses.values())
    return goes_out(world, member) and (has_ipv6 or is_in_mesh_by_ipv6(world, member))


def see_ipv6(world: World, servers: Iterable[Member]) -> bool:
    """Whether the *servers* of a published port see the addresses of their clients of IPv6."""
    for member in servers:
        service = world.services.get(member.owner)
        if service and not service.in_host_mode:
            return world.ingress_has_ipv6
        return goes_out_by_ipv6(world, member)
    return False


def behind_port(world: World, members: Sequence[Member], host: str, port: int) -> set[Member]:
    """Who answers at that *port* of *host*, by IPv4 and by IPv6."""
    found = set()
    for member in members:
        service = world.services.get(member.owner)
        if (service or world.containers[member.owner]).port == port and (
            (service and not service.in_host_mode)
            or (member.host == host and goes_out(world, member))
        ):
            found.add(member)
    return found


def names_on(
    world: World, members: Sequence[Member], virtual: Virtual, network: str
) -> dict[str, set[str]]:
    """The addresses of each name on *network*.

    Several may share an alias: then services without tasks count only if nobody else is there.
    """
    names: dict[str, set[str]] = {}
    of_idle: dict[str, set[str]] = {}

    def addresses_of(owner: str) -> set[str]:
        return {a for member in members if member.owner == owner for a in member.addresses[network]}

    for name, service in world.services.items():
        if network in service.networks:
            tasks = addresses_of(name)
            for called in filter(None, (name, service.networks[network])):
                table = names if tasks else of_idle
                table.setdefault(called, set()).update(virtual.get((name, network), tasks))
                names.setdefault(f"tasks.{called}", set()).update(tasks)
    for name, container in world.containers.items():
        if container.runs and network in container.networks:
            for called in filter(None, (name, container.networks[network])):
                names.setdefault(called, set()).update(addresses_of(name))
    return of_idle | names


def answers_for(
    member: Member, names: Mapping[str, Mapping[str, set[str]]]
) -> dict[str, list[set[str]]]:
    """For every name that ever was, the answers of which *member* must get one; none: NXDOMAIN.

    *names* are those of each overlay. Of several networks that have a name, one answers.
    """
    own = {network: names[network] for network in member.addresses if network != BRIDGE}
    plain = (*SERVICES, *ALIASES, *CONTAINERS)
    answers = {}
    for name in (*plain, *(f"tasks.{name}" for name in (*SERVICES, *ALIASES))):
        found = [table[name] for table in own.values() if name in table]
        answers[name] = [addresses for addresses in found if addresses] or found
    for network, table in names.items():
        for name in filter(table.__contains__, plain):
            answers[f"{name}.{network}"] = [table[name]] if network in own else []
    return answers
