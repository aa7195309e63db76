"""`swarmlet net` asks many nodes."""

from __future__ import annotations

from threading import Barrier
from typing import Any

import pytest

from swarmlet.cli.app import App, Failure
from swarmlet.cli.entry import run
from swarmlet.cli.net import _ask_nodes, _check_nodes
from swarmlet.client.sync import Client, Refused

STATES = {"h1": "unknown", "h2": "down", "h3": "ready", "h4": "disconnected"}


def test_no_node_waits_for_the_answer_of_another(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    all_asked = Barrier(3, timeout=60)

    def get(_: Client, path: str, node: str = "") -> Any:
        if path == "/info":
            return {"Swarm": {"ControlAvailable": True}}
        if path == "/nodes":
            return [
                {"ID": name, "Description": {"Hostname": name}, "Status": {"State": state}}
                for name, state in STATES.items()
            ]
        all_asked.wait()
        if node == "h3":
            raise Refused(503, "it cannot be reached")
        return f"of {node}"

    monkeypatch.setattr(Client, "get", get)
    assert list(_ask_nodes(App(), "check")) == [("h1", "of h1"), ("h4", "of h4")]
    assert capsys.readouterr().err.splitlines() == [
        "h2: left out, it is down",
        "h3: not asked: it cannot be reached",
    ]
    for name in STATES:
        monkeypatch.setitem(STATES, name, "down")
    with pytest.raises(Failure, match="no node could be asked"):
        list(_ask_nodes(App(), "check"))


def test_a_node_is_asked_again_about_tasks_that_are_attached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = {
        "h1": {"NodeID": "h1", "Unheard": ["runs", "pulls"], "Faults": []},
        "h2": {"NodeID": "h2", "Unheard": ["waits"], "Attached": ["runs"], "Faults": []},
    }
    monkeypatch.setattr("swarmlet.cli.net._ask_nodes", lambda *_, **__: first.items())
    monkeypatch.setattr(Client, "get", lambda *_, attached, **__: {"Faults": [attached]})
    assert [found["Faults"] for _, found in _check_nodes(App(), None)] == [["runs"], []]


def test_what_a_node_has_found_is_told_while_others_still_look(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    fault = {"Network": "shop", "To": "db", "Hop": "container", "Advice": "it has ended"}
    found = {
        "h1": ({"Ways": 9, "Faults": [], "Notes": ["a note"]}, "9 paths tested, all work"),
        "h2": ({"Ways": 0, "Faults": []}, "nothing to try"),
        "h3": ({"Ways": 1, "Faults": []}, "one way tried, it works"),
        "h4": ({"Ways": 1, "Faults": [fault]}, "one way tried, it does not work"),
        "h5": ({"Ways": 5, "Faults": [fault]}, "5 paths tested, one does not work"),
        "h6": ({"Ways": 5, "Faults": [fault, fault]}, "5 paths tested, 2 do not work"),
    }
    told = []

    def ask_nodes(*_: object, **__: object) -> Any:
        for name, (answer, _verdict) in found.items():
            yield name, answer
            told.append(capsys.readouterr())

    monkeypatch.setattr("swarmlet.cli.net._ask_nodes", ask_nodes)
    assert run(["net", "check", "--format", "{{.From}}"]) == 1
    lines = [f"{name}: {verdict}\n" for name, (_, verdict) in found.items()]
    lines[0] = f"h1: a note\n{lines[0]}"
    assert told == [("", line) for line in lines], "each before the next, and none among the rows"
    assert capsys.readouterr().out.split() == ["h4", "h5", "h6", "h6"]
