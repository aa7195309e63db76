"""The changes of users, their API tokens and invitations.

Pure. Each function is a step for Control.change(): it fills the draft, or raises and changes
nothing. Hashes and random keys come from the caller (api/users/).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager.errors import Conflicting, Denied, NotFound
from swarmlet.manager.view import View
from swarmlet.model import ApiToken, Invitation, Table, User
from swarmlet.model.users import UserRole
from swarmlet.util.numerals import SHORT_ID

USERS_MAX: Final = 200
TOKENS_MAX: Final = 20  # of one user
#: Open invitations. Another one takes the place of the oldest.
INVITATIONS_MAX: Final = 20
#: Sessions of a user that were signed out and have not expired. One more ends all of that user's.
SIGNED_OUT_MAX: Final = 50


def find(state: ClusterState, name: str) -> User:
    """Raises NotFound."""
    user: User | None = state.find(Table.USER, name)
    if user is None:
        raise NotFound("user", name)
    return user


def create(view: View, draft: Draft, user: User) -> str:
    users = view.state.rows(Table.USER)
    if user.id in users:
        raise Conflicting(f"user {user.id} already exists; choose another name")
    if len(users) >= USERS_MAX:
        raise Conflicting(f"the swarm has {USERS_MAX} users, which is the limit; remove one first")
    draft.put(replace(user, created_at=view.now, updated_at=view.now))
    return user.id


def set_rights(
    view: View,
    draft: Draft,
    name: str,
    role: UserRole | None,
    sites: str | None,
    *,
    keep_admin: bool,
) -> None:
    """None leaves it as it is. With *keep_admin* nobody can lock everybody out."""
    user = find(view.state, name)
    changed = replace(user, role=role or user.role, sites=user.sites if sites is None else sites)
    if not _administers(changed):
        _end_as_admin(view.state, draft, user, keep_admin=keep_admin)
    draft.put(replace(changed, updated_at=view.now))


def _administers(user: User) -> bool:
    return user.role is UserRole.ADMIN and not user.sites


def remove(view: View, draft: Draft, name: str, *, keep_admin: bool) -> None:
    user = find(view.state, name)
    _end_as_admin(view.state, draft, user, keep_admin=keep_admin)
    draft.delete(user)


def _end_as_admin(state: ClusterState, draft: Draft, user: User, *, keep_admin: bool) -> None:
    admins = [one.id for one in state.rows(Table.USER).values() if _administers(one)]
    if keep_admin and admins == [user.id]:
        raise Conflicting(f"{user.id} is the last admin; make another user an admin first")
    for invitation in state.rows(Table.INVITATION).values():
        if invitation.by == user.id:  # else it would be a way back in
            draft.delete(invitation)


def set_password(view: View, draft: Draft, name: str, password_hash: str, key: bytes) -> None:
    """The new session *key* ends all sessions of the user."""
    user = replace(find(view.state, name), password_hash=password_hash, updated_at=view.now)
    draft.put(replace(user, session_key=key, signed_out={}))


def sign_out(
    view: View, draft: Draft, name: str, session: str, until: float, new_key: Callable[[], bytes]
) -> None:
    """Refuse *session* from now on. It is remembered *until* it has expired anyway."""
    user = find(view.state, name)
    ended = {id_: end for id_, end in user.signed_out.items() if end > view.now} | {session: until}
    if len(ended) > SIGNED_OUT_MAX:
        draft.put(replace(user, session_key=new_key(), signed_out={}))
    else:
        draft.put(replace(user, signed_out=ended))


def add_token(view: View, draft: Draft, name: str, token: ApiToken) -> None:
    user = find(view.state, name)
    if any(one.name == token.name for one in user.tokens):
        raise Conflicting(f"user {name} already has a token {token.name}; choose another name")
    if len(user.tokens) >= TOKENS_MAX:
        raise Conflicting(f"user {name} has {TOKENS_MAX} tokens, which is the limit; revoke one")
    draft.put(replace(user, tokens=(*user.tokens, token), updated_at=view.now))


def revoke_token(view: View, draft: Draft, name: str, token: str) -> None:
    user = find(view.state, name)
    left = tuple(one for one in user.tokens if one.name != token)
    if left == user.tokens:
        raise NotFound("token", token)
    draft.put(replace(user, tokens=left, updated_at=view.now))


def invite(view: View, draft: Draft, invitation: Invitation) -> None:
    newest_first = sorted(view.state.rows(Table.INVITATION).values(), key=lambda one: -one.version)
    for place, other in enumerate(newest_first, 1):
        if place >= INVITATIONS_MAX or other.expires_at <= view.now:
            draft.delete(other)
    draft.put(replace(invitation, created_at=view.now, updated_at=view.now))


def find_invitation(view: View, digest: str) -> Invitation:
    """Raises Denied."""
    invitation: Invitation | None = view.state.find(Table.INVITATION, digest)
    if invitation is None or invitation.expires_at <= view.now:
        raise Denied("this invitation is used, revoked or expired; ask an admin for another one")
    return invitation


def revoke_invitation(view: View, draft: Draft, short_id: str) -> None:
    found = [one for one in open_invitations(view) if one.id[:SHORT_ID] == short_id]
    if not found:
        raise NotFound("invitation", short_id)
    draft.delete(found[0])


def open_invitations(view: View) -> list[Invitation]:
    """The oldest first."""
    rows = view.state.rows(Table.INVITATION).values()
    return sorted((one for one in rows if one.expires_at > view.now), key=lambda one: one.version)


def accept(view: View, draft: Draft, digest: str, user: User) -> None:
    """Use up the invitation and create *user*, both or neither."""
    draft.delete(find_invitation(view, digest))
    create(view, draft, user)
