"""The rules for storing alerts. Pure."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Conflicting, NotFound
from swarmlet.model import Alert, Table
from swarmlet.model.alerts import ALERTS_MAX, SILENCES_MAX


def admit(state: ClusterState, asked: Alert, current: Alert | None) -> Alert:
    """*asked* is new if it has no version, and otherwise has other silences.

    Raises Conflicting, NotFound.
    """
    if not asked.version:
        if current is not None:
            raise Conflicting(f"alert {asked.id} already exists; remove it, or choose another name")
        if len(state.rows(Table.ALERT)) >= ALERTS_MAX:
            raise Conflicting(f"a swarm has at most {ALERTS_MAX} alerts; remove one first")
        return asked
    if current is None:
        raise NotFound("alert", asked.id)
    if len(asked.silences) > SILENCES_MAX:
        raise Conflicting(f"an alert has at most {SILENCES_MAX} silences; end one first")
    # The leader may have stored incidents since the user's request has read the alert.
    return replace(current, silences=asked.silences)
