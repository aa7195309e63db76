"""A node asks for its next certificate wherever it would ask for a session."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from tests.daemon.nodes import founder


async def test_managers_that_no_assignment_names_are_asked(tmp_path: Path) -> None:
    """With a certificate that has ended it gets no newer assignment."""
    with closing(await founder(tmp_path)) as node:
        node.manager = None
        node._membership = replace(node.membership, managers=["plant.example:7"])
        assert [(m.address, m.node) for m in node._authorities()] == [(("plant.example", 7), None)]


async def test_a_manager_does_not_ask_itself_at_a_translated_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(await founder(tmp_path)) as node:
        node._membership = replace(node.membership, advertise="192.0.2.7")
        monkeypatch.setattr("swarmlet.agent.cards.is_own", lambda _: False)
        assert [m.address[0] for m in node._authorities()] == ["127.0.0.1"]
