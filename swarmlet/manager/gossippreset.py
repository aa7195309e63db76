"""The timings of gossip that fit the distances between the nodes, where no user has set them.

Pure but for the round trips, which the leader measures. lan repeats a ping after 0.2 s and gives up
after one second, which is too soon for sites at the ends of the internet. The leader decides for
all, in the log, so that no two nodes differ for long and the next leader goes on with it. One slow
minute, or one far node among many, changes nothing; nor does a distance that is just about the
limit: the way back takes ten minutes at half of it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection

from swarmlet.manager.clustersteps import Step
from swarmlet.manager.view import View
from swarmlet.model import AUTOMATIC, Cluster

#: Seconds of a round trip above which a node is far, and below which it is near.
FAR, NEAR = 0.15, 0.075
#: The part of the other nodes that has to be far.
PART = 0.1
#: Seconds for which that has to be so.
FAR_FOR, NEAR_FOR = 60.0, 600.0


def preset_of(cluster: Cluster) -> str:
    """Return the preset that holds on all nodes."""
    chosen = cluster.spec.gossip_preset
    return chosen if chosen != AUTOMATIC else "wan" if cluster.is_wide else "lan"


class PresetChoice:
    """What one leader has seen of the distances. *round_trips*: those to the nodes that answer."""

    def __init__(self, round_trips: Callable[[], Collection[float]]) -> None:
        self._round_trips = round_trips
        self._since: float | None = None  # when the round trips began to say something else

    def next_step(self, view: View) -> Step:
        cluster = view.state.cluster
        if cluster is None or not self._is_to_change(cluster):
            self._since = None
            return Step()
        if self._since is None or self._since > view.now:
            self._since = view.now
        due = self._since + (NEAR_FOR if cluster.is_wide else FAR_FOR)
        if view.now < due:
            return Step(wake_at=due)
        self._since = None
        changed = dataclasses.replace(cluster, is_wide=not cluster.is_wide, updated_at=view.now)
        return Step(changed, did=f"gossip follows the round trips preset={preset_of(changed)}")

    def _is_to_change(self, cluster: Cluster) -> bool:
        found = self._round_trips()
        if cluster.spec.gossip_preset != AUTOMATIC or not found:
            return False
        limit = NEAR if cluster.is_wide else FAR
        are_far = sum(one > limit for one in found) > PART * len(found)
        return are_far is not cluster.is_wide
