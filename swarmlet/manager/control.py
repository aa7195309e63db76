"""Control: what users ask of the cluster, checked and written. Exists on the leader only.

Every refusal is a ControlError or SpecError whose text says what, why and what to do; nothing was
changed then. What is computed from the state is computed again when another change was first.
"""

from __future__ import annotations

import copy
import dataclasses
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from secrets import token_bytes
from typing import Any

import trio

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import (
    CHANGE_BYTES_MAX,
    SPEC_BYTES_MAX,
    STEP_BYTES_MAX,
    ClusterState,
    Draft,
)
from swarmlet.fields.errors import SpecError
from swarmlet.identity import (
    CertificateAuthority,
    new_issued_token,
    new_key,
    secret_digest,
    standing_token,
)
from swarmlet.identity import Role as CertificateRole
from swarmlet.identity.certificates import digest_of
from swarmlet.identity.rotation import RotationRefused
from swarmlet.manager import (
    autolock,
    bindings,
    history,
    kinds,
    levels,
    networks,
    rootrotation,
    routing,
    secrets,
    stacks,
    volumerequests,
    witnesses,
)
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.changes import check_same_kind, delete_service, new_id, put_size, put_spec
from swarmlet.manager.constraints import address_faults
from swarmlet.manager.encryption import (
    NEW,
    change_default,
    is_by_default,
    is_first_key_awaited,
    may_yet_encrypt,
)
from swarmlet.manager.errors import BadRequest, Conflicting, NoSuchImage, TooLarge, Unavailable
from swarmlet.manager.gossipkeys import revoked, rotated
from swarmlet.manager.hostconflicts import port_faults, usable_host
from swarmlet.manager.imagepins import (
    PinImage,
    hold_update,
    images_in,
    login_of,
    pin,
    with_images,
    with_login,
)
from swarmlet.manager.leadership import Leadership, new_gossip_key
from swarmlet.manager.lookup import check_version, cluster_of, find_row, refuse_taken_name
from swarmlet.manager.view import View
from swarmlet.manager.volumeplacement import DataPlan, with_data
from swarmlet.manager.writer import Recorder, Unchanged, Writer
from swarmlet.model import (
    Binding,
    Cluster,
    ClusterSpec,
    JoinToken,
    Mount,
    Network,
    NetworkId,
    NetworkSpec,
    Node,
    NodeId,
    NodeSpec,
    NodeState,
    Object,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Table,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.model.validation import check_cluster, check_node, check_service
from swarmlet.util.codec import pack
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)

TOKEN_LIFE_MAX = 365 * 86400.0
#: Seconds that the removal of a network waits for tasks that are stopping.
STOPPING_TIMEOUT = 30.0
#: Raises ValueError if gossip has no such preset or settings, or they do not go together.
CheckGossip = Callable[[str, Mapping[str, str]], object]


