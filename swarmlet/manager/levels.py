"""The level of the cluster: the SCHEMA of the records that every manager knows.

Pure. Managers are upgraded one by one. What a newer release keeps in new fields an older manager
keeps as it came (state.py), but a table that it does not know it cannot even pass over. So the
cluster's record has a level, which the leader raises when the last manager has been upgraded, and
which never falls. What needs a higher one is refused until then; and a node that knows less than it
becomes no manager.
"""

from __future__ import annotations

import dataclasses
from typing import TypeAlias

from swarmlet.cluster.state import SCHEMA, SINCE, ClusterState, Draft
from swarmlet.manager.clustersteps import Step
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.view import View
from swarmlet.model import (
    ClusterSpec,
    Network,
    Node,
    OfflinePolicy,
    Role,
    ServiceSpec,
    TaskTemplate,
)
from swarmlet.model.networkoptions import SYSCTLS_OPTION
from swarmlet.model.secretenv import is_file, placeholders
from swarmlet.model.validation import VALUE_SIGNS, has_small_mtu

#: Levels that a node must have, each with what is said of one that has not.
Asked: TypeAlias = tuple[tuple[int, str], ...]

#: The level that brought jobs: an older manager cannot read such a service.
JOBS = 3
#: The level from which managers lock their logs: an older one would leave its own open.
AUTOLOCK = 7
#: Since when a service may go back to the number of an earlier version: an older manager would give
#: the next version a number that some tasks have.
VERSIONS_AGAIN = 8
#: The level that gave each task free ports of its node: an older manager would place it without.
HOST_PORTS = 8

#: The level that gave tasks several containers: an older manager would find images for one alone.
COMPANIONS = 9
#: The level that brought schedules: an older manager would run such a job at once, and once.
SCHEDULES = 9
#: The level of IPv6, IP ranges and reserved addresses of networks: an older leader would give out
#: others.
POOLS = 9
#: The level that gave a network more subnets of IPv4: an older leader would give out none of their
#: addresses, and a node that knows the first one alone does not reach the others.
SUBNETS = 14
#: The level of start checks and ready checks: an older node would send connections without asking.
#: Also of health checks by HTTPS and gRPC, which would always fail there.
CHECKS = 16
#: Since when a port may be published at an IPv6 address. With one, the table of an older node would
#: be refused by its kernel, and all its ports closed.
PORTS_OF_IPV6 = 17
#: The level of networks on the nodes' LAN: an older node would make an overlay with its addresses.
LANS = 18
#: Since when a container may choose its address of IPv6: an older node would look for another one.
CHOSEN_IPV6 = 19
#: Since when a service may set sysctls of an interface: an older node would run it without.
INTERFACE_SYSCTLS = 19
#: The level of the swarm's own log driver: an older leader would give out tasks without it.
LOG_DEFAULT = 20
#: Since when specs keep what is only shown again. Before, it is left out: an older leader would
#: lose it with its next change.
AS_WRITTEN = 21
#: Since when a secret or config may be removed under old tasks: an older leader would list it.
REMOVED_PAYLOADS = 21
#: Since when the flag of an ipvlan holds: on an older node its containers would reach each other.
IPVLAN_FLAGS = 23
#: Since when the target of a secret or config may have '..': an older node would not start the
#: task, and an older leader would refuse each update of the service.
CLIMBING_TARGETS = 23
#: Since when a constraint may have brackets and the like: an older leader could not read it.
CONSTRAINT_SIGNS = 23
#: Since when addresses of IPv6 need not be paired with those of IPv4, and any network may have more
#: subnets: an older leader would give out other addresses, and an older node would use others.
FREE_POOLS = 24
#: Since when a network may have an MTU under 576: an older node could not build its topology.
SMALL_MTU = 24
#: The level of the release that made the defaults safe. An older leader would move a replica away
#: from its volumes, and would drop the fields that came with it.
SAFE_DEFAULTS = 25


def next_step(view: View) -> Step:
    """Raise the level to what all managers know, those included that are away just now."""
    cluster = view.state.cluster
    known = [node.facts.schema for node in _managers(view.state)]
    level = min([SCHEMA, *known])
    if cluster is None or not known or level <= cluster.level:
        return Step()
    changed = dataclasses.replace(cluster, level=level, updated_at=view.now)
    return Step(changed, did=f"all managers know what this release keeps level={level}")


def has(state: ClusterState, level: int) -> bool:
    """Whether all managers know what came with *level*."""
    return state.cluster is None or level <= state.cluster.level


def require(state: ClusterState, level: int, what: str) -> None:
    """Refuse *what*, which came with *level*, while a manager is older. Raises BadRequest."""
    if has(state, level):
        return
    older = sorted(_name(node) for node in _managers(state) if node.facts.schema < level)
    whom = f"upgrade {', '.join(older)} first" if older else "try again in a moment"
    raise BadRequest(f"{what} can be used once every manager knows them: {whom}")


def require_of_nodes(state: ClusterState, level: int, what: str) -> None:
    """Refuse *what*, which came with *level*, while any node is older. Raises BadRequest."""
    if older := sorted(_name(node) for node in state.nodes.values() if node.facts.schema < level):
        reason = f"once every node knows them: upgrade {', '.join(older)} first"
        raise BadRequest(f"{what} can be used {reason}")


