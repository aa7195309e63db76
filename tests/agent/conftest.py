"""A host whose containers are doubles, with folders for what one daemon leaves to the next."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.agent.test_worker_faults import Host
from tests.doubles import do_without_threads


@pytest.fixture
def host(monkeypatch, tmp_path: Path) -> Host:
    def place_of(container: str) -> SimpleNamespace:
        run = tmp_path / container / "run"
        run.mkdir(parents=True, exist_ok=True)
        return SimpleNamespace(run=run, state=run.parent)

    do_without_threads(monkeypatch)
    made = Host(tmp_path)
    made.runtime.table = SimpleNamespace(**vars(made.runtime.table) | {"place_of": place_of})
    return made
