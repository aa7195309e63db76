"""Enrolment: the leader lets nodes join and renew. Other managers send them to it.

A shell around tokens and the CA: verify, write the node into the store and sign, in one change.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from swarmlet.cluster.state import Draft
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown, Store
from swarmlet.fields.errors import SpecError
from swarmlet.identity import (
    ClusterClock,
    Grant,
    Issued,
    JoinFacts,
    JoinFault,
    JoinPending,
    JoinRefused,
    JoinRequest,
    NodeCertificate,
    Removed,
    Token,
    TrustAnswer,
    TrustBundle,
    keys_after_renewal,
    node_id_of,
    verify_token,
)
from swarmlet.identity import Role as CertificateRole
from swarmlet.identity.certificates import digest_of
from swarmlet.manager import witnesses
from swarmlet.manager.assignments import managers_of
from swarmlet.manager.errors import ControlError
from swarmlet.manager.gossipkeys import revoked
from swarmlet.manager.leadership import Leadership, new_gossip_key
from swarmlet.manager.levels import refuse_as_manager
from swarmlet.manager.rootrotation import authority_of, trust_of
from swarmlet.manager.subnets import refuse_on_ingress, refuse_other_family
from swarmlet.model import Availability, Cluster, Node, NodeFacts, NodeId, NodeSpec, NodeState, Role
from swarmlet.model.nodefacts import usable_facts
from swarmlet.streams.addresses import format_address
from swarmlet.transport import (
    EndOfStream,
    EnrolmentRefused,
    EnrolmentUnavailable,
    Framed,
    FrameStream,
)
from swarmlet.util.codec import BadMessage
from swarmlet.util.numerals import is_number
lazy from swarmlet.api.cluster.lookup import find_node
lazy from swarmlet.manager import replacement

logger = logging.getLogger(__name__)

ATTEMPTS_MAX = 5
#: Seconds that the leader may take over a join that was handed on.
HANDED_ON_TIMEOUT = 20.0


class ManagerEnrolment:
    """swarmlet.transport.Enrolment on a manager; *leadership* is None while it does not lead.

    A joiner has one address and need not know which manager leads, so its request is handed on. A
    renewal is not: it counts by the caller's certificate. The refusal names the managers, for a
    node that was off for long may not know the one that leads.
    """

    def __init__(
        self,
        store: Store,
        leadership: Callable[[], Leadership | None],
        dial_leader: Callable[[], Awaitable[FrameStream]],
        clock: ClusterClock | None = None,
    ) -> None:
        self._clock = clock
        self._store = store
        self._leadership = leadership
        self._dial_leader = dial_leader

    def trust(self) -> TrustAnswer:
        cluster = self._cluster()
        return TrustAnswer(cluster=cluster.id, bundle=trust_of(cluster))

    async def join(
        self, token: Token, public_key: bytes, request: JoinRequest, address: str
    ) -> Issued | JoinPending | JoinRefused:
        leadership = self._leadership()
        if leadership is None:
            return await self._hand_on(request)
        replaced = request.facts.facts.get("replace", "")
        for _ in range(ATTEMPTS_MAX):
            async with leadership.writing:
                state = leadership.store.state
                cluster = self._cluster()
                node_id = NodeId(node_id_of(public_key))
                existing = state.nodes.get(node_id)
                if existing is not None and public_key in existing.public_keys:
                    # The answer to an earlier try was lost: the same node, no second use.
                    return self._admitted(leadership, existing, public_key, replaced)
                grant = verify_token(
                    token,
                    roots=trust_of(cluster).digests(),
                    key=cluster.token_key,
                    generations=_generations(cluster),
                    find_issued=state.join_tokens.get,
                    now=leadership.now(),
                )
                draft = Draft(state)
                node = _new_node(node_id, public_key, request.facts, grant, leadership)
                try:
                    if replaced:
                        old = find_node(state, replaced)
                        replacement.check_replaceable(state, old)
                        node = replacement.successor_of(old, node)
                        draft.delete(old)
                        draft.put(revoked(cluster, leadership.now(), new_gossip_key))
                    refuse_on_ingress(state, node.facts.address)
                    refuse_other_family(state, node.facts.address)
                    if node.spec.role is Role.MANAGER:
                        refuse_as_manager(state, node)
                    if request.facts.facts.get("witness"):
                        node = witnesses.admit(node)
                except (SpecError, ControlError) as exc:
                    raise EnrolmentRefused(JoinFault.REQUEST, str(exc)) from exc
                node = dataclasses.replace(node, issuer=digest_of(cluster.ca_certificate))
                draft.put(node)
                if grant.issued:
                    row = state.join_tokens[token.id]
                    draft.put(dataclasses.replace(row, uses_left=row.uses_left - 1))
                if await _commit(leadership, draft):
                    if replaced:
                        logger.info("node replaced old=%s new=%s", old.id, node.id)
                    return self._admitted(leadership, node, public_key, replaced)
        raise EnrolmentUnavailable("too many nodes join at once: try again")

    def _admitted(self, leadership: Leadership, node: Node, key: bytes, replaced: str) -> Issued:
        issued = self._issue(leadership, self._cluster(), node, key)
        if not replaced:
            return issued
        warnings = replacement.data_warnings(leadership.store.state, node)
        return dataclasses.replace(issued, name=node.facts.hostname, warnings=warnings)

    async def renew(self, certificate: NodeCertificate, public_key: bytes) -> Issued:
        leadership = self._leading()
        for _ in range(ATTEMPTS_MAX):
            async with leadership.writing:
                state = leadership.store.state
                node = state.nodes.get(NodeId(certificate.node))
                if node is None:
                    raise EnrolmentRefused(
                        JoinFault.RIGHTS,
                        f"node {certificate.node} is not a member of this cluster: join it again",
                    )
                cluster = self._cluster()
                # The old root goes once all have moved: a node that lost this answer would be out.
                needs_proof = cluster.roots is not None and cluster.roots.compromised
                renewed = dataclasses.replace(
                    node,
                    public_keys=keys_after_renewal(
                        asked_with=certificate.public_key, asked_for=public_key
                    ),
                    issuer=node.issuer if needs_proof else digest_of(cluster.ca_certificate),
                )
                if renewed == node:
                    return self._issue(leadership, cluster, node, public_key)
                draft = Draft(state)
                draft.put(dataclasses.replace(renewed, updated_at=leadership.now()))
                if await _commit(leadership, draft):
                    return self._issue(leadership, cluster, node, public_key)
        raise EnrolmentUnavailable("the node changes all the time: try again")

    def noting_issuers(self, serve: Callable[[FrameStream], Awaitable[None]]) -> Framed:
        """Return the handler *serve*, which first notes if its caller has moved to a new root.

        A node tries each new certificate at the CA, and shows it to the next leader in a session.
        """

        async def handle(stream: FrameStream) -> None:
            if stream.peer.certificate is not None:
                with suppress(EnrolmentUnavailable):
                    await self._note_issuer(stream.peer.certificate)
            await serve(stream)

        return Framed(handle)

    async def _note_issuer(self, shown: NodeCertificate) -> None:
        for _ in range(ATTEMPTS_MAX):
            leadership = self._leadership()
            if leadership is None or self._moved(shown) is None:
                return
            async with leadership.writing:
                if node := self._moved(shown):
                    draft = Draft(self._store.state)
                    draft.put(dataclasses.replace(node, updated_at=leadership.now()))
                    await _commit(leadership, draft)

    def _moved(self, shown: NodeCertificate) -> Node | None:
        """Its node with the root that signs now, if that signed *shown* and this is news."""
        node, root = self._store.state.nodes.get(NodeId(shown.node)), self._cluster().ca_certificate
        if (
            node
            and node.issuer != digest_of(root)
            and TrustBundle(roots=(root,)).vouches(shown.der)
        ):
            return dataclasses.replace(node, issuer=digest_of(root))
        return None

    def removed(self, node: str) -> Removed:
        state, cluster = self._leading().store.state, self._cluster()
        if NodeId(node) in state.nodes:
            raise EnrolmentRefused(JoinFault.REQUEST, f"node {node} belongs to the cluster")
        return Removed(epoch=cluster.epoch, index=state.index, past_epochs=cluster.past_epochs)

    async def _hand_on(self, request: JoinRequest) -> Issued | JoinPending | JoinRefused:
        try:
            with trio.fail_after(HANDED_ON_TIMEOUT):
                leader = await self._dial_leader()
                async with leader:
                    await leader.send(request)
                    answer = await leader.receive()
        except (OSError, EndOfStream, BadMessage, trio.TooSlowError) as exc:
            raise EnrolmentUnavailable(
                f"the leader could not be asked ({exc}): try again in a moment"
            ) from exc
        if not isinstance(answer, Issued | JoinPending | JoinRefused):
            raise EnrolmentUnavailable(f"the leader answered with a {type(answer).__name__}")
        return answer

    def _issue(
        self, leadership: Leadership, cluster: Cluster, node: Node, public_key: bytes
    ) -> Issued:
        now = leadership.now()
        certificate = authority_of(cluster).issue(
            public_key,
            node=node.id,
            role=CertificateRole(node.present_role.value),
            # After a clock that was ahead, nodes take all that ends before their floor for ended.
            now=max(now, self._clock.floor) if self._clock else now,
            lifetime=cluster.spec.certificate_life,
        )
        managers = managers_of(leadership.view)
        trust = trust_of(cluster)
        return Issued(
            node=node.id,
            # A node that knows only an older root finds the way from this one over the crosses.
            chain=(certificate, *trust.crosses),
            bundle=trust,
            managers=tuple(format_address((m.address, m.port)) for m in managers),
            clock=now,
        )

    def _leading(self) -> Leadership:
        leadership = self._leadership()
        if leadership is None:
            facts = (n.facts for n in self._store.state.nodes.values() if n.role is Role.MANAGER)
            raise EnrolmentUnavailable(
                "this manager does not lead just now: ask another manager, or try again",
                managers=tuple((one.address, one.port) for one in facts if one.address),
            )
        return leadership

    def _cluster(self) -> Cluster:
        cluster = self._store.state.cluster
        if cluster is None:
            raise EnrolmentUnavailable("this manager has not caught up yet: ask another one")
        return cluster


async def _commit(leadership: Leadership, draft: Draft) -> bool:
    """Write *draft*; False if another change came first. Raises EnrolmentUnavailable."""
    try:
        await leadership.commit(draft)
    except ChangeConflict:
        return False
    except (NotLeader, OutcomeUnknown) as exc:
        raise EnrolmentUnavailable(f"no quorum of managers: {exc}") from exc
    return True


def _generations(cluster: Cluster) -> dict[str, int]:
    return {role.value: cluster.token_generation.get(role.value, 1) for role in Role}


def _new_node(
    id_: NodeId, public_key: bytes, facts: JoinFacts, grant: Grant, leadership: Leadership
) -> Node:
    now = leadership.now()
    wanted = facts.facts.get("availability", "")
    known = [availability for availability in Availability if availability.value == wanted]
    host, _, port = facts.address.rpartition(":")
    schema = facts.facts.get("schema", "")[:9]
    return Node(
        id=id_,
        settled_after=0,
        spec=NodeSpec(
            role=Role(grant.role.value),
            labels=dict(grant.labels),
            availability=known[0] if known else Availability.ACTIVE,
        ),
        facts=usable_facts(
            NodeFacts(
                hostname=facts.name,
                address=host.strip("[]"),
                port=int(port) if is_number(port) else 0,
                engine_version=facts.version,
                schema=int(schema) if is_number(schema) else 1,
            )
        ),
        public_keys=(public_key,),
        state=NodeState.DOWN,  # until its session opens
        state_since=now,
        created_at=now,
        updated_at=now,
    )
