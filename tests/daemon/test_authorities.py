"""A node asks for its next certificate wherever it would ask for a session."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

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
        monkeypatch.setattr("swarmlet.network.interfaces.is_own", lambda _: False)
        assert [m.address[0] for m in node._authorities()] == ["127.0.0.1"]


@pytest.mark.parametrize(("listen", "dialled"), [("0.0.0.0", "127.0.0.1"), ("127.0.0.2",) * 2])
async def test_a_manager_with_a_translated_address_calls_itself_where_it_listens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listen: str, dialled: str
) -> None:
    with closing(await founder(tmp_path)) as node:
        node._membership = replace(node.membership, advertise="192.0.2.7", listen=listen)
        monkeypatch.setattr("swarmlet.network.interfaces.is_own", lambda _: False)
        monkeypatch.setattr(node.agent, "find_node", lambda _: node)
        assert node.calls._way_to(node.id).address == (dialled, 7947)
        assert [m.address for m in node._authorities()] == [(dialled, 7947)]


async def test_a_node_behind_a_router_warns_if_it_listens_at_one_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(await founder(tmp_path)) as node:
        monkeypatch.setattr(node._network.nat_tunnel, "own_address", "240.0.0.1")
        for host, warns in ("0.0.0.0", False), ("127.0.0.1", True):
            node._listen = host, 7947
            node._welcomed(Mock(), Mock(node=None, certificate=None))
            assert ("listen must be" in caplog.text) is warns
