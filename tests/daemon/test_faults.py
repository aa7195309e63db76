"""What a manager says when it cannot take part."""

from __future__ import annotations

from pathlib import Path

import msgpack
import pytest

from swarmlet.cluster.state import SNAPSHOT_FORMAT
from swarmlet.cluster.store import Store
from swarmlet.daemon.manager import explain
from swarmlet.util.codec import BadMessage


@pytest.mark.parametrize(
    "snapshot", [(SNAPSHOT_FORMAT, 7, {"of_a_later_release": []}), (SNAPSHOT_FORMAT + 1, 7, {})]
)
def test_a_state_of_a_newer_release_is_no_bug(snapshot: object) -> None:
    with pytest.raises(BadMessage) as caught:
        Store().restore(7, iter([msgpack.packb(snapshot)]))
    text = explain(ExceptionGroup("raft", [caught.value]), Path("/var/lib/swarmlet/raft"))
    assert text is not None
    assert "a newer one wrote it" in text