class Control:
    """The writing side of the API, for one term of leadership."""

    def __init__(
        self,
        leadership: Leadership,
        *,
        own: NodeId,
        pin_image: PinImage,
        check_gossip: CheckGossip,
    ) -> None:
        self._leadership = leadership
        self._writer = Writer(leadership)
        self._own = own
        self._pin_image = pin_image
        self._check_gossip = check_gossip
        self.stack_activity = stacks.Activity(leadership.now())
        #: What the user is to know of the change that was asked for.
        self.warnings: list[str] = []

    @property
    def view(self) -> View:
        return self._leadership.view

    def asked_by(self, request: str, record: Recorder | None = None) -> Control:
        """This control for the one change that *request* asks for: it is made once."""
        asked = copy.copy(self)
        asked._writer = Writer(self._leadership, request, record)
        asked.warnings = []
        return asked

    def find_made(self, *, repeated: bool, after: int = 0) -> str | None:
        """What an earlier try of the request made; see Writer."""
        return self._writer.find_made(repeated=repeated, after=after)

    def see_own_host(self, host: HostView) -> None:
        """Know what this leader's host has now, before addresses are given: a link may be new."""
        self._leadership.observations.see_host(self._own, usable_host(host))

    async def hear_nodes(self, until: Callable[[], object]) -> None:
        await self._leadership.hear_nodes(until)

    async def watch(self, tables: Sequence[Table], since: str, seconds: float) -> str:
        """Return the cursor of *tables* once it differs from *since*, or after *seconds*.

        Raises Unavailable when this node no longer leads.
        """
        leadership = self._leadership
        store, observations = leadership.store, leadership.observations
        deadline = trio.current_time() + seconds
        while not leadership.ended.is_set():
            index, reports = leadership.news()
            cursor = kinds.cursor(store.state, tables, f"{leadership.term}.{reports}")
            if cursor != since or trio.current_time() >= deadline:
                return cursor
            waits = partial(store.wait_beyond, index), partial(observations.wait_beyond, reports)
            with trio.move_on_at(deadline):
                await wait_any([*waits, leadership.ended.wait])
        raise Unavailable("this node does not lead the swarm now; try again in a moment")

    # Services.

    async def create_service(
        self,
        spec: ServiceSpec,
        *,
        registry_auth: str = "",
        ask_registry: bool = True,
        awaits_images: bool = False,
        new_volumes: Mapping[str, Mount] = frozendict(),
        data: DataPlan | None = None,
        completed: bool = False,
    ) -> Service:
        """Create it; its nodes may show *registry_auth* (X-Registry-Auth) to the registry.

        *awaits_images*: an image that nobody has is not a reason to refuse it.
        """
        self._check(spec)
        late = images_in(spec) if awaits_images else ()
        spec, _ = await self._pinned(spec, registry_auth, ask_registry=ask_registry, may_lack=late)

        def write(state: ClusterState, draft: Draft) -> Service:
            levels.check_service(state, spec)
            refuse_taken_name(state, Table.SERVICE, spec.name)
            wanted = networks.with_ids(state, spec)
            secrets.check_references(state, wanted)
            routing.check_label(wanted)
            routing.check_owner(state, wanted)
            allocator = self._allocator(state)
            networks.ensure_ingress(state, draft, wanted, allocator, self._leadership)
            now = self._leadership.now()
            service = Service(
                id=ServiceId(new_id(self._leadership.rng)),
                settled_after=0,
                spec=wanted,
                virtual_addresses=allocator.virtual_addresses(wanted, None),
                ports=allocator.ports(wanted, None),
                created_at=now,
                updated_at=now,
                registry_auth=registry_auth,
                image_at=now,
                due_at=now if wanted.schedule is not None else 0.0,
                completed_version=int(completed and wanted.is_job),
            )
            service = with_data(state, service, data)
            draft.put(service)
            self._update_volumes(draft, service, None, new_volumes)
            return service

        await self._prepare_ingress(spec)
        service = await self._write(write)
        self.warnings += [fault.advice for fault in port_faults(self.view, service, ())]
        self.warnings += routing.route_warnings(self.view.state, spec)
        logger.info("service created id=%s name=%s", service.id, spec.name)
        return service

    async def update_service(
        self,
        service: ServiceId,
        spec: ServiceSpec,
        *,
        version: int,
        rollback: bool = False,
        revision: int = 0,
        autoscaled: bool = False,
        if_changed: bool = False,
        registry_auth: str = "",
        ask_registry: bool = True,
        awaits_images: bool = False,
        new_volumes: Mapping[str, Mount] = frozendict(),
        data: DataPlan | None = None,
        completed: bool = False,
    ) -> Service:
        """Replace the spec of *service*; *rollback* goes back to the one before instead.

        With a *revision* of its history, *spec* is that one's, and the rollback goes there.
        *registry_auth* takes the place of the one that it has; "" keeps that.
        """
        known: Service | None = self._leadership.store.state.services.get(service)
        lacking: list[str] = []
        if autoscaled:
            self._writer.skip_history()
        if revision:  # its image may be gone by now
            await self._pinned(spec, login_of(known, spec.task), ask_registry=ask_registry)
        elif not rollback:
            self._check(spec)
            auth = registry_auth or login_of(known, spec.task)
            # An image that it awaits already does not hinder a change of something else.
            late = images_in(spec if awaits_images or not known else known.spec)
            spec, lacking = await self._pinned(spec, auth, ask_registry=ask_registry, may_lack=late)

        def write(state: ClusterState, draft: Draft) -> Service:
            current: Service = find_row(state, Table.SERVICE, service)
            check_version(current, version)
            now = self._leadership.now()
            if rollback:
                wanted = history.spec_before(state, current, revision)
                phase, message = UpdatePhase.ROLLBACK_STARTED, "manually requested rollback"
            else:
                check_same_kind(current, spec)
                if autoscaled:
                    return put_size(draft, current, spec, now)
                routing.check_label(spec, current)
                wanted = networks.with_ids(state, spec)
                phase, message = UpdatePhase.UPDATING, "update in progress"
            levels.check_service(state, wanted)
            secrets.check_references(state, wanted, current)
            allocator = self._allocator(state)
            networks.ensure_ingress(state, draft, wanted, allocator, self._leadership)
            update = UpdateStatus(phase=phase, started_at=now, message=message)
            # With a rollback, Docker's client sends the login for the image that is left.
            current = with_login(current, registry_auth, current.spec if rollback else wanted)
            if if_changed and wanted.task == current.spec.task:
                if current == state.services[service] and self._leadership.is_settled:
                    raise Unchanged(current)  # stacks are deployed by the minute, onto SD cards
                draft.put(current)
                return current
            current = with_data(state, current, data)
            changed = put_spec(draft, current, wanted, allocator, now, update=update)
            if completed and wanted.is_job:
                changed = dataclasses.replace(changed, completed_version=changed.spec_version)
                draft.put(changed)
            self._update_volumes(draft, changed, current.spec, new_volumes)
            return hold_update(draft, changed, lacking)

        await self._prepare_ingress(spec)
        changed = await self._write(write, bytes_max=STEP_BYTES_MAX)
        if not known or changed.ports != known.ports:
            self.warnings += [fault.advice for fault in port_faults(self.view, changed, ())]
        if changed != known and not autoscaled:
            self.warnings += routing.route_warnings(self.view.state, changed.spec)
        if known and changed.spec.task.placement != known.spec.task.placement:
            self.warnings += bindings.placement_warnings(self.view, changed)
        if changed != known:
            logger.info("service updated id=%s spec_version=%d", service, changed.spec_version)
        return changed

    async def abandon_data(self, service: ServiceId, slot: int | None) -> None:
        """Let the replica in *slot*, or all that wait for their volumes, start without them."""
        freed: list[Binding] = []

        def write(state: ClusterState, draft: Draft) -> Service:
            current: Service = find_row(state, Table.SERVICE, service)
            view = dataclasses.replace(self.view, state=state)
            freed[:] = bindings.abandon(view, draft, current, slot)
            return current

        await self._remove(write)
        self.warnings += bindings.abandon_notices(self.view, freed)
        logger.warning("data abandoned replicas=%s", ",".join(binding.id for binding in freed))

    async def change(self, step: Callable[[View, Draft], str | None]) -> None:
        """Write one *step*, such as those of volumerequests.py or users.py."""

        def write(state: ClusterState, draft: Draft) -> str:
            return step(dataclasses.replace(self.view, state=state), draft) or ""

        await self._write(write)

    def _update_volumes(
        self, draft: Draft, service: Service, before: ServiceSpec | None, new: Mapping[str, Mount]
    ) -> None:
        if new or draft.state.volumes:
            view = dataclasses.replace(self.view, state=draft.state)
            ids = {name: (new_id(self._leadership.rng), mount) for name, mount in new.items()}
            found = volumerequests.follow_service(view, draft, service, before, ids)
            self.warnings += [text for text in found if text not in self.warnings]

    async def remove_service(self, service: ServiceId) -> None:
        def write(state: ClusterState, draft: Draft) -> Service:
            current: Service = find_row(state, Table.SERVICE, service)
            delete_service(draft, current, self._leadership.now())
            return current

        removed = await self._remove(write)
        logger.info("service removed id=%s name=%s", service, removed.spec.name)

    # Networks.

    async def create_network(self, spec: NetworkSpec) -> Network:
        def write(state: ClusterState, draft: Draft) -> Network:
            return networks.create(state, draft, spec, self._allocator(state), self._leadership)

        await self._prepare_network(spec)
        network = await self._write(write)
        logger.info("network created id=%s name=%s vni=%d", network.id, spec.name, network.vni)
        return network

    async def _prepare_network(self, spec: NetworkSpec) -> None:
        """Wait until new nodes have told their subnets, and whether they can encrypt."""
        now = self._leadership.now()
        if spec.encrypted:
            await self._wait_while(partial(may_yet_encrypt, now=now), NEW)
        elif is_by_default(self._leadership.store.state, spec):
            await self._wait_while(partial(is_first_key_awaited, now=now), NEW)
        await self._leadership.hear_hosts()

    async def _prepare_ingress(self, spec: ServiceSpec) -> None:
        state = self._leadership.store.state
        if networks.lacks_ingress(state, spec):
            await self._prepare_network(networks.default_ingress(state))

    async def remove_network(self, network: NetworkId) -> None:
        """Remove it, after waiting for tasks of removed services that are still stopping on it."""

        def write(state: ClusterState, draft: Draft) -> str:
            return networks.remove(state, draft, network)

        await self._wait_while(partial(networks.is_being_left, network=network), STOPPING_TIMEOUT)
        name = await self._remove(write)
        logger.info("network removed id=%s name=%s", network, name)

    async def unlist_ingress(self) -> None:
        """Remove the ingress network that is listed, but not made yet."""
        await self._remove(networks.unlist_ingress)

    async def remove_networks(self, ids: Collection[NetworkId]) -> None:
        """Remove all of them, or none; the request is remembered with their names."""
        names = await self._remove(partial(networks.remove_all, ids=ids))
        logger.info("networks removed names=%s", names)

    async def _wait_while(self, holds: Callable[[ClusterState], bool], time_limit: float) -> None:
        """Return when what *holds* now does no more, or after *time_limit* seconds."""
        store = self._leadership.store
        with trio.move_on_after(time_limit):
            while holds(state := store.state):
                await store.wait_beyond(state.index)

    # Simple kinds of objects (kinds.py).

    async def put(self, asked: Object) -> None:
        """Create or update an object; the request is remembered with its kind's receipt."""
        leadership = self._leadership

        def write(state: ClusterState, draft: Draft) -> str:
            context = kinds.Put(
                state=state,
                now=leadership.now(),
                new_id=partial(new_id, leadership.rng),
                allocator=partial(self._allocator, state),
            )
            stored = kinds.put(context, draft, asked)
            if draft.is_empty and leadership.is_settled:
                raise Unchanged(stored)
            logger.info("storing %s id=%s", asked.table.value, stored.id)
            return kinds.KINDS[asked.table].receipt(stored)

        await self._writer.write(write, bytes_max=STEP_BYTES_MAX)

    async def delete(self, asked: kinds.Delete) -> None:
        removed = await self._remove(partial(kinds.delete, asked=asked))
        logger.info("%s removed ids=%s", asked.table.value, removed)

    # Nodes.

    async def update_node(
        self, node: NodeId, spec: NodeSpec, *, version: int, witness: bool | None = None
    ) -> Node:
        check_node(spec)

        def write(state: ClusterState, draft: Draft) -> Node:
            current: Node = find_row(state, Table.NODE, node)
            check_version(current, version)
            if spec.role is Role.WORKER and current.spec.role is Role.MANAGER:
                _refuse_losing_quorum(state, current, self.view)
            if spec.role is Role.MANAGER and current.spec.role is Role.WORKER:
                levels.refuse_as_manager(state, current)
            changed = dataclasses.replace(
                witnesses.updated(current, spec, witness),
                settled_after=current.version,
                updated_at=self._leadership.now(),
            )
            draft.put(changed)
            return changed

        changed = await self._write(write)
        logger.info(
            "node updated id=%s role=%s availability=%s", node, spec.role, spec.availability
        )
        return changed

    async def remove_node(self, node: NodeId, *, force: bool) -> None:
        def write(state: ClusterState, draft: Draft) -> Node:
            current: Node = find_row(state, Table.NODE, node)
            name = current.spec.name or current.facts.hostname
            if current.spec.role is Role.MANAGER or current.role is Role.MANAGER:
                raise BadRequest(
                    f"node {name} is a manager: demote it first with `node demote {name}`"
                )
            if current.state is NodeState.READY and not force:
                raise BadRequest(
                    f"node {name} is not down and can't be removed: run `swarmlet leave` on it, "
                    "or remove it with --force"
                )
            last = sorted(one.name for one in state.volumes.values() if one.in_sync == (node,))
            if last and not force:
                raise BadRequest(
                    f"node {name} has the only up-to-date copy of volume {', '.join(last)}: bring "
                    "it back, or remove it with --force"
                )
            draft.delete(current)
            # It knows the keys of gossip: others take their place, one step after the other.
            draft.put(revoked(cluster_of(state), self._leadership.now(), new_gossip_key))
            return current

        await self._remove(write)
        logger.info("node removed id=%s", node)

    # The cluster.

    async def update_cluster(
        self,
        spec: ClusterSpec,
        *,
        version: int,
        rotate: frozenset[Role] = frozenset(),
        gossip_key: bool = False,
        log_key: bool = False,
        unlock_key: bool = False,
        compromised: bool = False,
    ) -> Cluster:
        """Change the settings; the standing join tokens of the roles in *rotate* get new ones.

        *gossip_key*: the next key of gossip is handed out, and soon takes the place of this one.
        *log_key*: every manager seals its log with another key, now or when it is back.
        *unlock_key*: another one opens the managers after a start.
        Another *spec.force_rotate*: another root certificate takes the place of this one, which
        loses all trust soon if it is *compromised*, and so do all join tokens and gossip's keys:
        they lie beside its key.
        """
        check_cluster(spec)
        known = self._leadership.store.state.cluster
        if spec.encrypt_networks and not (known and known.spec.encrypt_networks):
            await self._wait_while(partial(may_yet_encrypt, now=self._leadership.now()), NEW)

        def write(state: ClusterState, draft: Draft) -> Cluster:
            current = cluster_of(state)
            check_version(current, version)
            settled = settle_gossip(spec, current.spec, self._check_gossip)
            if spec.encrypt_networks != current.spec.encrypt_networks:
                change_default(state, draft, self.view.connections, encrypts=spec.encrypt_networks)
            generations = dict(current.token_generation)
            for role in rotate:
                generations[role.value] = generations.get(role.value, 1) + 1
            changed = dataclasses.replace(
                current,
                spec=settled,
                token_generation=generations,
                settled_after=current.version,
                updated_at=self._leadership.now(),
            )
            if gossip_key:
                changed = rotated(changed, changed.updated_at, new_gossip_key)
            if log_key:
                changed = dataclasses.replace(changed, log_key=changed.log_key + 1)
            changed = autolock.locked(changed, new_key, rotate=unlock_key)
            if spec.force_rotate != current.spec.force_rotate:
                changed = _with_new_root(changed, compromised=compromised)
                if compromised:
                    changed = revoked(changed, changed.updated_at, new_gossip_key)
                    changed = dataclasses.replace(changed, token_key=token_bytes(32))
                    for token in state.join_tokens.values():
                        draft.delete(token)
            draft.put(changed)
            return changed

        changed = await self._write(write)
        if gossip_key:
            logger.info("gossip key handed out epoch=%d", changed.gossip_keys[-1].epoch)
        if log_key or unlock_key:
            logger.info("new keys for the managers' logs requested number=%d", changed.log_key)
        if changed.roots is not None and changed.roots.since == changed.updated_at:
            logger.info("root certificate handed out compromised=%s", compromised)
        for role in sorted(rotate):
            logger.info("join token rotated role=%s", role)
        return changed

    def token(self, role: Role) -> str:
        """The standing join token of *role*."""
        cluster = cluster_of(self._leadership.store.state)
        generation = cluster.token_generation.get(role.value, 1)
        digest = digest_of(cluster.ca_certificate)
        token = standing_token(digest, cluster.token_key, CertificateRole(role.value), generation)
        return str(token)

    def unlock_key(self) -> str:
        return autolock.shown_key(cluster_of(self._leadership.store.state))

    async def create_token(
        self, role: Role, *, ttl: float, uses: int, labels: Mapping[str, str]
    ) -> str:
        """Issue a token that ends after *ttl* seconds or *uses* joins, shown this once."""
        if not 0 < ttl <= TOKEN_LIFE_MAX:
            raise SpecError("ttl", f"{ttl} seconds; a token lives up to a year")
        if not 1 <= uses <= 10_000:
            raise SpecError("uses", f"{uses} is not 1 to 10000")
        digest = digest_of(cluster_of(self._leadership.store.state).ca_certificate)
        token = new_issued_token(digest, token_bytes)

        def write(state: ClusterState, draft: Draft) -> str:
            now = self._leadership.now()
            draft.put(
                JoinToken(
                    id=token.id,
                    role=role,
                    secret_digest=secret_digest(token),
                    expires_at=now + ttl,
                    uses_left=uses,
                    labels=labels,
                    created_at=now,
                    updated_at=now,
                )
            )
            return str(token)

        await self._write(write)
        logger.info("join token issued id=%s role=%s uses=%d", token.id, role, uses)
        return str(token)

    async def remove_token(self, token: str) -> None:
        def write(state: ClusterState, draft: Draft) -> str:
            draft.delete(find_row(state, Table.JOIN_TOKEN, token))
            return token

        await self._write(write)
        logger.info("join token revoked id=%s", token)

    # How all of it is written.

    async def _remove[T](self, write: Callable[[ClusterState, Draft], T]) -> T:
        """Have *write* written, which removes something: that never fails for its size."""
        result, _ = await self._writer.write(write, bytes_max=STEP_BYTES_MAX)
        return result

    async def _write[T](
        self, write: Callable[[ClusterState, Draft], T], *, bytes_max: int = CHANGE_BYTES_MAX
    ) -> T:
        """Have *write* written, and return the object that it made as the store has it now."""
        result, index = await self._writer.write(write, bytes_max=bytes_max)
        if dataclasses.is_dataclass(result) and not isinstance(result, type):
            replaced: Any = dataclasses.replace(result, version=index)
            return replaced  # type: ignore[no-any-return]
        return result

    def _allocator(self, state: ClusterState) -> Allocator:
        return self._leadership.allocator(state)

    def _check(self, spec: ServiceSpec) -> None:
        check_service(spec)
        # A service that is created must be one that can be changed, too.
        if (size := len(pack(spec))) > SPEC_BYTES_MAX:
            raise TooLarge(
                f"the service's spec has {size} bytes, and at most {SPEC_BYTES_MAX} are allowed: "
                "put what is long in its environment, its labels or its arguments into a config"
            )
        self.warnings += address_faults(spec.task.placement)

    async def _pinned(
        self, spec: ServiceSpec, login: str, *, ask_registry: bool, may_lack: Collection[str] = ()
    ) -> tuple[ServiceSpec, list[str]]:
        """Return *spec* with digests, and the images of *may_lack* that nobody has.

        Those keep their names until the leader finds them (daemon/imagepinning.py).
        """
        images, lacking = {}, []
        for asked in images_in(spec):
            try:
                pinned = await pin(self._pin_image, asked, spec, login, ask_registry=ask_registry)
            except NoSuchImage as exc:
                if asked not in may_lack:
                    raise
                lacking.append(asked)
                self.warnings.append(f"{exc}. The service takes it once it is there")
                continue
            self.warnings.extend(filter(None, [pinned.warning]))
            images[asked] = pinned.image
        task = with_images(spec.task, images)
        return spec if task == spec.task else dataclasses.replace(spec, task=task), lacking


