"""The agreed state of a pretended cluster, and the leader's Control of it."""

from __future__ import annotations

import dataclasses
import itertools
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import Applied, ClusterState, Draft, apply
from swarmlet.identity import CertificateAuthority
from swarmlet.manager import autolock, kinds, secrets, stacks, witnesses
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.bindings import abandon
from swarmlet.manager.control import settle_gossip
from swarmlet.manager.errors import Conflicting, NameTaken, NotFound, OutOfSequence
from swarmlet.manager.levels import OLDEST
from swarmlet.manager.networks import unlist_ingress
from swarmlet.manager.view import View
from swarmlet.model import (
    Cluster,
    ClusterId,
    ClusterSpec,
    Connection,
    Desired,
    Endpoint,
    Global,
    JoinToken,
    Network,
    NetworkId,
    NetworkSpec,
    Node,
    NodeFacts,
    NodeId,
    NodeSpec,
    NodeState,
    Object,
    Observation,
    Outcome,
    Replicated,
    Request,
    Revision,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Table,
    Task,
    TaskId,
    TaskState,
    UpdatePhase,
    UpdateStatus,
    VirtualAddress,
    revision_id,
)
from swarmlet.model.validation import check_network_spec, check_node, check_service
from swarmlet.swim.settings import read_settings

NOW = 1_700_000_000.0
H1, H2, H3 = (NodeId(f"{name}{'0' * 22}{name}") for name in ("1a", "2b", "3c"))
NAMES = {H1: "h1", H2: "h2", H3: "h3"}


class Asked:
    """The Control of one request: its change is remembered."""

    def __init__(self, cluster: FakeCluster, request: str, record: Any) -> None:
        self._cluster, self._request, self._record = cluster, request, record

    def find_made(self, *, repeated: bool, after: int = 0) -> str | None:
        found = self._cluster.state.find(Table.REQUEST, self._request)
        return found.made if found is not None else None

    def __getattr__(self, name: str) -> Any:
        self._cluster.request, self._cluster.record = self._request, self._record
        return getattr(self._cluster, name)


