"""The state with which a restored swarm begins: as a rehearsal, or in the original's place. Pure.

A rehearsal's state is changed before it is first written to the disk. So nothing that reaches
outside is ever on, also not after a reboot. Its tasks get no gateway (network/topology.py).
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import partial

from swarmlet.cluster.state import ClusterState
from swarmlet.model import NodeId, Rehearsal, Service, Table
from swarmlet.model.backups import SCHEDULE_ID
from swarmlet.model.localvolumes import is_of_one_node, is_system_path
from swarmlet.model.objects import Network, Object, Proxy
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts
from swarmlet.model.specs import (
    HOST_NETWORK,
    Availability,
    ContainerTemplate,
    LogDriver,
    Mount,
    MountType,
    Placement,
)

#: Of a rehearsal. The nodes of the original must not find it, even on the host of a lost manager.
LOOPBACK = "127.0.0.1"
_LOCAL_LOG_DRIVERS = ("", "json-file", "local", "journald", "none")
#: A rehearsal begins without all other tables, so one that is added later is off there, too.
#: The history and the revisions of stacks are left out since a rollback would bring old specs back.
_REHEARSED = (
    *(Table.CLUSTER, Table.NODE, Table.SERVICE, Table.TASK, Table.NETWORK, Table.PROXY),
    *(Table.SECRET, Table.CONFIG, Table.IMAGE_TAG, Table.USER, Table.ISSUER_KEY),
    *(Table.CERTIFICATE, Table.FLEET),
)
_OUTSIDE_TABLES = {
    Table.FLEET: "a fleet link",
    Table.ALERT: "alerts",
    Table.FOLLOWED_STACK: "followed stacks",
    Table.FLOATING_IP: "floating IPs",
}


def reaching_outside(state: ClusterState) -> list[str]:
    """Name what a second copy of this swarm would share with the first."""
    assert state.cluster is not None
    tasks = [service.spec.task for service in state.services.values()]
    options = [mount.driver_options for task in tasks for mount in named_mounts(task)]
    drivers = state.cluster.spec.log_driver, *(task.log_driver for task in tasks)
    found = {
        "a backup schedule": state.find(Table.BACKUP_SCHEDULE, SCHEDULE_ID) is not None,
        **{title: bool(state.rows(table)) for table, title in _OUTSIDE_TABLES.items()},
        "LAN addresses": any(one.spec.is_lan for one in state.networks.values()),
        "ACME": any(one.issuers.directory for one in state.rows(Table.PROXY).values()),
        "network volumes": any(
            not (is_of_one_node(one) or asks_for_copies(one)) for one in options
        ),
        "remote log drivers": any(_local(one) != one for one in drivers),
    }
    return [title for title, is_there in found.items() if is_there]


def taking_over(state: ClusterState, *, after: int, now: float, pause: bool) -> ClusterState:
    """*after* is the highest take-over that is known of. With *pause* the backups wait.

    The clock orders take-overs that know nothing of each other.
    """
    assert state.cluster is not None
    number = max(int(now), after + 1, state.cluster.takeover + 1)
    schedule = state.find(Table.BACKUP_SCHEDULE, SCHEDULE_ID)
    paused = [replace(schedule, paused_request=schedule.request)] if pause and schedule else []
    return _with(state, [replace(state.cluster, takeover=number), *paused])


def rehearsing(
    state: ClusterState, own: NodeId, *, root: str, restored: Collection[str], kept: Collection[str]
) -> ClusterState:
    """Return a swarm of the node *own* alone, whose bind mounts are below *root*.

    Its host has the volumes *restored* for it, and had those that are *kept* before.
    """
    cluster, node, services = state.cluster, state.nodes[own], state.services.values()
    assert cluster is not None
    named = {one.source for service in services for one in named_mounts(service.spec.task)}
    volumes = {name for name in (*named, *restored) if "{{" not in name and name not in kept}
    written = {
        posixpath.normpath(mount.source)
        for service in services
        for container in service.spec.task.containers
        for mount in container.mounts
        if mount.type is MountType.BIND and not (mount.read_only or is_system_path(mount.source))
    }
    jobs = {service.id for service in services if service.spec.is_job}
    tables = {table: state.rows(table) for table in _REHEARSED}
    # A job that has completed, such as a migration, must not run again.
    tables[Table.TASK] = {
        id_: task for id_, task in state.tasks.items() if task.service in jobs and task.completed
    }
    tables[Table.NODE] = {}
    # A site keeps its credentials to fetch images, and for nothing else (addons/fleet/site.py).
    tables[Table.FLEET] = {id_: one for id_, one in state.rows(Table.FLEET).items() if one.site}
    # With the address of the backup, the node would open its session with the original.
    facts = replace(node.facts, address=LOOPBACK, data_address="", detour_address="", detour_key="")
    active = replace(node.spec, availability=Availability.ACTIVE)
    rows: list[Object] = [
        replace(
            cluster,
            spec=replace(cluster.spec, log_driver=_local(cluster.spec.log_driver), volume_copies=0),
            rehearsal=Rehearsal(volumes=tuple(sorted(volumes)), kept=tuple(sorted(kept))),
        ),
        replace(node, spec=active, facts=facts, witness=False),
        *(_service(one, root, written) for one in services),
        *map(_overlay, state.networks.values()),
        *map(_proxy, state.rows(Table.PROXY).values()),
        *(replace(one, order=None) for one in state.rows(Table.CERTIFICATE).values()),
    ]
    return _with(replace(state, tables=tables, newer=frozendict()), rows)


def _with(state: ClusterState, rows: Iterable[Object]) -> ClusterState:
    tables = {table: dict(found) for table, found in state.tables.items()}
    for row in rows:
        tables[row.table][row.id] = row
    return replace(state, tables=tables)


def _local(driver: LogDriver | None) -> LogDriver | None:
    return driver if driver is None or driver.name in _LOCAL_LOG_DRIVERS else None


def _service(service: Service, root: str, written: Collection[str]) -> Service:
    def with_stand_ins(container: ContainerTemplate) -> ContainerTemplate:
        mounts = map(partial(_stand_in, root, written), container.mounts)
        return replace(container, mounts=tuple(mounts))

    spec, task = service.spec, service.spec.task
    task = replace(
        task.changed_containers(with_stand_ins),
        placement=Placement(platforms=task.placement.platforms),
        networks=tuple(one for one in task.networks if one.target != HOST_NETWORK),
        log_driver=_local(task.log_driver),
    )
    schedule = spec.schedule and replace(spec.schedule, suspended=True)
    return replace(
        service,
        spec=replace(spec, task=task, schedule=schedule),
        # A new version of a scheduled job waits for its time, so a run that was under way ends.
        spec_version=service.spec_version + bool(schedule),
        previous_spec=None,
        update=None,
        replicated=(),
        volume_nodes=frozendict(),
        directories=(),
    )


def _stand_in(root: str, written: Collection[str], mount: Mount) -> Mount:
    if mount.type is MountType.VOLUME:
        return replace(mount, driver_options=frozendict())
    path = posixpath.normpath(mount.source)
    if mount.type is MountType.BIND and any(f"{path}/".startswith(f"{it}/") for it in written):
        return replace(mount, source=root + path, make_source=True)
    return mount


def _overlay(network: Network) -> Network:
    """The members of a LAN keep their addresses and names, on a network that is on no wire."""
    if not network.spec.is_lan:
        return network
    spec = replace(network.spec, driver="overlay", options=frozendict(), config_from="")
    return replace(network, spec=spec, ipvlan_flag="")


def _proxy(proxy: Proxy) -> Proxy:
    return replace(proxy, node_label="", issuers=replace(proxy.issuers, directory=""))
