"""Which changes the managers still accept when their disks are nearly full. Pure.

What is left of their reserves (raft/reserve.py) is for deletions. Small changes go on up to an
allowance, which deletions replenish: an operator can still drain a node or scale a service down.
"""

from __future__ import annotations

from typing import Final

from swarmlet.cluster.state import Draft
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.view import View
from swarmlet.model import Role, Table
from swarmlet.util.codec import pack

#: Bytes by which small changes may grow the state in all.
ALLOWANCE_BYTES: Final = 64 << 10
#: A change that adds no more has only set a flag, a number or a time.
TRIFLE_BYTES: Final = 64
#: Seconds that the other managers may need to report that their disks have filled up, too.
REPORT_SECONDS: Final = 5.0


def full_disks(view: View, own_seconds: float | None) -> str:
    """Name the managers that are short of space, if a change cannot commit without them; else "".

    *own_seconds*: for how long this leader has been short of space; None if it is not.
    """
    reported = {id_ for id_, host in view.hosts.items() if host.is_log_short}
    if not reported and own_seconds is None:
        return ""
    managers = [node for node in view.state.nodes.values() if node.role is Role.MANAGER]
    short = sorted(n.spec.name or n.facts.hostname for n in managers if n.id in reported)
    if own_seconds is not None and (own_seconds < REPORT_SECONDS or not short):
        return "the leader"
    with_room = sum(1 for node in managers if node.id not in reported and view.is_up(node.id))
    return f"manager {', '.join(short)}" if short and 2 * with_room <= len(managers) else ""


def charge(draft: Draft, overdraft: int, full: str) -> int:
    """Return the *overdraft* after *draft*. Raises Unavailable if that exceeds the allowance."""
    change, state = draft.change(), draft.state
    old = [state.find(one.table, one.id) for one in change.puts]
    old += [state.find(one.table, one.id) for one in change.deletes]
    growth = sum(len(put.body) for put in change.puts) - sum(len(pack(row)) for row in old if row)
    # An update of a service may delete old revisions, which does not make it a removal.
    removes = any(one.table is not Table.REVISION for one in change.deletes)
    if growth > TRIFLE_BYTES and overdraft + growth > ALLOWANCE_BYTES and not removes:
        raise Unavailable(
            f"the change was not made: the disk of {full} is full; free space there, or remove "
            "configs, secrets or services"
        )
    return max(0, overdraft + growth)