class FakeCluster:
    """The agreed state and what was observed; it is also the leader's Control."""

    def __init__(self) -> None:
        self.state = ClusterState()
        self.stack_activity = stacks.Activity(NOW)
        self.observations: dict[TaskId, Observation] = {}
        self.explanations: dict[TaskId, str] = {}
        self.hosts: Mapping[NodeId, HostView] = {}
        self.request = ""
        self.record: Any = None
        self.warnings: list[str] = []
        #: images that no node has: their tasks are rejected
        self.bad_images: set[str] = set()
        self.generation = {Role.WORKER: 1, Role.MANAGER: 1}
        self._ids = itertools.count(1)
        draft = Draft(self.state)
        draft.put(
            Cluster(
                id=ClusterId("c" * 25),
                ca_certificate=CertificateAuthority.create("c" * 26, now=NOW).certificate,
                ca_key=b"the CA's key",
                token_key=b"the key of the tokens",
                created_at=NOW,
            )
        )
        for number, (id_, name) in enumerate(NAMES.items(), 1):
            role = Role.WORKER if id_ == H3 else Role.MANAGER
            facts = NodeFacts(
                schema=OLDEST,
                hostname=name,
                architecture="amd64",
                nano_cpus=4_000_000_000,
                memory_bytes=8 << 30,
                engine_version="0.1.0",
                address=f"10.0.0.{number}",
                port=2377,
            )
            draft.put(
                Node(id=id_, spec=NodeSpec(role=role), role=role, facts=facts, created_at=NOW)
            )
        self.commit(draft)
        self.add_network(NetworkSpec(name="ingress", ingress=True))

    def new_id(self) -> str:
        return f"{next(self._ids):x}".ljust(25, "z")

    def commit(self, draft: Draft, made: str = "") -> None:
        if self.record:
            self.record(draft, NOW)
            self.record = None
        if self.request:
            draft.put(Request(id=self.request, made=made, created_at=NOW))
            self.request = ""
        index = self.state.index + 1
        self.state, verdict = apply(self.state, draft.change(), index=index, entry_term=1)
        assert isinstance(verdict, Applied), verdict

    def add_network(self, spec: NetworkSpec) -> Network:
        number = len(self.state.networks)
        network = Network(
            id=NetworkId(self.new_id()),
            spec=spec,
            subnet=spec.subnet or f"10.128.{number}.0/24",
            gateway=spec.gateway or f"10.128.{number}.1",
            vni=4096 + number,
            created_at=NOW,
        )
        draft = Draft(self.state)
        draft.put(network)
        self.commit(draft, network.id)
        found = self.state.networks[network.id]
        return found

    # Control.

    @property
    def view(self) -> View:
        nodes = self.state.nodes
        return View(
            state=self.state,
            observations=dict(self.observations),
            connections={
                id_: Connection.READY
                for id_, node in nodes.items()
                if node.state is NodeState.READY
            },
            reported=frozenset(nodes),
            explanations=dict(self.explanations),
            hosts=self.hosts,
            now=NOW,
        )

    def asked_by(self, request: str, record: Any = None) -> Any:
        return Asked(self, request, record) if request or record else self

    def find_made(self, *, repeated: bool, after: int = 0) -> str | None:
        return None  # no request is named

    async def hear_nodes(self, until: Callable[[], object]) -> None:
        """It has heard them all."""

    async def watch(self, tables: Sequence[Table], since: str, seconds: float) -> str:
        """Tests change its observations in place, so it always says that something has changed."""
        return str(int(since or 0) + 1)

    def see_own_host(self, host: HostView) -> None:
        """It is the machine of the tests, which is none of the cluster's."""

    async def create_service(
        self,
        spec: ServiceSpec,
        *,
        registry_auth: str = "",
        ask_registry: bool = True,
        **_: object,
    ) -> Service:
        check_service(spec)
        spec = self._resolve(spec)
        secrets.check_references(self.state, spec)
        if any(s.spec.name == spec.name for s in self.state.services.values()):
            raise NameTaken(f"service {spec.name} already exists; choose another name")
        ports = tuple(
            dataclasses.replace(port, published=port.published or 30000 + n)
            for n, port in enumerate(spec.endpoint.ports)
        )
        vips = tuple(
            VirtualAddress(network=NetworkId(a.target), address="10.128.1.2")
            for a in spec.task.networks
            if spec.endpoint.mode != "dnsrr"
        )
        service = Service(
            id=ServiceId(self.new_id()),
            registry_auth=registry_auth,
            spec=spec,
            ports=ports,
            virtual_addresses=vips,
            created_at=NOW,
            updated_at=NOW,
        )
        draft = Draft(self.state)
        draft.put(service)
        self.commit(draft, service.id)
        self.settle()
        return self.state.services[service.id]

    async def update_service(
        self,
        service: ServiceId,
        spec: ServiceSpec,
        *,
        version: int,
        rollback: bool = False,
        **_: object,
    ) -> Service:
        row = self.state.services[service]
        if row.version != version:
            raise OutOfSequence("service", version, row.version)
        check_service(spec)
        spec = spec if rollback else self._resolve(spec)
        changed = spec.task != row.spec.task
        draft = Draft(self.state)
        if changed:
            draft.put(
                Revision(
                    id=revision_id(row.id, row.spec_version),
                    service=row.id,
                    spec_version=row.spec_version,
                    task=row.spec.task,
                )
            )
        phase = UpdatePhase.ROLLBACK_COMPLETED if rollback else UpdatePhase.COMPLETED
        status = UpdateStatus(phase=phase, started_at=NOW, completed_at=NOW, message="done")
        draft.put(
            dataclasses.replace(
                row,
                spec=spec,
                previous_spec=row.spec,
                spec_version=row.spec_version + changed,
                update=status if changed else None,
                ports=spec.endpoint.ports,
            )
        )
        self.commit(draft)
        self.settle()
        return self.state.services[service]

    async def change(self, step: Callable[[View, Draft], str | None]) -> None:
        draft = Draft(self.state)
        self.commit(draft, step(self.view, draft) or "")

    async def abandon_data(self, service: ServiceId, slot: int | None) -> None:
        draft = Draft(self.state)
        abandon(self.view, draft, self.state.services[service], slot)
        self.commit(draft)

    async def remove_service(self, service: ServiceId) -> None:
        draft = Draft(self.state)
        draft.delete(self.state.services[service])
        for task in self.state.tasks.values():
            if task.service == service:
                draft.delete(task)
        self.commit(draft)

    async def create_network(self, spec: NetworkSpec) -> Network:
        check_network_spec(spec)
        if any(n.spec.name == spec.name for n in self.state.networks.values()):
            raise NameTaken(f"network {spec.name} already exists; choose another name")
        return self.add_network(spec)

    async def remove_network(self, network: NetworkId) -> None:
        users = [
            s.spec.name
            for s in self.state.services.values()
            if network in [a.target for a in s.spec.task.networks]
        ]
        if users:
            raise Conflicting(f"network is in use by service {users[0]}; remove that first")
        draft = Draft(self.state)
        draft.delete(self.state.networks[network])
        self.commit(draft)

    async def unlist_ingress(self) -> None:
        draft = Draft(self.state)
        unlist_ingress(self.state, draft)
        self.commit(draft)

    async def remove_networks(self, networks: Collection[NetworkId]) -> None:
        draft = Draft(self.state)
        rows = [self.state.networks[network] for network in networks]
        for row in rows:
            draft.delete(row)
        self.commit(draft, " ".join(row.spec.name for row in rows))

    async def put(self, asked: Object) -> None:
        allocator = partial(Allocator, self.state, random.Random(1))
        context = kinds.Put(state=self.state, now=NOW, new_id=self.new_id, allocator=allocator)
        stored = kinds.put(context, draft := Draft(self.state), asked)
        self.commit(draft, kinds.KINDS[asked.table].receipt(stored))

    async def delete(self, asked: kinds.Delete) -> None:
        draft = Draft(self.state)
        self.commit(draft, kinds.delete(self.state, draft, asked))

    async def update_node(
        self, node: NodeId, spec: NodeSpec, *, version: int, witness: bool | None = None
    ) -> Node:
        check_node(spec)
        row = self.state.nodes[node]
        if row.version != version:
            raise OutOfSequence("node", version, row.version)
        draft = Draft(self.state)
        row = witnesses.updated(row, spec, witness)
        draft.put(dataclasses.replace(row, role=spec.role))
        self.commit(draft)
        self.settle()
        return self.state.nodes[node]

    async def remove_node(self, node: NodeId, *, force: bool) -> None:
        row = self.state.nodes[node]
        if row.state is not NodeState.DOWN and not force:
            raise Conflicting(f"node {row.facts.hostname} is not down; use --force")
        draft = Draft(self.state)
        draft.delete(row)
        self.commit(draft)

    async def update_cluster(
        self,
        spec: ClusterSpec,
        *,
        version: int,
        rotate: frozenset[Role] = frozenset(),
        log_key: bool = False,
        unlock_key: bool = False,
        **_: bool,
    ) -> Cluster:
        row = self.state.cluster
        assert row is not None
        if row.version != version:
            raise OutOfSequence("swarm", version, row.version)
        for role in rotate:
            self.generation[role] += 1
        spec = settle_gossip(spec, row.spec, read_settings)
        draft = Draft(self.state)
        changed = dataclasses.replace(row, spec=spec, log_key=row.log_key + log_key)
        draft.put(autolock.locked(changed, lambda: b"%032d" % self.state.index, rotate=unlock_key))
        self.commit(draft)
        assert self.state.cluster is not None
        return self.state.cluster

    def token(self, role: Role) -> str:
        return f"SWL1-digest-{role}-{self.generation[role]}"

    def unlock_key(self) -> str:
        assert self.state.cluster is not None
        key = self.state.cluster.unlock_key
        return f"SWLKEY-1-{int(key)}" if key else ""

    async def create_token(
        self, role: Role, *, ttl: float, uses: int, labels: Mapping[str, str]
    ) -> str:
        token = f"SWL1-digest-{role}-{ttl:g}-{uses}-{','.join(labels)}"
        draft = Draft(self.state)
        id_ = f"t{len(self.state.join_tokens)}"
        draft.put(
            JoinToken(
                id=id_,
                role=role,
                secret_digest=b"",
                expires_at=self.view.now + ttl,
                uses_left=uses,
                labels=labels,
            )
        )
        self.commit(draft, token)
        return token

    async def remove_token(self, token: str) -> None:
        draft = Draft(self.state)
        draft.delete(self.state.join_tokens[token])
        self.commit(draft)

    # The instant orchestrator.

    def settle(self) -> None:
        for service in self.state.services.values():
            self._settle(service)

    def _settle(self, service: Service) -> None:
        ready = [
            n.id
            for n in self.state.nodes.values()
            if n.state is NodeState.READY and n.spec.availability == "active"
        ]
        live = [
            t
            for t in self.state.tasks.values()
            if t.service == service.id and t.outcome is None and t.spec_version
        ]
        wanted: list[tuple[int, NodeId]] = []
        match service.spec.mode:
            case Replicated(replicas):
                places = itertools.cycle(ready or [NodeId("")])
                wanted = [(slot, next(places)) for slot in range(1, replicas + 1)]
            case Global():
                wanted = [(0, node) for node in ready]
        draft = Draft(self.state)
        kept = set()
        for task in live:
            good = task.spec_version == service.spec_version and task.node in ready
            key = (task.slot, task.node if not task.slot else "")
            if good and key in {(s, n if not s else "") for s, n in wanted}:
                kept.add(key)
                continue
            outcome = Outcome(state=TaskState.SHUTDOWN, at=NOW, message="shutdown")
            draft.put(dataclasses.replace(task, desired=Desired.SHUTDOWN, outcome=outcome))
        for slot, node in wanted:
            if (slot, node if not slot else "") not in kept:
                self._start(draft, service, slot, node)
        self.commit(draft)

    def _start(self, draft: Draft, service: Service, slot: int, node: NodeId) -> None:
        task = Task(
            id=TaskId(self.new_id()),
            service=service.id,
            spec_version=service.spec_version,
            slot=slot,
            node=node,
            only_node=NodeId("") if slot else node,
            created_at=NOW + len(self.state.tasks) / 1000,
            endpoints=tuple(
                Endpoint(network=NetworkId(a.target), address=f"10.128.1.{10 + slot}")
                for a in service.spec.task.networks
            ),
        )
        image = service.spec.task.container.image
        if not node:
            self.explanations[task.id] = "no suitable node (3 nodes not available)"
        elif image.partition("@")[0] in self.bad_images:
            outcome = Outcome(state=TaskState.REJECTED, at=NOW, error=f"no such image: {image}")
            task = dataclasses.replace(task, outcome=outcome, desired=Desired.SHUTDOWN)
        else:
            self.observations[task.id] = Observation(
                state=TaskState.RUNNING,
                at=NOW,
                message="started",
                container=f"c-{task.id}",
                pid=1234,
                ready=True,
            )
        draft.put(task)

    def _resolve(self, spec: ServiceSpec) -> ServiceSpec:
        """Names of networks become ids."""
        attachments = []
        for attachment in spec.task.networks:
            found = [
                n for n in self.state.networks.values() if attachment.target in (n.id, n.spec.name)
            ]
            if not found:
                raise NotFound("network", attachment.target)
            attachments.append(dataclasses.replace(attachment, target=found[0].id))
        task = dataclasses.replace(spec.task, networks=tuple(attachments))
        return dataclasses.replace(spec, task=task)

    def end_task(self, task: TaskId, outcome: Outcome) -> None:
        draft = Draft(self.state)
        draft.put(dataclasses.replace(self.state.tasks[task], outcome=outcome))
        self.commit(draft)

    def set_down(self, node: NodeId) -> None:
        draft = Draft(self.state)
        row = self.state.nodes[node]
        draft.put(dataclasses.replace(row, state=NodeState.DOWN, state_since=row.created_at + 1))
        self.commit(draft)
