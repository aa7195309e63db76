"""Readers: which node reads an image from its registry for all others with such a processor.

Pure. It is the one that got the first task of the image, and stays so for as long as that task
lives on a node that is up: others who come later change nothing.
"""

from __future__ import annotations

from functools import cached_property
from typing import TypeAlias

from swarmlet.manager.copies import kind_of
from swarmlet.manager.view import View
from swarmlet.model import Desired, NodeId, Task
from swarmlet.model.identifiers import digest_in

#: The digest of an image, and a kind of processor.
_Key: TypeAlias = tuple[str, str]


class Readers:
    """Those of one view, which go on from the ones *before*."""

    def __init__(self, view: View, before: Readers | None = None) -> None:
        self._view = view
        chosen = before._chosen if before is not None else {}
        self._chosen: dict[_Key, Task] = {
            key: task for key, task in chosen.items() if self._still_reads(task)
        }
        #: The same object as before for as long as every earlier answer holds.
        self.answers: object = (
            before.answers if before is not None and len(chosen) == len(self._chosen) else object()
        )

    def of(self, digest: str, node: NodeId) -> NodeId:
        """The reader from which *node* takes the image; it may be that node itself."""
        key = digest, kind_of(self._view.state, node)
        if key not in self._chosen:
            if key not in self._first:
                return node
            self._chosen[key] = self._first[key]
        return self._chosen[key].node

    @cached_property
    def _first(self) -> dict[_Key, Task]:
        state = self._view.state
        found: dict[_Key, Task] = {}
        for task in sorted(state.tasks.values(), key=lambda task: (task.created_at, task.id)):
            if self._reads(task) and (template := state.template_of(task)) is not None:
                for container in template.containers:
                    digest = digest_in(container.image)
                    found.setdefault((digest, kind_of(state, task.node)), task)
        return found

    def _reads(self, task: Task) -> bool:
        """A task that is to stop fetches nothing any more."""
        is_wanted = task.outcome is None and task.desired <= Desired.RUNNING
        return is_wanted and self._view.is_up(task.node)

    def _still_reads(self, then: Task) -> bool:
        task = self._view.state.tasks.get(then.id)
        return task is not None and task.node == then.node and self._reads(task)
