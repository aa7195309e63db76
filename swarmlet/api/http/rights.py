"""Who may call what, and where it is answered: the one place that decides.

Pure. Every route names its Right; decide() says whether this node answers a call of it, hands
it to the leader, or refuses it with what to do instead.

              own socket            from a manager     from a worker
    PUBLIC    answered              answered           answered
    HOST      answered              refused            refused
    NODE      answered              answered           refused
    BOTH      answered              answered           answered
    READ      leader (or worker)    by the leader      by the leader, masked
    OWN       leader (or worker)    by the leader      by the leader
    MANAGE    leader, on managers   by the leader      refused
    RELAY     answered on managers  refused            refused

BOTH is of things that this node and the cluster have (networks): the handler answers for this
node's to its own socket only, and asks again, with the right of the cluster's half, for the rest.

Calls come from other nodes over mTLS with a role that is the least of certificate and store.
They are answered or refused and never handed on: so no call can go in circles.

Before that, authorize() compares the caller's role with the route's Access. A route that names
none is for admins alone. What viewers and operators are shown is redacted (api/users/gate.py), and
operators.py there limits what an operator's update changes.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final, TypeAlias

from swarmlet.api.backend import LocalState, LocalStatus
from swarmlet.http.exchange import Peer, Request
from swarmlet.model import Role
from swarmlet.model.users import UserRole
from swarmlet.util.records import dataclass


class Right(enum.Enum):
    PUBLIC = "public"  # says nothing that matters: ping, version
    HOST = "host"  # changes what this node is: init, join, leave
    NODE = "node"  # this node's own things: containers, images, members
    BOTH = "both"  # this node's and the cluster's: the handler decides again for each half
    READ = "read"  # looks at the cluster
    OWN = "own"  # what a node tells the cluster of its own: tags of images that were pushed there,
    # containers that join a network. The handler decides for workers
    MANAGE = "manage"  # changes the cluster, or shows its secrets
    RELAY = "relay"  # has this manager call other nodes, which answer by the right NODE


@dataclass(frozen=True, slots=True)
class Serve:
    """Answer here. *masked*: only of what the caller's node runs, and without the values of
    environment variables and the like."""

    masked: bool = False


@dataclass(frozen=True, slots=True)
class Forward:
    """Hand it to the leader as it is."""


@dataclass(frozen=True, slots=True)
class Refuse:
    status: int
    message: str


Decision: TypeAlias = Serve | Forward | Refuse


@dataclass(frozen=True, slots=True)
class Access:
    """Which users may call a route."""

    role: UserRole | None  # the least one; None: no sign-in is needed, and the handler checks
    is_self_service: bool = False  # every user may call it with their own name in its path
    secret_flag: str = ""  # with this flag in its query it shows secrets, and is for admins alone


ANYONE: Final = Access(None)
VIEWER: Final = Access(UserRole.VIEWER)
OPERATOR: Final = Access(UserRole.OPERATOR)
ADMIN: Final = Access(UserRole.ADMIN)
SELF_OR_ADMIN: Final = Access(UserRole.ADMIN, is_self_service=True)

#: This leads to a site of the fleet, which applies the caller's role to each call.
SITE_API: Final = "/swarmlet/fleet/sites/{name}/api/{path...}"


def authorize(request: Request, access: Access, params: Mapping[str, str]) -> Refuse | None:
    """Refuse *request* unless its caller's role is one that *access* allows."""
    caller, needed = request.caller, access.role
    if caller is None or caller.role is UserRole.ADMIN or needed is None:
        return None
    if caller.role is None:
        return Refuse(401, "sign in first")
    if access.is_self_service and params["name"] == caller.user:
        needed = UserRole.VIEWER
    if access.secret_flag and request.query.flag(access.secret_flag):
        needed = UserRole.ADMIN
    if caller.role.includes(needed):
        return None
    return Refuse(403, f"this needs the role {needed}; {caller.name} has the role {caller.role}")


def decide(
    right: Right, here: LocalStatus, peer: Peer | None, *, forwarded: bool = False
) -> Decision:
    """Say what becomes of a call that needs *right*; *forwarded*: another node handed it on."""
    if right in (Right.PUBLIC, Right.BOTH):
        return Serve()
    if right in (Right.HOST, Right.RELAY) and peer is not None:
        return Refuse(403, "this can be asked on the node itself only")
    if right is Right.HOST:
        return Serve()
    if right is Right.NODE:
        if peer is None or peer.role is Role.MANAGER:
            return Serve()
        return Refuse(403, f"node {peer.node} is a worker; only managers may ask this of a node")
    if peer is not None:
        return _decide_for_peer(right, here, peer)
    return _decide_for_client(right, here, forwarded=forwarded)


def _decide_for_peer(right: Right, here: LocalStatus, peer: Peer) -> Decision:
    if right is Right.MANAGE and peer.role is not Role.MANAGER:
        return Refuse(403, f"node {peer.node} is a worker; a worker may look, not change")
    if not here.is_leader:
        return Refuse(503, "this node does not lead the swarm now; try again in a moment")
    return Serve(masked=peer.role is not Role.MANAGER)


def _decide_for_client(right: Right, here: LocalStatus, *, forwarded: bool) -> Decision:
    match here.state:
        case LocalState.INACTIVE:
            return Refuse(
                503,
                "This node is not a swarm manager. Use `swarmlet init` to make a new swarm here, "
                "or `swarmlet join` to bring this node into one, and try again.",
            )
        case LocalState.ERROR:
            return Refuse(503, f"This node cannot take part in its swarm: {here.error}")
        case LocalState.LOCKED:
            return Refuse(
                503,
                "Swarm is encrypted and needs to be unlocked. This manager has been locked since "
                "its start: its tasks run, and before `swarmlet unlock` it can be asked nothing of "
                "the swarm. `swarmlet unlock-key` on another manager shows the key.",
            )
        case LocalState.PENDING:
            reason = f" ({here.error})" if here.error else ""
            return Refuse(
                503,
                f"This node has not reached a manager of its swarm yet{reason}; "
                "see `swarmlet members`, and try again in a moment.",
            )
        case LocalState.ACTIVE:
            pass
    if here.is_leader:
        return Serve()
    if right in (Right.MANAGE, Right.RELAY) and here.role is not Role.MANAGER:
        return Refuse(
            503,
            "This node is not a swarm manager. Worker nodes can't be used to view or modify "
            f"cluster state. Run this on a manager: {managers_of(here)}."
            + (f" Note: {here.error}" if here.error else ""),
        )
    if right is Right.RELAY:
        return Serve()
    if forwarded:
        return Refuse(508, "this call was already forwarded once; see `swarmlet node ls`")
    return Forward()


def managers_of(here: LocalStatus) -> str:
    """`h1 (10.0.0.1), h2 (10.0.0.2)`"""
    known = [f"{m.name} ({m.address})" if m.name else m.address for m in here.managers]
    return ", ".join(known) or "none is known here, see `swarmlet members`"
