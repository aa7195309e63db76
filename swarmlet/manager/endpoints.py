"""What nodes are told of the tasks on a network. Pure.

It is made from what they were told of an earlier view, and from the tasks that differ.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial

from swarmlet.cluster.session import EndpointView, ItemKey, Kind
from swarmlet.manager.decisions import Attempt, Steps
from swarmlet.manager.editions import Editions
from swarmlet.manager.fitting import VersionId, version_id
from swarmlet.manager.packing import Body, Packer
from swarmlet.manager.roster import Member
from swarmlet.manager.rowviews import of_mode
from swarmlet.manager.view import View
from swarmlet.model import (
    NetworkId,
    PortConfig,
    PublishMode,
    ServiceId,
    Task,
    TaskId,
    TaskTemplate,
    endpoint_id,
)
from swarmlet.util.mapdiff import differing
from swarmlet.util.records import dataclass

#: To pack one takes longer than a look at a task.
ENDPOINTS_A_STEP = 400
#: Of a template for a host name that is told to all nodes, each of which fills it in.
HOSTNAME_CHARACTERS_MAX = 255


@dataclass(frozen=True, slots=True, eq=False)
class Told:
    """The *items* of the *members* of one network, but for those that *failed*.

    *editions* are those that the items were made in, and *versions* counts the members.
    """

    members: Mapping[TaskId, Member]
    items: dict[ItemKey, Body]
    versions: Counter[VersionId]
    editions: Mapping[VersionId, object]
    failed: tuple[TaskId, ...] = ()

    @property
    def services(self) -> set[ServiceId]:
        return {service for service, _ in self.versions}


NOBODY = Told({}, {}, Counter(), {})


class Endpoints:
    """Those of one view."""

    def __init__(self, view: View, editions: Editions, packer: Packer, attempt: Attempt) -> None:
        self._view, self._state = view, view.state
        self._editions = editions
        self._packer = packer
        self._attempt = attempt
        self._ingress = view.state.ingress
        self._ports: dict[VersionId, tuple[PortConfig, ...]] = {}
        self._packed = 0

    def tell(self, network: NetworkId, members: Mapping[TaskId, Member], old: Told) -> Steps[Told]:
        """Return *old* itself if nothing in it has changed and nothing failed."""
        changed = dict.fromkeys([*differing(old.members, members), *old.failed])
        edition_of = self._editions.get
        if revised := {id_ for id_, then in old.editions.items() if edition_of(id_) is not then}:
            changed |= {id_: None for id_, one in members.items() if version_id(one[0]) in revised}
        if not changed:
            return old
        items, versions, failed = dict(old.items), old.versions.copy(), []
        for id_ in changed:
            self._packed += 1
            if self._packed % ENDPOINTS_A_STEP == 0:
                yield
            key, body = ItemKey(Kind.ENDPOINT, endpoint_id(id_, network)), None
            if was := old.members.get(id_):
                versions[version_id(was[0])] -= 1
            if member := members.get(id_):
                versions[version_id(member[0])] += 1
                body = self._attempt(member[0], partial(self._pack, member[0], network))
                if body is None:
                    failed.append(id_)
            if body is None:
                items.pop(key, None)
            else:
                items[key] = body
        versions = +versions
        editions = {id_: edition_of(id_) for id_ in versions}
        return Told(members, items, versions, editions, tuple(failed))

    def _pack(self, task: Task, network: NetworkId) -> Body:
        return self._packer.pack(self._endpoint(task, network))

    def _endpoint(self, task: Task, network: NetworkId) -> EndpointView:
        (endpoint,) = (e for e in task.endpoints if e.network == network)
        view, template = self._view, self._state.template_of(task)
        ingress = self._ingress if self._ingress and self._ingress.id == network else None
        return EndpointView(
            task=task.id,
            service=task.service,
            slot=task.slot,
            node=task.node,
            network=network,
            address=endpoint.address,
            mac=endpoint.mac,
            # A guess counts only for nodes that know no better, as those that have just booted.
            ready=view.is_seen_ready(task) if view.after_boot else view.is_ready(task),
            ports=self._older_ports(task) if ingress else (),
            hostname="" if ingress else _hostname(template),  # nothing has a name there
            takes_ipv6=template is None or template.takes_ipv6(network),
            address_ipv6=endpoint.address_ipv6,
            ipv6_ports=view.ipv6_ports_of(task) if ingress and ingress.subnet_ipv6 else (),
            opening=not ingress and view.is_opening(task),
            presumed=view.is_presumed_ready(task),
            lost=view.is_lost(task),
        )

    def _older_ports(self, task: Task) -> tuple[PortConfig, ...]:
        """What *task* publishes on all nodes, if its service has changed that since."""
        service = self._state.services.get(task.service)
        if service is None or service.spec_version == task.spec_version:
            return ()
        if (id_ := version_id(task)) not in self._ports:
            ports = of_mode(self._state.asked_ports_of(task), PublishMode.INGRESS)
            self._ports[id_] = ports if ports != of_mode(service.ports, PublishMode.INGRESS) else ()
        return self._ports[id_]


def _hostname(template: TaskTemplate | None) -> str:
    hostname = template.container.hostname if template else ""
    return hostname if len(hostname) <= HOSTNAME_CHARACTERS_MAX else ""
