"""raft.values: as dataclasses in all but the check that nobody sets a field."""

from __future__ import annotations

import copy
import dataclasses
import pickle

from raft.messages import AppendEntries, Entry, Ready


def test_values_are_compared_hashed_and_copied_as_dataclasses() -> None:
    entry = Entry(3, 1, data=b"x")
    message = AppendEntries(1, 2, 1, 0, (entry,))
    again = AppendEntries(1, 2, 1, 0, (Entry(3, 1, data=b"x"),))
    assert message == again
    assert hash(message) == hash(again)
    assert message != dataclasses.replace(message, term=2)
    assert copy.copy(message) == pickle.loads(pickle.dumps(message)) == message
    assert repr(entry) == "Entry(index=3, term=1, kind=0, data=b'x')"
    assert Ready(entries=(entry,)) != Ready()
    assert not hasattr(entry, "__dict__")
