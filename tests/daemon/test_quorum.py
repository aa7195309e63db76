"""What a manager says when too few of the others vote."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from raft.messages import Configuration
from swarmlet.daemon.quorum import lack_of_votes, votes_missed_by


def test_a_majority_lacks_nothing() -> None:
    assert lack_of_votes(5, ["h2"], ["h3"], may_be_locked=True) == ""


def test_managers_that_run_without_voting_count_with_those_that_are_away() -> None:
    said = lack_of_votes(5, ["h5", "h2"], ["h4", "h3"], may_be_locked=False)
    assert "3 of the 5 managers are needed" in said
    assert "h2 and h5 cannot be reached, and h3 and h4 take no part" in said
    assert "`swarmlet info` on h3 and h4 says why. Bring 2 of them back" in said


def test_many_managers_are_named_as_a_list():
    assert "h1, h2 and h3 cannot" in lack_of_votes(3, ["h3", "h1", "h2"], [], may_be_locked=False)


def test_the_key_is_named_only_if_it_can_help() -> None:
    assert "`swarmlet unlock`" in lack_of_votes(3, ["h2"], ["h3"], may_be_locked=True)
    assert "unlock" not in lack_of_votes(3, ["h2", "h3"], [], may_be_locked=True)


def without_leader(**link):
    """The second of two managers, whose Raft lost the first at second 10."""
    own = Mock()
    own.agent.link, own.gossip.alive = Mock(**link), set
    own.manager.status.leader, own.manager.led_until = None, 10.0
    own.manager.status.configuration.all_voters.return_value = {1}
    own.manager.store.state.nodes = {"h1": Mock(facts=Mock(raft_server=1, hostname="h1"))}
    return own


def test_a_manager_that_has_no_log_yet_counts_no_votes() -> None:
    own = without_leader(connected=False)
    own.manager.status.configuration = Configuration()
    assert votes_missed_by(own) == ""


@pytest.mark.parametrize(
    ("connected", "heard_at", "is_missed"), [(True, 11, False), (True, 9, True), (False, 11, True)]
)
def test_a_leader_that_the_session_has_heard_since_is_not_missed(connected, heard_at, is_missed):
    """Else a change would go to that leader, and the next read to this manager's old copy."""
    own = without_leader(connected=connected, heard_at=heard_at)
    assert ("h1 cannot be reached" in votes_missed_by(own)) is is_missed


def test_a_removed_manager_is_not_told_to_recover() -> None:
    own = without_leader(connected=False)
    assert "`swarmlet recover`" in votes_missed_by(own)
    own.agent.find_node.return_value = None
    assert "was removed" in votes_missed_by(own)
    assert "recover" not in votes_missed_by(own)
