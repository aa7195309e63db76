"""What the items of a task are made from, beside the task. Pure.

Most changes of a service (its replicas, the state of its update, a newer version) alter nothing
that nodes are told of the tasks which it has, and a new secret alters nothing at all. Their edition
is then the very object of before, by which a memo knows that thousands need not be packed again.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import is_

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.fitting import VersionId
from swarmlet.model import Replicated, Table, revision_id

TABLES = Table.SERVICE, Table.REVISION, Table.SECRET, Table.CONFIG


class Editions(dict[VersionId, object]):
    """Those of some *versions*."""

    def __init__(
        self, state: ClusterState, versions: Iterable[VersionId], before: Editions | None
    ) -> None:
        self._tables: tuple[object, ...] = tuple(map(state.tables.get, TABLES))
        #: The very object of before, unless a version that both have is in another edition.
        self.stamp: object = before.stamp if before else object()
        known: dict[VersionId, object] = before or {}
        is_same = before is not None and all(map(is_, self._tables, before._tables, strict=False))
        for id_ in versions:
            if (old := known.get(id_)) is None:
                self[id_] = _edition(state, id_)
            elif is_same or (new := _edition(state, id_)) == old:
                self[id_] = old
            else:
                self[id_], self.stamp = new, object()


def _edition(state: ClusterState, id_: VersionId) -> object:
    """All that assignments.py and keptlogs.py read in TABLES for a task of that version."""
    service, found = state.services.get(id_[0]), list[object]()
    if service is not None:
        spec = service.spec
        run = service.spec_version if spec.is_job else None
        found += spec.name, spec.labels, service.registry_auth, service.ports, run
        found += spec.mode == Replicated(0), spec.offline
    if service is not None and service.spec_version == id_[1]:
        template, ports = service.spec.task, service.ports
    elif (revision := state.revisions.get(revision_id(*id_))) is not None:
        template, ports = revision.task, revision.ports
    else:
        return found
    for container in template.containers:
        found += [state.find(Table.SECRET, one.id) for one in container.secrets]
        found += [state.find(Table.CONFIG, one.id) for one in container.configs]
    return template, ports, found
