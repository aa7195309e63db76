"""How often the command line asks a daemon that it watches."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from swarmlet.cli import watching


@pytest.mark.parametrize(("took", "pause"), [(0.001, 0.2), (0.25, 1.25), (10.0, 2.0)])
def test_a_slow_answer_makes_a_longer_pause(
    monkeypatch: pytest.MonkeyPatch, took: float, pause: float
) -> None:
    now, slept = [0.0], list[float]()
    clock = SimpleNamespace(monotonic=lambda: now[-1], sleep=slept.append)
    monkeypatch.setattr(watching, "time", clock)
    patience = watching._Patience()
    now.append(100.0)  # what came before the question does not count
    patience.ask(lambda: now.append(100.0 + took))
    patience.pause()
    assert slept == [pause]
