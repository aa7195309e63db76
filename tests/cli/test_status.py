"""`swarmlet status --watch`, typed at a fake swarm."""

import json
import time
from types import SimpleNamespace

import pytest

from swarmlet.cli.status import _through_hub
from swarmlet.client.sync import Unreachable
from tests.api.fake import H3
from tests.cli.world import open_shell


def watch(tmp_path, monkeypatch, options=""):
    """Return the output while nothing changes, a node goes down, and the daemon goes away."""
    with open_shell(tmp_path, monkeypatch) as shell:

        def lose_the_daemon():
            monkeypatch.setattr("swarmlet.client.sync.Client.get", unreachable)

        steps = [list, lambda: shell.fake.cluster.set_down(H3), list, lose_the_daemon, list]

        def sleep(_):
            if not steps:
                raise KeyboardInterrupt
            steps.pop(0)()

        clock = SimpleNamespace(time=time.time, strftime=time.strftime, sleep=sleep)
        monkeypatch.setattr("swarmlet.cli.status.time", clock)
        code, out, _ = shell.type(f"swarmlet status --watch {options}")
    assert (code, steps) == (130, [])
    return out


def unreachable(*_):
    raise Unreachable("it does not run")


def test_watching_into_a_log_adds_an_entry_for_each_change_only(tmp_path, monkeypatch):
    _, first, second, third = watch(tmp_path, monkeypatch).split("--- ")
    assert "node h3 is down" not in first
    assert "node h3 is down" in second
    assert "the daemon cannot be reached" in third


def test_watching_as_json_prints_a_line_for_each_change(tmp_path, monkeypatch):
    documents = map(json.loads, watch(tmp_path, monkeypatch, "--format json").splitlines())
    found = [{one["ID"] for one in document["Conditions"]} for document in documents]
    assert [ids - found[0] for ids in found] == [set(), {"node-down/h3"}, {"no-daemon"}]


def test_watching_at_a_terminal_draws_over_the_last_screen(tmp_path, monkeypatch):
    monkeypatch.setattr("swarmlet.cli.status.can_redraw", lambda: True)
    before, *screens = watch(tmp_path, monkeypatch).split("\033[H\033[J")
    assert before == ""
    assert not any("--- " in screen for screen in screens)
    assert "node h3 is down" in screens[-2]
    assert "node h3" not in screens[-1]


@pytest.mark.parametrize(
    ("text", "pasted"),
    [
        ("swarmlet --node h2 system df", "swarmlet --site a --node h2 system df"),
        (
            "if swarmlet is lost, run `swarmlet recover`",
            "if swarmlet is lost, run `swarmlet --site a recover`",
        ),
        ("swarmlet fleet configure  # on the hub", "swarmlet fleet configure  # on the hub"),
        ("see `swarmlet fleet ls`", "see `swarmlet fleet ls`"),
    ],
)
def test_what_a_site_suggests_can_be_pasted_at_the_hub(text, pasted):
    assert _through_hub(text, "a") == pasted