def _with_new_root(cluster: Cluster, *, compromised: bool) -> Cluster:
    now = cluster.updated_at
    successor = CertificateAuthority.create(cluster.id, now=now)
    try:
        return rootrotation.begun(cluster, successor, now=now, compromised=compromised)
    except RotationRefused as exc:
        raise Conflicting(str(exc)) from exc


def _refuse_losing_quorum(state: ClusterState, demoted: Node, view: View) -> None:
    managers = [n for n in state.nodes.values() if n.spec.role is Role.MANAGER]
    name = demoted.spec.name or demoted.facts.hostname
    if len(managers) == 1:
        raise BadRequest(
            f"node {name} is the last manager: promote another node first, or end the cluster "
            "with `swarmlet leave --force`"
        )
    left = [manager for manager in managers if manager.id != demoted.id]
    alive = [one for one in left if view.is_up(one.id) and not one.facts.raft_fault]  # locked, say
    if len(alive) * 2 <= len(left):
        raise BadRequest(
            f"without node {name} only {len(alive)} of {len(left)} managers would be up, which is "
            "no quorum: bring the others back, unlock them or remove them first"
        )


def settle_gossip(spec: ClusterSpec, current: ClusterSpec, check: CheckGossip) -> ClusterSpec:
    """Return *spec* without the settings that are taken back (an empty text). Raises SpecError.

    A bad setting that an older release let in does not hinder a change of something else.
    """
    if (spec.gossip_preset, spec.gossip_knobs) == (current.gossip_preset, current.gossip_knobs):
        return spec
    for field, knobs in (("preset", {}), ("knobs", spec.gossip_knobs)):
        try:
            check(spec.gossip_preset, knobs)
        except ValueError as exc:
            raise SpecError(f"gossip_{field}", str(exc)) from exc
    knobs = {name: value for name, value in spec.gossip_knobs.items() if value}
    return dataclasses.replace(spec, gossip_knobs=knobs)
