"""What is removed to free space on a full disk."""

from __future__ import annotations

import errno
from unittest.mock import Mock

import pytest

from swarmlet.engine import table
from swarmlet.engine.networks import table as nettable
from tests.engine.test_engine import engine as engine  # the fixture
from tests.lab import eventually

pytestmark = pytest.mark.level4


async def test_a_network_goes_at_once_and_from_the_disk_later(engine, monkeypatch, tmp_path):
    monkeypatch.setattr(table, "RETRY", 0.01)
    await engine.networks.create("shop", labels={}, options={})
    with monkeypatch.context() as patch:
        patch.setattr(nettable, "write_record", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await engine.networks.remove("shop")
    assert not engine.networks.table
    await eventually(lambda: b"shop" not in (tmp_path / "local/networks").read_bytes())
