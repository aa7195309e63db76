"""Commands that another client overtakes between their look and their change."""

from __future__ import annotations

import itertools
import json

import pytest

from swarmlet.cli.flags import find
from swarmlet.client import updates
from swarmlet.client.sync import Client
from tests.cli.world import open_shell


@pytest.fixture
def shell(tmp_path, monkeypatch):
    monkeypatch.setattr(updates, "PAUSE", 0)
    with open_shell(tmp_path, monkeypatch) as opened:
        assert opened.type("swarmlet service create -d --name web busybox")[0] == 0
        yield opened


def overtake(monkeypatch, times):
    """Before each of so many updates another client gives the same object a label."""
    call, numbers = Client.call, itertools.count()

    def late(self, method, path, *arguments, **more):
        if path.endswith("/update") and (number := next(numbers)) < times:
            found = call(self, "GET", path.removesuffix("/update"))
            spec = found["Spec"]
            spec["Labels"] = (spec.get("Labels") or {}) | {f"other{number}": "1"}
            call(self, "POST", path, spec, query={"version": found["Version"]["Index"]})
        return call(self, method, path, *arguments, **more)

    monkeypatch.setattr(Client, "call", late)


@pytest.mark.parametrize(
    ("words", "path", "field", "value"),
    [
        ("service update -d --label-add a=1 web", "/services/web", "Labels.a", "1"),
        ("service update -d --force web", "/services/web", "TaskTemplate.ForceUpdate", 1),
        ("service scale -d web=3", "/services/web", "Mode.Replicated.Replicas", 3),
        ("node update --label-add a=1 h3", "/nodes/h3", "Labels.a", "1"),
        ("node promote h3", "/nodes/h3", "Role", "manager"),
        ("update --task-history-limit 7", "/swarm", "Orchestration.TaskHistoryRetentionLimit", 7),
    ],
)
def test_both_changes_are_kept(shell, monkeypatch, words, path, field, value):
    overtake(monkeypatch, 2)
    code, _, said = shell.type(f"swarmlet {words}")
    assert (code, said) == (0, "")
    client = Client(str(next(iter(shell.paths.values()))))
    spec = client.get(path)["Spec"]
    client.close()
    assert find(spec, field) == value
    assert {"other0", "other1"} <= spec["Labels"].keys()


def test_a_token_is_rotated_all_the_same(shell, monkeypatch):
    before = shell.type("swarmlet token worker -q")[1]
    overtake(monkeypatch, 1)
    code, after, _ = shell.type("swarmlet token worker --rotate -q")
    assert (code, after == before) == (0, False)


def test_it_gives_up_in_the_end(shell, monkeypatch):
    overtake(monkeypatch, updates.TRIES_MAX)
    code, _, said = shell.type("swarmlet service scale -d web=3")
    assert (code, "out of sequence" in said) == (1, True)


@pytest.mark.parametrize("words", ["rollback", "update --rollback"])
def test_a_rollback_does_not_undo_the_update_of_another(shell, monkeypatch, words):
    shell.type("swarmlet service update -d --env-add A=1 web")
    overtake(monkeypatch, 1)
    code, _, said = shell.type(f"swarmlet service {words} -d web")
    assert (code, "out of sequence" in said) == (1, True)
    assert (
        "other0" in json.loads(shell.type("swarmlet service inspect web")[1])[0]["Spec"]["Labels"]
    )
