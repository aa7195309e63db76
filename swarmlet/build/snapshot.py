"""What a stage is between two of its steps. Pure."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.build.evaluation import Step
from swarmlet.files.urls import hide_logins
from swarmlet.images.builds import Done, chain_of
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.config import History
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Snapshot:
    """What a stage is after some of its steps."""

    layers: tuple[Descriptor, ...] = ()
    diff_ids: tuple[Digest, ...] = ()
    history: tuple[History, ...] = ()
    created: str = ""
    #: How many steps only said something before the first that did something; None after that one.
    said: int | None = 0
    #: Stands for its commands, as layers cannot: `RUN echo 2`, or one that fills a cache, has none.
    ran: str = ""

    @property
    def chain(self) -> Digest | None:
        return chain_of(self.diff_ids)

    def fits(self, done: Done) -> bool:
        """Whether *done* was done on this, and not on what the same steps came to another time."""
        if done.diff_id is None:
            return done.chain == self.chain
        # COPY --link stands on nothing.
        return done.chain in (chain_of((*self.diff_ids, done.diff_id)), done.diff_id)

    def dated(self, created: str) -> Snapshot:
        """Give that time to the image, and to the steps that have only their base's so far."""
        before = len(self.history) - (self.said or 0)
        news = (replace(entry, created=created) for entry in self.history[before:])
        return replace(self, history=(*self.history[:before], *news), created=created)

    def after(self, step: Step, done: Done | None) -> Snapshot:
        """*done* is None for a step that only says something: it is as old as the one before.

        Before the first one that did something it is as old as that: a base may be years old.
        """
        created = done.created if done is not None else self.created
        has_layer = done is not None and done.layer is not None
        entry = History(created, hide_logins(step.created_by), empty_layer=not has_layer)
        history, said = self.history, self.said
        if done is not None:
            history, said = self.dated(created).history, None
        elif said is not None:
            said += 1
        after = replace(self, history=(*history, entry), created=created, said=said)
        if done is None or done.layer is None or done.diff_id is None:
            return after
        layers, diff_ids = (*self.layers, done.layer), (*self.diff_ids, done.diff_id)
        return replace(after, layers=layers, diff_ids=diff_ids)


def snapshot_of(image: ImageRecord) -> Snapshot:
    config = image.config
    return Snapshot(image.manifest.layers, config.diff_ids, config.history, config.created)
