"""Two deployments of one stack at the same time."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarmlet.api.client import Refused
from swarmlet.cli.deploying import Deployment
from swarmlet.cli.stackplan import KINDS, REMOVE, Change


def test_what_another_has_pruned_counts_as_removed(capsys: pytest.CaptureFixture[str]) -> None:
    app, stack = Mock(), Mock(networks={}, secrets={}, configs={}, waits={})
    app.client.delete.side_effect = Refused(404, "not found")
    changes = [Change(kind, "old", REMOVE) for kind in KINDS]
    Deployment(app, stack, changes, {"quiet": True, "no_build": True, "detach": True}).run()
    assert app.client.delete.call_count == len(KINDS)
    assert not capsys.readouterr().err
