"""What opens the managers' logs after a start.

Pure. With autolock only people do, with the unlock key. Without it, the logs of three or more
managers are sealed: each opens on its own machine, and elsewhere with the recovery key, which the
other managers hand out. Sealing waits until that key is also kept outside the swarm, since all
machines may change at once.

Every change of this comes with another number for the keys of the logs. So a manager that follows
the number (daemon/logkeys.py) follows both, and seals again what others could open.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.identity import MistypedKey, format_unlock_key, parse_unlock_key
from swarmlet.manager import levels
from swarmlet.manager.clustersteps import Step
from swarmlet.manager.errors import BadRequest, Conflicting, SpecError
from swarmlet.manager.view import View
from swarmlet.model import Cluster, Role, Table

#: With fewer, a manager on a new machine might find no other to hand it the key.
SEALED_MANAGERS_MIN = 3
#: The holders of the recovery key outside the swarm.
HOLDERS = NOBODY, USER, HUB = "", "user", "hub"


def locked(cluster: Cluster, new_key: Callable[[], bytes], *, rotate: bool = False) -> Cluster:
    """Return *cluster* with the unlock key that its spec asks for, or none; another to *rotate*.

    Raises:
        BadRequest: there is none to rotate.
    """
    wanted = cluster.spec.autolock
    if rotate and not wanted and not cluster.unlock_key:
        raise BadRequest(
            "autolock is off, so there is no unlock key to rotate; `swarmlet update --autolock` "
            "turns it on"
        )
    if wanted == bool(cluster.unlock_key) and not rotate:
        return cluster
    key = new_key() if wanted else b""
    # People put the unlock key in the place of the recovery key, so that one counts as lost.
    cluster = dataclasses.replace(cluster, recovery_key=b"", recovery_key_holder=NOBODY)
    return dataclasses.replace(
        cluster, unlock_key=key, seals_managers=False, log_key=cluster.log_key + 1
    )


def shown_key(cluster: Cluster) -> str:
    """What opens a manager after a start; "" while autolock is off."""
    return format_unlock_key(cluster.unlock_key) if cluster.unlock_key else ""


def has_recovery_key(cluster: Cluster) -> bool:
    """Whether a recovery key has a use in *cluster*, though there may be none yet."""
    return not cluster.spec.autolock and cluster.level >= levels.RELEASE_1_1


def could_seal(state: ClusterState) -> bool:
    """Whether the managers are to be sealed once somebody keeps the recovery key."""
    if state.cluster is None or not has_recovery_key(state.cluster):
        return False
    managers = sum(node.present_role is Role.MANAGER for node in state.nodes.values())
    return managers >= SEALED_MANAGERS_MIN


def offer_recovery_key(cluster: Cluster, new_key: bytes, *, is_new: bool) -> tuple[str, str]:
    """Return the key, or "", and its holder.

    A new key is not stored: nothing may depend on it before somebody says that they keep it.
    """
    if not has_recovery_key(cluster):
        return "", NOBODY
    if cluster.recovery_key and not is_new:
        return format_unlock_key(cluster.recovery_key), cluster.recovery_key_holder
    return format_unlock_key(new_key), NOBODY


def read_key(text: str) -> bytes:
    """Raises SpecError."""
    try:
        return parse_unlock_key(text)
    except MistypedKey as exc:
        raise SpecError("Key", str(exc)) from None


def keep_recovery_key(view: View, draft: Draft, *, key: bytes, holder: str, replace: bool) -> None:
    """Note that *holder* has *key*, and make it the recovery key.

    Raises:
        BadRequest: autolock is on, or an upgrade is not final.
        Conflicting: another key is kept already, and only a user may replace it.
    """
    cluster = view.state.cluster
    assert cluster is not None
    levels.require(view.state, levels.RELEASE_1_1, "recovery keys")
    if cluster.spec.autolock:
        raise BadRequest("autolock is on, so managers open with the unlock key alone")
    is_same = key == cluster.recovery_key
    if cluster.recovery_key and not is_same and not (replace and holder == USER):
        raise Conflicting("the swarm has got another recovery key meanwhile; ask for it again")
    if is_same and (holder == NOBODY or cluster.recovery_key_holder in (holder, USER)):
        return
    changed = dataclasses.replace(
        cluster,
        recovery_key=key,
        recovery_key_holder=holder,
        log_key=cluster.log_key + (cluster.seals_managers and not is_same),
        updated_at=view.now,
    )
    draft.put(changed)


def forget_hub(view: View, draft: Draft) -> None:
    """Note that the hub has the recovery key no more."""
    cluster = view.state.cluster
    if cluster is not None and cluster.recovery_key_holder == HUB:
        draft.put(dataclasses.replace(cluster, recovery_key_holder=NOBODY, updated_at=view.now))


def next_step(view: View) -> Step:
    """Seal the managers, or end that, as their number and the holder of the key change.

    The key stays in the record, for a manager that is away meanwhile.
    """
    state, cluster = view.state, view.state.cluster
    if cluster is None or not cluster.recovery_key:
        return Step()
    holder = cluster.recovery_key_holder
    if holder == HUB and not state.rows(Table.FLEET):
        holder = NOBODY
    seals = bool(holder) and could_seal(state)
    if (seals, holder) == (cluster.seals_managers, cluster.recovery_key_holder):
        return Step()
    changed = dataclasses.replace(
        cluster,
        seals_managers=seals,
        recovery_key_holder=holder,
        log_key=cluster.log_key + (seals != cluster.seals_managers),
        updated_at=view.now,
    )
    return Step(changed, did=f"sealing of the managers decided sealed={seals} key={holder or '-'}")
