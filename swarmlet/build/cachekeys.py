"""Computes the cache keys of steps before they run, and from them which stages are needed.

A step's recipe is a key like the one that it is stored by (solver.py), but made of the recipes
below it and of the stages that it takes files from, and not of what those came to. So it can be had
with nothing done: an image whose steps are all known needs no stage that it only copies from.

A command may give other files each time it runs. So a step that takes files from a stage also
records what that stage's commands came to, and does not count once one of them has another result.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Protocol

from swarmlet.build.cacheconfig import Record
from swarmlet.build.evaluation import Evaluated, Step
from swarmlet.build.instructions import Copy, Run
from swarmlet.build.plan import Plan, Stage
from swarmlet.build.snapshot import Snapshot
from swarmlet.images.builds import Done
from swarmlet.images.manifest import Descriptor
from swarmlet.util.numerals import SHORT_ID


class Cook(Protocol):
    """What a solver lends."""

    def start_of(self, stage: Stage) -> Snapshot:
        """What a stage begins with that has no other one below it."""

    def is_anew(self, stage: Stage) -> bool:
        """Whether the user wants the steps of *stage* done again."""

    async def name(self, stage: Stage, place: int, below: str) -> str:
        """Return the recipe of the step at *place* on the one *below* it; "" if it has none."""

    def recall(self, recipe: str, before: Snapshot, sources: frozenset[str]) -> Done | None:
        """Return what a step with that recipe did, here or elsewhere, with these *sources*."""

    def peek(self, recipe: str) -> Done | None:
        """Return what a step with that recipe last did on this node."""

    async def bring(self, layer: Descriptor) -> bool:
        """Have the layer here, and hold it; False if it cannot be had."""


class Recipes:
    def __init__(self, cook: Cook, plan: Plan, evaluated: Mapping[int, Evaluated]) -> None:
        self._cook = cook
        self._plan = plan
        self._evaluated = evaluated
        #: By stage, and there one for each step.
        self._names: dict[int, tuple[str, ...]] = {}
        self._starts: dict[int, str] = {}
        #: By stage: the recipes of its last RUN, and of that of each stage that it depends on.
        self._last_runs: dict[int, set[str]] = {}
        self._snapshots: dict[int, Snapshot] = {}  # of stages that are known to their end
        self._anew: set[int] = set()  # stages that are done again, or need such a one
        #: What the first steps did of those stages that are needed.
        self.known: dict[int, tuple[Done | None, ...]] = {}
        #: What this build has used, by recipe: the store may forget it before a cache is written.
        self.used: dict[str, Done] = {}

    def of(self, stage: Stage, place: int) -> str:
        """Return the recipe of a step, "" if it has none."""
        return self._names[stage.number][place]

    def of_whole(self, number: int) -> str:
        """Return the recipe of all that a stage is at its end."""
        names = self._names.get(number)
        return "" if names is None else (names or (self._starts[number],))[-1]

    async def write(self) -> None:
        """Name all steps. Raises BuildError, ImageError for files that are not there."""
        for stage in self._needed():
            if stage.base is not None:
                below = self.of_whole(stage.base)
            else:
                below = str(self._cook.start_of(stage).chain)
            self._starts[stage.number] = below
            steps = self._evaluated[stage.number].steps
            sources = {number for step in steps for number in self.taken(stage, step)}
            if self._cook.is_anew(stage) or not self._anew.isdisjoint({stage.base, *sources}):
                self._anew.add(stage.number)
            names = []
            for place, step in enumerate(steps):
                if step.work is not None and below:
                    below = await self._cook.name(stage, place, below)
                names.append(below)
            self._names[stage.number] = tuple(names)
            runs = [names[at] for at, step in enumerate(steps) if isinstance(step.work, Run)]
            inputs = sources if stage.base is None else {stage.base, *sources}
            inherited = (self._last_runs[number] for number in inputs)
            self._last_runs[stage.number] = set(filter(None, runs[-1:])).union(*inherited)

    def sources_of(self, stage: Stage, step: Step) -> frozenset[str]:
        """Return short digests of the known results of the stages that *step* depends on."""
        recipes = {one for number in self.taken(stage, step) for one in self._last_runs[number]}
        return frozenset(
            hashlib.sha256(f"{recipe} {done.chain}".encode()).hexdigest()[:SHORT_ID]
            for recipe in recipes
            if (done := self.used.get(recipe) or self._cook.peek(recipe))
        )

    async def look(self, stage: Stage) -> None:
        """Find out what is known of *stage*, and of those that its other steps need."""
        if stage.number in self.known:
            return
        steps = self._evaluated[stage.number].steps
        found: list[Done | None] = []
        before: Snapshot | None
        if stage.base is None:
            before = self._cook.start_of(stage)
        else:
            await self.look(self._plan.stages[stage.base])
            before = self._snapshots.get(stage.base)
        if before is not None and not self._cook.is_anew(stage):
            found = list(self._recall(stage, before))
            for place, done in enumerate(found):
                if done and done.layer and not await self._cook.bring(done.layer):
                    del found[place:]
                    break
        self.known[stage.number] = tuple(found)
        if before is not None and len(found) == len(steps):
            for step, done in zip(steps, found, strict=True):
                before = before.after(step, done)
            self._snapshots[stage.number] = before
        for step in steps[len(found) :]:
            for number in self.taken(stage, step):
                await self.look(self._plan.stages[number])

    def _needed(self) -> list[Stage]:
        """Also those that only the trigger of a base takes from, of which the plan cannot know."""
        return [self._plan.stages[number] for number in sorted(self._evaluated)]

    def taken(self, stage: Stage, step: Step) -> Iterator[int]:
        """Yield the stages that *step* takes files from."""
        for origin in _origins(step):
            if (found := self._plan.find(origin, stage.number)) is not None:
                yield found.number

    def _recall(
        self, stage: Stage, before: Snapshot, *, past: bool = False
    ) -> Iterator[Done | None]:
        """Yield what the first steps did; with *past* also of those that are done again."""
        for place, step in enumerate(self._evaluated[stage.number].steps):
            done = None
            if step.work is not None:
                if not past and not self._anew.isdisjoint(self.taken(stage, step)):
                    return
                recipe = self.of(stage, place)
                sources = self.sources_of(stage, step)
                done = self._cook.recall(recipe, before, sources) if recipe else None
                if done is None:
                    return
            yield done
            before = before.after(step, done)

    def records(self, *, whole: bool) -> Iterator[Record]:
        """Yield what a cache can have of this build: of the target, or with *whole* of all stages.

        Of stages that were not needed it is what is known of them.
        """
        ends: dict[int, Snapshot] = {}
        for stage in self._needed():
            if not whole and stage.number not in self._line():
                continue
            before = self._cook.start_of(stage) if stage.base is None else ends.get(stage.base)
            if before is None:
                continue
            steps = self._evaluated[stage.number].steps
            done = list(self._recall(stage, before, past=True))
            for place, (step, one) in enumerate(zip(steps, done, strict=False)):
                before = before.after(step, one)
                if step.work is not None:
                    yield Record(self.of(stage, place), before)
            if len(done) == len(steps):
                ends[stage.number] = before

    def _line(self) -> set[int]:
        """The target, and the stages that it stands on."""
        found, stage = set[int](), self._plan.target
        while True:
            found.add(stage.number)
            if stage.base is None:
                return found
            stage = self._plan.stages[stage.base]


def _origins(step: Step) -> Iterator[str]:
    match step.work:
        case Copy(origin=origin) if origin:
            yield origin
        case Run(mounts=mounts):
            yield from (mount.origin for mount in mounts if mount.origin)
