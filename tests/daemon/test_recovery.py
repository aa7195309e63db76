"""Whether a manager may go on alone."""

from __future__ import annotations

import math
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.backend import ELECTION_SECONDS
from swarmlet.api.raftstate import OtherManager, RaftState, Survey
from swarmlet.daemon import recovery
from swarmlet.manager.errors import Conflicting

THERE = OtherManager(name="h2", address="", state=RaftState(voters=3))
GONE = OtherManager(name="h3", address="", error="no route to host")
BROKEN = OtherManager(name="h2", address="", state=RaftState(fault="its log is gone"))


class Restarted(Exception):
    pass


@pytest.mark.parametrize(
    ("server", "other", "elected_after", "outcome", "seconds"),
    [
        (1, THERE, 3, Conflicting, 3),
        (1, THERE, math.inf, Restarted, ELECTION_SECONDS),
        (1, GONE, math.inf, Restarted, 0),
        (1, BROKEN, math.inf, Restarted, 0),
        (4, THERE, math.inf, Restarted, 0),  # it has no vote to add to the other's
    ],
)
async def test_an_election_is_not_taken_for_a_lost_majority(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: MockClock,
    server: int,
    other: OtherManager,
    elected_after: float,
    outcome: type[Exception],
    seconds: float,
) -> None:
    node = Mock(lock="", id="h1", cluster_id="a" * 26, address="10.0.0.1", port=7947)
    node.manager.has_leader = AsyncMock(side_effect=lambda: trio.current_time() >= elected_after)
    node.manager.status.server, node.manager.superseded = server, None
    node.manager.status.configuration.all_voters.return_value = [1, 2, 3]
    monkeypatch.setattr(recovery, "removed_text", lambda *_: "")
    restart = AsyncMock(side_effect=Restarted)
    alone = recovery.NodeRecovery(node, folder=tmp_path, keys=Mock(), restart=restart)
    found = Survey(here=RaftState(voters=3), others=(other, GONE), damage="")
    monkeypatch.setattr(alone, "survey", AsyncMock(return_value=found))
    with pytest.raises(outcome):
        await alone.recover(force=False)
    assert trio.current_time() == seconds
