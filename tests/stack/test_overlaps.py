"""Two deployments of one stack at the same time, or one after a failed one."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarmlet.cli.deploying import Deployment, survey
from swarmlet.cli.stackplan import KEEP, KINDS, REMOVE, UPDATE, Change
from swarmlet.client.sync import Refused


def test_what_another_has_pruned_counts_as_removed(capsys: pytest.CaptureFixture[str]) -> None:
    app, stack = Mock(), Mock(networks={}, secrets={}, configs={}, waits={})
    app.client.delete.side_effect = Refused(404, "not found")
    changes = [Change(kind, "old", REMOVE) for kind in KINDS]
    Deployment(app, stack, changes, {"quiet": True, "no_build": True, "detach": True}).run()
    assert app.client.delete.call_count == len(KINDS)
    assert not capsys.readouterr().err


def test_an_update_that_stays_paused_is_named(monkeypatch, capsys) -> None:
    services = {"web": ("paused", KEEP), "db": ("completed", KEEP), "mended": ("paused", UPDATE)}
    rows = [{"Spec": {"Name": n}, "UpdateStatus": {"State": s}} for n, (s, _) in services.items()]
    changes = [Change("service", name, verb) for name, (_, verb) in services.items()]
    monkeypatch.setattr("swarmlet.cli.deploying.find_changes", Mock(return_value=changes))
    app = Mock()
    app.client.get = lambda path, **_: rows if path == "/services" else []
    survey(app, Mock(bound=(), services={}, external={}, secrets={}, configs={}), prune=False)
    said = "service web: its last update is paused; see `swarmlet service ps web`, "
    said += "and resume it with `swarmlet service update web`\n"
    assert capsys.readouterr().err == said
