"""A build that waits for others to end."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.build.builder import Builder


async def test_its_files_stay_for_as_long_as_it_waits(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.build.builder.BUILDS_MAX", 0)
    monkeypatch.setattr("swarmlet.build.contexts.UPLOAD_TIMEOUT", -60)
    builder = Builder(Mock(), Mock(), tmp_path, Mock())
    token, _ = builder.contexts.stage("shop", b"")

    def is_kept() -> bool:
        builder.contexts.stage("another", b"")
        return any(tmp_path.rglob(f"*{token}"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(builder.build, Mock(staged=token), Mock(), AsyncMock())
        await wait_all_tasks_blocked()
        assert is_kept()
        nursery.cancel_scope.cancel()
    assert not is_kept()