def check_service(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a service that an older manager could not see to. Raises BadRequest."""
    if spec.is_job:
        require(state, JOBS, "jobs")
    if spec.offline is OfflinePolicy.MOVE:
        require(state, SAFE_DEFAULTS, "services with --offline move")
    if spec.schedule is not None:
        require(state, SCHEDULES, "jobs on a schedule")
    if spec.task.companions:
        require(state, COMPANIONS, "tasks of several containers")
    if has_checks(spec.task):
        require(state, CHECKS, "start checks, ready checks, and checks by HTTPS or gRPC")
    if any(sign in text for text in spec.task.placement.constraints for sign in VALUE_SIGNS):
        require(state, CONSTRAINT_SIGNS, f"constraints with any of {VALUE_SIGNS}")
    if any(SYSCTLS_OPTION in network.options for network in spec.task.networks):
        require_of_nodes(state, INTERFACE_SYSCTLS, "sysctls of a task's interface")
    if any(":" in port.ip for port in spec.endpoint.ports):
        require_of_nodes(state, PORTS_OF_IPV6, "ports at an IPv6 address")
    if has_climbing_targets(spec.task):
        require_of_nodes(state, CLIMBING_TARGETS, "targets with '..' of secrets and configs")
    if has_secret_variables(spec.task):
        require(state, SAFE_DEFAULTS, "secrets as variables")


def as_kept(state: ClusterState, spec: ServiceSpec) -> ServiceSpec:
    """Return *spec* without its wording while a manager is older."""
    return spec if has(state, AS_WRITTEN) else dataclasses.replace(spec, as_written={})


def check_settings(state: ClusterState, spec: ClusterSpec) -> None:
    """Refuse settings that an older manager would not follow. Raises BadRequest."""
    if spec.autolock:
        require(state, AUTOLOCK, "unlock keys")
    if spec.log_driver is not None:
        require(state, LOG_DEFAULT, "default log drivers")
    if spec.encrypt_networks:
        require(state, SAFE_DEFAULTS, "networks that are encrypted by default")


def has_checks(template: TaskTemplate) -> bool:
    """Whether a container has a check that came with CHECKS."""
    tests = (one.healthcheck.test for one in template.containers if one.healthcheck is not None)
    lines = (test[1] for test in tests if len(test) > 1 and test[0] == "CMD-SHELL")
    return any(one.start_check or one.ready_check for one in template.containers) or any(
        line.lstrip().startswith(("https://", "grpc://")) for line in lines
    )


def has_climbing_targets(template: TaskTemplate) -> bool:
    return any(file.climbs for one in template.containers for file in (*one.secrets, *one.configs))


def has_secret_variables(template: TaskTemplate) -> bool:
    return any(
        any(placeholders(one).values()) or not all(map(is_file, one.secrets))
        for one in template.containers
        if one.secrets
    )


def has_free_pools(network: Network) -> bool:
    """Whether its subnets have a shape that came with FREE_POOLS."""
    spec = network.spec
    return bool(network.pools_ipv6 or (spec.more and (spec.is_lan or not spec.has_ipv4)))


def asked_by_template(template: TaskTemplate) -> Asked:
    """Return what a node's release has to know to run a task of *template*."""
    asked = []
    if template.companions:
        asked.append((COMPANIONS, "older release, which runs one container a task"))
    if has_checks(template):
        asked.append((CHECKS, "older release, which does not know these checks"))
    if has_climbing_targets(template):
        asked.append((CLIMBING_TARGETS, "older release, which refuses a target with '..'"))
    if has_secret_variables(template):
        asked.append((SAFE_DEFAULTS, "older release, which does not fill secrets into variables"))
    return tuple(asked)


def asked_by_network(network: Network) -> Asked:
    """Return what a node's release has to know to be on *network*."""
    asked = []
    if network.spec.more:
        asked.append((SUBNETS, "older release, which knows one subnet a network"))
    if network.spec.is_lan:
        asked.append((LANS, "older release, which has no networks of the swarm on a LAN"))
    if network.ipvlan_flag:
        asked.append((IPVLAN_FLAGS, "older release, which ignores ipvlan_flag"))
    if has_small_mtu(network.spec):
        asked.append((SMALL_MTU, "older release, which refuses so small an MTU"))
    if has_free_pools(network):
        asked.append((FREE_POOLS, "older release, which does not know such subnets and IP ranges"))
    return tuple(asked)


def unknown_of(asked: Asked, node: Node) -> str:
    """Return the first of *asked* that the release of *node* does not know, or ""."""
    for level, reason in asked:
        if node.facts.schema < level:
            return reason
    return ""


def check_tables(state: ClusterState, draft: Draft) -> None:
    """Refuse a change of a table that an older manager does not know. Raises BadRequest."""
    for table in draft.tables:
        require(state, SINCE.get(table, 1), f"{table.value}s".replace("_", " "))


def refuse_as_manager(state: ClusterState, node: Node) -> None:
    """Refuse to have *node* as a manager if its release is too old. Raises BadRequest."""
    if state.cluster is not None and node.facts.schema < state.cluster.level:
        raise BadRequest(
            f"node {_name(node)} has an older release of swarmlet, which does not know all that "
            "the managers keep: install what they have first; a worker may be older"
        )


def _managers(state: ClusterState) -> list[Node]:
    return [node for node in state.nodes.values() if node.present_role is Role.MANAGER]


def _name(node: Node) -> str:
    return node.spec.name or node.facts.hostname
