"""Works out each node's assignment: all that it needs to know, as items (cluster/session.py).

Pure. A node is told of its own tasks, of the networks that they are on, of all else on those
networks, of the services found there, and of every published port, which it accepts too. Every
item is packed once for all nodes, and what nodes on the same networks share is compared once for
all of them: else each change would cost the square of the cluster.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property, partial
from operator import attrgetter, is_
from typing import Any, TypeAlias

from swarmlet.cluster.session import (
    ClusterView,
    ImageView,
    ItemKey,
    Kind,
    ManagerView,
    TaskAssignment,
)
from swarmlet.cluster.state import ClusterState
from swarmlet.manager import floatingips, routing
from swarmlet.manager.assignmentdiffs import (
    EMPTY,
    AssignmentDiff,
    Body,
    DiffCache,
    Items,
    News,
    Packer,
)
from swarmlet.manager.assignmentitems import (
    NOBODY,
    Endpoints,
    TaskInputs,
    Told,
    container_endpoint_view,
    displaced,
    displaced_view,
    network_view,
    node_view,
    of_mode,
    service_view,
)
from swarmlet.manager.decisions import Attempt, Steps, at_once, straight
from swarmlet.manager.encryption import can_encrypt
from swarmlet.manager.filters import version_id
from swarmlet.manager.gossippreset import preset_of
from swarmlet.manager.imagecopies import (
    Lacks,
    Pushed,
    Readers,
    cluster_items,
    find_holders,
    find_standby_images,
    find_tag_holders,
    has_part,
    images_of,
    kind_of,
)
from swarmlet.manager.imagepins import login_of
from swarmlet.manager.logretention import explains_stop, kept_for_their_logs, was_stopped
from swarmlet.manager.nodetasks import Tasks, TasksByNode, by_node_of
from swarmlet.manager.rootrotation import trust_view
from swarmlet.manager.view import View
from swarmlet.model import (
    Availability,
    ContainerEndpoint,
    ContainerTemplate,
    Desired,
    Network,
    NetworkId,
    Node,
    NodeId,
    Object,
    Proxy,
    PublishMode,
    Role,
    Service,
    ServiceId,
    Table,
    Task,
    TaskId,
    TaskTemplate,
)
from swarmlet.model.identifiers import digest_in
from swarmlet.model.localvolumes import keeps_anonymous_volumes
from swarmlet.model.proxies import DASHBOARD, INGRESS, LEVEL, runs_on
from swarmlet.util.codec import pack
from swarmlet.util.mapdiff import differing
from swarmlet.util.records import dataclass

# What was worked out for one view of the cluster, kept for the next.
#
# Rows and tables are never changed, so what was made from the same objects is the same.


#: The objects that something is made from.
Source: TypeAlias = tuple[object, ...]


class Memo:
    """Of one view. What it is not asked for is forgotten with the next."""

    def __init__(self, before: Memo | None = None) -> None:
        self._before = before._now if before is not None else {}
        self._now: dict[object, tuple[Source, Any]] = {}

    def find[T](self, key: object, source: Source, make: Callable[[], tuple[T, bool]]) -> T:
        """Return what was made for *key* from the same objects, or else what *make* does now.

        *make* says, too, whether that may be kept.
        """
        known = self._now.get(key) or self._before.get(key)
        if (
            known is None
            or len(known[0]) != len(source)
            or not all(map(is_, known[0], source, strict=False))
        ):
            made, may_be_kept = make()
            if not may_be_kept:
                return made
            known = source, made
        self._now[key] = known
        found: T = known[1]
        return found

    def find_whole[T](
        self, key: object, source: Source, make: Callable[[Memo], tuple[T, bool]]
    ) -> T:
        """The same for something of many parts, which *make* keeps in the memo that it is given.

        They stay for as long as the whole does, though nobody asks for them until one changes.
        """

        def with_parts() -> tuple[tuple[T, Memo], bool]:
            known = self._before.get(key)
            parts = Memo(known[1][1] if known is not None else None)
            made, may_be_kept = make(parts)
            parts._before = {}
            return (made, parts), may_be_kept

        return self.find(key, source, with_parts)[0]


#: The items of a node's tasks, and the networks that those are on; and if it lacks an image, the
#: holders among which that was looked for.
_Own: TypeAlias = tuple[Items, set[NetworkId], object]
#: The first two without images; a task that needs each of those, by digest; whether none failed.
_Placed: TypeAlias = tuple[Items, set[NetworkId], dict[str, Task], bool]
#: The items of a task and of its files, and the digests of its images.
_OfTask: TypeAlias = tuple[tuple[Items, ...], tuple[str, ...]]


def managers_of(view: View) -> tuple[ManagerView, ...]:
    """The managers that have an address, the same order everywhere."""
    managers = [node for node in view.state.nodes.values() if node.role is Role.MANAGER]
    return tuple(
        ManagerView(
            node=node.id,
            address=node.facts.address,
            port=node.facts.port,
            raft_server=node.facts.raft_server,
        )
        for node in sorted(managers, key=attrgetter("id"))
        if node.facts.address
    )


@dataclass(frozen=True, slots=True, eq=False)
class Plan:
    """All that one node needs: what it shares with others, and its tasks with what is theirs.

    *shared* is in parts, which all nodes have in common that need them: one for every node, by the
    name of "", and one for each network. A service that is on several networks is in all of those.
    """

    shared: Mapping[str, Items]
    own: Items

    def items(self) -> dict[ItemKey, bytes]:
        parts = *self.shared.values(), self.own
        return {key: bytes(body) for part in parts for key, body in part.items()}


@dataclass(frozen=True, slots=True, eq=False)
class _Nodes:
    """The *items* of some *rows*, but for those that *failed*; some are told to be *nowhere*."""

    rows: Mapping[NodeId, Node]
    items: Items
    nowhere: set[NodeId]
    failed: tuple[NodeId, ...]


NOTHING = Plan({}, {})
#: Nodes that a node is told of as sources of an image.
SOURCES_MAX = 5
NETWORKS_A_STEP = 100


class Assignments:
    """The items of every node at one view; *holders* says which nodes have an image whole.

    An object that cannot be told is left out, and the others are told. What has not changed since
    *before*, the assignments of an earlier view, is not worked out again.
    """

    def __init__(
        self,
        view: View,
        holders: Mapping[str, frozenset[NodeId]],
        attempt: Attempt = straight,
        before: Assignments | None = None,
        leaving: Mapping[TaskId, bool] = frozendict(),
        by_node: TasksByNode | None = None,
        lacks: Lacks = frozendict(),
        pushed: Pushed = frozendict(),
    ) -> None:
        """*leaving*: tasks that are to stop; False: its node is not told yet (draining.py).

        Without the *roster* of the view that is made here, with no pause for others.
        """
        self._attempt = attempt
        self._leaving = leaving
        self._view = view
        self._state = view.state
        self._holders = holders
        self._lacks = lacks
        self._pushed = pushed
        self._rings: dict[tuple[str, str], list[NodeId]] = {}  # by digest and architecture
        self._readers: Readers = Readers(view, before._readers if before is not None else None)
        self._packer: Packer = Packer(view.state, before._packer if before else None)
        self._files: dict[int, Items] = {}  # secrets and configs, by id() of a template
        self._parts: dict[str, Items] = {}
        self._parts_before = before._parts if before is not None else {}
        self._made: Memo = Memo(before._made if before is not None else None)
        self.roster: TasksByNode = by_node or at_once(
            by_node_of(view, before.roster if before else None)
        )
        self._task_inputs: TaskInputs = TaskInputs(
            view.state, self.roster.versions, before._task_inputs if before else None
        )
        cluster = view.state.cluster
        self._log_driver = cluster.spec.log_driver if cluster is not None else None
        #: What the items of tasks are made from, beside the tasks.
        self._sources = lacks, self._readers.answers, self._log_driver, self._task_inputs.stamp
        #: Of a node: another object whenever it has got or lost an image.
        self._held: Mapping[NodeId, object] = before._held_with(holders) if before else {}
        self._post = DiffCache()
        self._nodes: _Nodes = before._nodes if before is not None else _Nodes({}, {}, set(), ())
        self._endpoints = Endpoints(view, self._task_inputs, self._packer, attempt)
        self._told: dict[NetworkId, Told] = {}
        self._told_before = before._told if before is not None else {}
        self._containers: dict[NetworkId, list[ContainerEndpoint]] = {}  # run by hand
        self._attached: dict[NodeId, set[NetworkId]] = {}  # the networks of those
        for row in self._state.rows(Table.CONTAINER_ENDPOINT).values():
            network = row.endpoint.network
            self._containers.setdefault(network, []).append(row)
            self._attached.setdefault(row.node, set()).add(network)
        self._leaving_on: dict[NodeId, list[object]] = {}
        for id_, is_drained in leaving.items():
            if (task := self._state.tasks.get(id_)) is not None:
                self._leaving_on.setdefault(task.node, []).extend((task, is_drained))

    def _held_with(self, holders: Mapping[str, frozenset[NodeId]]) -> Mapping[NodeId, object]:
        if not (digests := differing(self._holders, holders)):
            return self._held
        held = {id_: one for id_, one in self._held.items() if id_ in self._state.nodes}
        for digest in digests:
            changed = set(self._holders.get(digest, ())) ^ set(holders.get(digest, ()))
            held.update(dict.fromkeys(changed, object()))
        return held

    def prepare(self) -> Steps[None]:
        """Work out what nodes share, in steps: else the first node waits for all."""
        self._part("", self._common)
        networks = dict.fromkeys((*self.roster.on_network, *self._containers))
        for number, network in enumerate(networks):
            if number % NETWORKS_A_STEP == 0:
                yield
            yield from self._tell(network)
            self._part(network, partial(self._of_network, network))

    def is_drained(self, node: NodeId) -> bool:
        row = self._state.nodes.get(node)
        return row is not None and row.spec.availability is Availability.DRAIN

    def of(self, node: NodeId) -> Plan:
        """Everything that *node* needs."""
        tasks = self.roster.on_node.get(node)
        source = *self._sources, self._held.get(node), tasks, *self._leaving_on.get(node, ())
        make = partial(self._own, tasks or {}, node)
        own, of_tasks, asked = self._made.find_whole(node, source, make)
        if asked is not None and asked is not self._holders:
            own, of_tasks, _ = self._made.find_whole(node, (*source, self._holders), make)
        networks = self._ingress.union(of_tasks, self._attached.get(node, ()))
        if self._encrypted and not can_encrypt(self._state.nodes.get(node)):
            networks -= self._encrypted
        parts = self._parts
        shared = {"": parts.get("") or self._part("", self._common)}
        for network in networks.difference(parts):
            self._part(network, partial(self._of_network, network))
        shared.update(zip(networks, map(parts.__getitem__, networks), strict=True))
        if copies := self._image_holders.get(node):
            name = f"copies of {node}"
            shared[name] = self._part(name, partial(self._copy_items, copies, node))
        if images := self._standby_images.get(node):
            name = f"standby images of {node}"
            shared[name] = self._part(name, partial(self._standby_items, images, node))
        if tags := self._tag_holders.get(node):
            name = f"tags of {node}"
            shared[name] = self._part(name, partial(self._tag_items, tags))
        for name, make_part in self._proxy_parts(self._state.nodes.get(node)):
            shared[name] = self._part(name, make_part)
        return Plan(shared, own)

    def _proxy_parts(self, node: Node | None) -> Iterator[tuple[str, Callable[[], Items]]]:
        proxies = [row for row in self._state.rows(Table.PROXY).values() if runs_on(row, node)]
        for proxy in proxies:
            yield f"proxy {proxy.id}", partial(self._proxy_items, proxy)
        is_new = node is not None and node.facts.schema >= LEVEL
        is_manager = is_new and node is not None and node.role is Role.MANAGER
        dashboard = self._state.find(Table.PROXY, DASHBOARD)
        if dashboard and is_new and not is_manager and self._state.rows(Table.FLOATING_IP):
            # A worker that holds a floating IP forwards the dashboard's clients to a manager.
            yield f"proxy {DASHBOARD}", partial(self._proxy_items, dashboard)
        if self._routed and (proxies or is_manager):
            yield "the routes", self._route_items

    @cached_property
    def _routed(self) -> list[Service]:
        source = (self._state.tables.get(Table.SERVICE),)
        return self._made.find(
            ("routed",), source, lambda: (routing.routed_services(self._state), True)
        )

    def _proxy_items(self, proxy: Proxy) -> Items:
        def pack_all() -> tuple[Items, bool]:
            secrets = routing.proxy_secrets(self._state) if proxy.id == INGRESS else {}
            items = {ItemKey(Kind.PROXY_SECRET, id_): pack(one) for id_, one in secrets.items()}
            return {**items, ItemKey(Kind.PROXY, proxy.id): pack(proxy)}, True

        source = proxy, self._routed, *map(self._state.tables.get, routing.SECRET_TABLES)
        return self._made.find(("proxy", proxy.id), source, pack_all)

    def _route_items(self) -> Items:
        """Most are made from their services alone. The others are, at every view."""
        unended = self.roster.unended

        def split() -> tuple[tuple[Items, list[Service]], bool]:
            moving = routing.depend_on_tasks(self._routed, unended)
            ids = {service.id for service in moving}
            return (
                pack_all([one for one in self._routed if one.id not in ids], False),
                moving,
            ), True

        def pack_all(services: list[Service], with_tasks: bool) -> Items:
            views = routing.route_views(self._view, services, with_tasks=with_tasks)
            return {ItemKey(Kind.ROUTE, view.id): pack(view) for view in views}

        steady, moving = self._made.find(("routes",), (self._routed, unended), split)
        return {**steady, **pack_all(moving, True)} if moving else steady

    @cached_property
    def _encrypted(self) -> set[NetworkId]:
        return {network.id for network in self._state.networks.values() if network.encrypted}

    @cached_property
    def _ingress(self) -> set[NetworkId]:
        """The network that all nodes are on, if there is one."""
        ingress = self._state.ingress
        return {ingress.id} if ingress is not None else set()

    @cached_property
    def _images(self) -> Mapping[str, str]:
        state, unended = self._state, self.roster.unended
        stacks = Table.STACK_REVISION, Table.FOLLOWED_STACK, Table.FLEET_REVISION
        tables = Table.SERVICE, Table.REVISION, *stacks
        source = unended, *map(state.tables.get, tables)
        return self._made.find("images", source, lambda: (images_of(state, unended), True))

    @cached_property
    def _image_holders(self) -> Mapping[NodeId, list[str]]:
        """The images that nodes shall have for others."""
        tables = map(self._state.tables.get, (Table.CLUSTER, Table.NODE))
        source = self._holders, self._lacks, self._images, *tables
        return self._made.find(
            "keepers",
            source,
            lambda: (find_holders(self._state, self._images, self._holders, self._lacks), True),
        )

    @cached_property
    def _standby_images(self) -> Mapping[NodeId, Mapping[str, ImageView]]:
        state, holders, lacks = self._state, self._holders, self._lacks
        tables = map(state.tables.get, (Table.SERVICE, Table.VOLUME, Table.NODE))
        return self._made.find(
            "standbys",
            (holders, lacks, *tables),
            lambda: (find_standby_images(state, holders, lacks), True),
        )

    def _standby_items(self, images: Mapping[str, ImageView], node: NodeId) -> Items:
        return {
            ItemKey(Kind.IMAGE, f"standby copy of {digest}"): pack(
                replace(view, nodes=self._sources_of(digest, node))
            )
            for digest, view in images.items()
        }

    @cached_property
    def _tag_holders(self) -> Mapping[NodeId, list[ImageView]]:
        """The tags of the swarm's registry that nodes shall have for others."""
        state, holders = self._state, self._holders
        tables = map(state.tables.get, (Table.CLUSTER, Table.NODE, Table.IMAGE_TAG))
        return self._made.find(
            "tag keepers",
            (holders, self._pushed, *tables),
            lambda: (find_tag_holders(state, holders, self._pushed), True),
        )

    def _tag_items(self, views: list[ImageView]) -> Items:
        return {ItemKey(Kind.IMAGE, f"tag of {view.digest}"): pack(view) for view in views}

    def _copy_items(self, digests: list[str], node: NodeId) -> Items:
        return {
            ItemKey(Kind.IMAGE, f"copy of {digest}"): pack(
                ImageView(
                    digest=digest,
                    nodes=self._sources_of(digest, node),
                    name=self._images[digest],
                    is_copy=True,
                )
            )
            for digest in digests
        }

    def _own(self, placed: Tasks, node: NodeId, made: Memo) -> tuple[_Own, bool]:
        """The tasks of *node* with what is theirs, and whether none of them failed."""
        versions = made.find(
            ("versions",), (placed,), lambda: (set(map(version_id, placed.values())), True)
        )
        task_inputs = map(self._task_inputs.__getitem__, versions)
        source = placed, self._log_driver, *task_inputs, *self._leaving_on.get(node, ())
        items, networks, images, is_whole = made.find_whole(
            ("tasks",), source, partial(self._placed, placed)
        )
        lacking: dict[ItemKey, Body] = {}
        kind, asked = kind_of(self._state, node), None
        for digest, task in images.items():
            is_held = node in self._holders.get(digest, ())
            if digest and not (is_held and has_part(self._lacks, node, digest, kind)):
                asked = self._holders
                found = self._attempt(task, partial(self._image_items, digest, node))
                lacking.update(found or {})
                is_whole &= found is not None
        return ({**items, **lacking} if lacking else items, networks, asked), is_whole

    def _placed(self, placed: Tasks, made: Memo) -> tuple[_Placed, bool]:
        def attempt(task: Task) -> tuple[_OfTask | None, bool]:
            found = self._attempt(task, partial(self._task_items, task))
            return found, found is not None

        tasks = [task for task in placed.values() if task.outcome is None]
        networks = {endpoint.network for task in tasks for endpoint in task.endpoints}
        tasks += kept_for_their_logs(self._state, placed.values())
        items: dict[ItemKey, Body] = {}
        images: dict[str, Task] = {}
        is_whole = True
        for task in tasks:
            edition = self._task_inputs[version_id(task)]
            source = task, edition, self._log_driver, self._leaving.get(task.id)
            if (mine := made.find(task.id, source, partial(attempt, task))) is None:
                is_whole = False
                continue
            for part in mine[0]:
                items.update(part)
            for digest in mine[1]:
                images[digest] = task
        return (items, networks, images, is_whole), is_whole

    def _task_items(self, task: Task) -> _OfTask:
        """Nothing if its template is gone."""
        template = self._state.template_of(task)
        if template is None:
            return (), ()
        own = {ItemKey(Kind.TASK, task.id): self._packer.pack(self._assignment(task, template))}
        if id(template) not in self._files:
            files = (item for one in template.containers for item in self._payload_items(one))
            self._files[id(template)] = dict(files)
        if task.outcome is not None:
            # It is there for its log. But a job's next run, or the next try after a crash, would
            # fetch and store the same configs again. Secrets do not stay for that.
            kept = self._files[id(template)].items()
            return (own, {key: body for key, body in kept if key.kind is Kind.CONFIG}), ()
        digests = tuple(digest_in(container.image) for container in template.containers)
        return (own, self._files[id(template)]), digests

    def parcels(self, told: Plan, plan: Plan) -> list[AssignmentDiff]:
        """What leads from *told* to *plan*, which is one of these."""
        return self._post.parcels((told.own, plan.own), told.shared, plan.shared)

    def news(self, told: Plan, plan: Plan) -> News:
        """The same, unpacked."""
        diffs = self.parcels(told, plan)
        puts = {k: body for one in diffs for k, body in zip(one.keys, one.bodies, strict=False)}
        return puts, [key for one in diffs if not one.bodies for key in one.keys]

    def _part(self, name: str, make: Callable[[], Items]) -> Items:
        """The part *name*: the very object of before if nothing in it has changed."""
        part = self._parts.get(name)
        if part is None:
            part, before = make(), self._parts_before.get(name)
            if before is not part and before == part:
                part = before
            self._parts[name] = part
        return part

    def _common(self) -> Items:
        """What every node is told: the cluster, the nodes and the replicated volumes."""
        cluster = self._state.cluster
        if cluster is None:
            return {}
        view = ClusterView(
            id=cluster.id,
            epoch=cluster.epoch,
            managers=managers_of(self._view),
            gossip_keys=cluster.gossip_keys,
            gossip_epoch=cluster.gossip_epoch,
            gossip_preset=preset_of(cluster),
            gossip_knobs=cluster.spec.gossip_knobs,
            data_path_port=cluster.data_path_port,
            heartbeat=cluster.spec.heartbeat,
            trust=trust_view(cluster),
            encrypt_networks=cluster.spec.encrypt_networks,
            tunnel_keys_known=cluster.tunnel_keys_known,
            floating=floatingips.view_of(self._state),
            is_rehearsal=cluster.rehearsal is not None,
        )
        return {**cluster_items(view, self._images), **self._node_items(), **self._volume_items()}

    def _volume_items(self) -> Items:
        """A node without a copy needs the name, so that it creates no plain volume in its place."""

        def pack_all() -> tuple[Items, bool]:
            rows = self._state.volumes.values()
            return {ItemKey(Kind.VOLUME, row.id): pack(row) for row in rows}, True

        return self._made.find("volumes", (self._state.tables.get(Table.VOLUME),), pack_all)

    def _node_items(self) -> Items:
        nodes, before = self._state.nodes, self._nodes
        if nodes is before.rows and not before.failed:
            return before.items
        items, nowhere, failed = dict(before.items), displaced(nodes.values()), []
        for id_ in (
            *differing(before.rows, nodes),
            *before.failed,
            *sorted(nowhere ^ before.nowhere),
        ):
            key, body = ItemKey(Kind.NODE, id_), None
            if (node := nodes.get(id_)) is not None:
                view = partial(displaced_view if id_ in nowhere else node_view, node)
                body = self._item(node, Kind.NODE, id_, view)[0].get(key)
                if body is None:
                    failed.append(id_)
            if body is None:
                items.pop(key, None)
            else:
                items[key] = body
        self._nodes = _Nodes(nodes, items, nowhere, tuple(dict.fromkeys(failed)))
        return items

    def _of_network(self, id_: NetworkId) -> Items:
        """The network with all that is on it."""
        network = self._state.networks.get(id_)
        if network is None:
            return EMPTY
        told, containers = at_once(self._tell(id_)), self._containers.get(id_, ())
        ids = sorted(told.services.union(self._services_on.get(id_, ())))
        services = list(filter(None, map(self._state.services.get, ids)))
        source = network, *services, *map(self.roster.listens.get, ids), told, *containers
        make = partial(self._network_items, network, told, services)
        return self._made.find_whole(id_, source, make)

    @cached_property
    def _services_on(self) -> Mapping[str, list[ServiceId]]:
        source = tuple(map(self._state.tables.get, (Table.SERVICE, Table.NETWORK)))
        return self._made.find(("services",), source, lambda: (_by_network(self._state), True))

    def _tell(self, network: NetworkId) -> Steps[Told]:
        if network not in self._told:
            members = self.roster.on_network.get(network, {})
            before = self._told_before.get(network, NOBODY)
            self._told[network] = yield from self._endpoints.tell(network, members, before)
        return self._told[network]

    def _network_items(
        self, network: Network, told: Told, services: list[Service], made: Memo
    ) -> tuple[Items, bool]:
        items: dict[ItemKey, Body] = {}
        view = partial(network_view, network)
        is_whole = self._add(made, items, network, Kind.NETWORK, view)
        items.update(told.items)
        for row in self._containers.get(network.id, ()):
            endpoint = partial(container_endpoint_view, row)
            is_whole &= self._add(made, items, row, Kind.ENDPOINT, endpoint)
        for service in services:
            listens = self.roster.listens.get(service.id, 0)
            found = partial(service_view, service, listens)
            is_whole &= self._add(made, items, service, Kind.SERVICE, found, listens)
        return items, is_whole

    def _add(
        self,
        made: Memo,
        items: dict[ItemKey, Body],
        row: Object,
        kind: Kind,
        view: Callable[[], object],
        *also: object,
    ) -> bool:
        """Put the *view* of *row*, and of what it shows *also*, into *items*; False if it fails."""
        item = made.find((kind, row.id), (row, *also), lambda: self._item(row, kind, row.id, view))
        items.update(item)
        return bool(item)

    def _item(
        self, row: Object, kind: Kind, id_: str, view: Callable[[], object]
    ) -> tuple[Items, bool]:
        """For a memo to keep with its key: a new one takes long to make, hash and compare."""
        body = self._attempt(row, lambda: self._packer.pack(view()))
        return (EMPTY, False) if body is None else ({ItemKey(kind, id_): body}, True)

    def _assignment(self, task: Task, template: TaskTemplate) -> TaskAssignment:
        if template.log_driver is None and self._log_driver is not None:
            template = replace(template, log_driver=self._log_driver)
        service = self._state.services.get(task.service)
        is_over = service is None or task.outcome is not None
        if service is not None and service.spec.is_job:
            log_only = is_over and service.spec_version != task.spec_version
        else:
            log_only = was_stopped(task)
        drained = self._leaving.get(task.id)
        desired = Desired.RUNNING if drained is False else task.desired
        if task.desired is Desired.REMOVE and explains_stop(self._state, task):
            desired, log_only = Desired.SHUTDOWN, True
        return TaskAssignment(
            id=task.id,
            service=task.service,
            service_name=service.spec.name if service is not None else task.service,
            slot=task.slot,
            spec_version=task.spec_version,
            desired=max(desired, Desired.SHUTDOWN) if is_over else desired,
            template=template,
            endpoints=task.endpoints if task.outcome is None else (),
            # The ports of its own version: in an update other tasks may have newer ones.
            ports=of_mode(self._state.ports_of(task), PublishMode.HOST),
            service_labels=service.spec.labels if service is not None else {},
            node=task.node,
            registry_auth=login_of(service, template),
            drained=bool(drained),
            log_only=log_only,
            keeps_volumes=service is not None and keeps_anonymous_volumes(service.spec),
        )

    def _image_items(self, digest: str, node: NodeId) -> Items:
        """Where *node* can fetch an image from that it lacks."""
        if sources := self._sources_of(digest, node):
            view = ImageView(digest=digest, nodes=sources)
        elif (reader := self._readers.of(digest, node)) != node:
            view = ImageView(digest=digest, reader=reader)
        else:
            return {}
        return {ItemKey(Kind.IMAGE, digest): pack(view)}

    def _sources_of(self, digest: str, node: NodeId) -> tuple[NodeId, ...]:
        """Where *node* can fetch an image from.

        A few nodes, from its own on in a ring of all nodes: so the load is shared, and not every
        node is told of, and writes to its disk, each other one that has fetched the image.
        """
        key = digest, kind_of(self._state, node)
        if key not in self._rings:
            holders = self._holders.get(digest, ())
            self._rings[key] = sorted(one for one in holders if has_part(self._lacks, one, *key))
        ring = self._rings[key]
        start = bisect(ring, node)
        return tuple(
            [*ring[start : start + SOURCES_MAX], *ring[: min(start, SOURCES_MAX)]][:SOURCES_MAX]
        )

    def _payload_items(self, container: ContainerTemplate) -> Iterator[tuple[ItemKey, Body]]:
        """The secrets and configs that *container* has as files."""
        for kind, table, references in (
            (Kind.SECRET, Table.SECRET, container.secrets),
            (Kind.CONFIG, Table.CONFIG, container.configs),
        ):
            for reference in references:
                row = self._state.find(table, reference.id)
                if row is not None:
                    yield ItemKey(kind, reference.id), self._packer.pack_payload(table, row)


def _by_network(state: ClusterState) -> dict[str, list[ServiceId]]:
    found: dict[str, list[ServiceId]] = {}
    for service in state.services.values():
        for attachment in service.spec.task.networks:
            found.setdefault(attachment.target, []).append(service.id)
    if (ingress := state.ingress) is not None:
        found[ingress.id] = [one.id for one in state.services.values() if one.is_on(ingress)]
    return found
