"""Generations: how far a copy has come, so that one from an old disk image is noticed.

Pure. The writer raises the generation with a flush, at most every few seconds, and each copy stores
it once it has flushed all earlier writes. So a copy that lacks a generation which all copies had
confirmed has gone back in time. Only writes within those seconds after the image go unnoticed.

A restored writer may count on from its old number, so numbers alone could mislead. Each start of a
writer therefore begins a branch with a random id, like a timeline of PostgreSQL.
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.util.records import dataclass

#: The writer's epoch, a number that rises along a history, and the id of the branch.
Generation = tuple[int, int, int]
NO_GENERATION: Generation = (0, 0, 0)
#: How many branches a copy remembers.
BRANCHES_MAX = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """It is empty in a copy of release 1.0, and in one whose writer is of that release."""

    branches: tuple[Generation, ...] = ()  # the last generation of each, the oldest first
    #: One that every copy in sync has had. Later ones may rightly be lost in a failover.
    confirmed: Generation = NO_GENERATION
    #: The number at which marks were last cleared. Marks say nothing of earlier differences.
    cleared: int = 0

    @property
    def latest(self) -> Generation:
        return self.branches[-1] if self.branches else NO_GENERATION

    def raised(self, epoch: int, branch: int) -> History:
        earlier = [one for one in self.branches if one[2] != branch]
        branches = (*earlier, (epoch, self.latest[1] + 1, branch))
        return replace(self, branches=branches[-BRANCHES_MAX:])

    def lacks(self, generation: Generation) -> bool:
        """Whether this is known not to follow from *generation*."""
        for _, number, branch in self.branches:
            if branch == generation[2]:
                return number < generation[1]
        return bool(self.branches) and generation[:2] >= self.branches[0][:2]

    def marks_suffice(self, other: History) -> bool:
        """Whether the two have not parted before either has last cleared its marks."""
        ours = {branch: number for _, number, branch in self.branches}
        shared = (min(number, ours.get(branch, 0)) for _, number, branch in other.branches)
        return max(shared, default=0) >= max(self.cleared, other.cleared)
