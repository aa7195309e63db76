"""What a manager says when too few of the others vote."""

from __future__ import annotations

from unittest.mock import Mock

from raft.messages import Configuration
from swarmlet.daemon.quorum import lack_of_votes, missing_quorum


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


def test_a_manager_that_has_no_log_yet_counts_no_votes() -> None:
    manager = Mock()
    manager.status.leader, manager.status.configuration = None, Configuration()
    manager.store.state.nodes = {}
    assert missing_quorum(manager, set) == ""
