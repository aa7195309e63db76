"""What the calls for a backup and a restore refuse."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.api.cluster.recovery import restore
from swarmlet.http.exchange import ApiError
from tests.api.fake import FakeNode
from tests.api.serving import Api


async def test_a_passphrase_that_is_not_ascii_is_refused() -> None:
    call = Mock()
    call.request.headers = {"x-passphrase": "ä"}
    with pytest.raises(ApiError, match="is not base64") as refusal:
        await restore(call)
    assert refusal.value.status == 400


@pytest.mark.parametrize(("size", "status"), [(100, 200), (101, 409)])
async def test_no_backup_is_given_out_that_restore_would_refuse(
    api: Api, monkeypatch: pytest.MonkeyPatch, size: int, status: int
) -> None:
    monkeypatch.setattr("swarmlet.api.cluster.recovery.FILE_BYTES_MAX", 100)
    monkeypatch.setattr(FakeNode, "backup", AsyncMock(return_value=(bytes(size), "")))
    assert (await api.call("POST", "/swarmlet/backup", {"Passphrase": "x"})).status == status
