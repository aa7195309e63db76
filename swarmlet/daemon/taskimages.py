"""The images that this node must keep for tasks."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarmlet.agent.taskconfig import TASK_ID
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.images.layers import folder_name
from swarmlet.images.store import ImageStore
from swarmlet.runtime.state import ContainerState


def images_of_tasks(
    assignment: Assignment | None,
    containers: Iterable[ContainerState],
    store: ImageStore,
    log_only: Collection[str] = (),
) -> set[str]:
    """Return their digests. *assignment* is None if the node could not be started.

    Its tasks then keep running. So does, until it has stopped, a task that the managers dropped
    while its node was away. Only their layers tell which images they have. Tasks that are
    kept for their logs alone, *log_only*, need none.
    """
    of_tasks = [one for one in containers if TASK_ID in one.spec.annotations]
    if assignment is None:
        return _images_under(of_tasks, store)
    assigned = {task.id for task in assignment.all(Kind.TASK, TaskAssignment)}.difference(log_only)
    dropped = [
        one
        for one in of_tasks
        if one.status.running and one.spec.annotations[TASK_ID] not in assigned
    ]
    return _images_under(dropped, store) | assignment.images_without(log_only)


def _images_under(containers: Iterable[ContainerState], store: ImageStore) -> set[str]:
    tops = {
        name for one in containers for top in one.spec.root.layers[-1:] for name in top.split("/")
    }
    return {
        image.digest
        for image in (store.catalog if tops else ())
        if not tops.isdisjoint(map(folder_name, image.chain[-1:]))
    }
