"""What the calls for a backup and a restore refuse."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarmlet.api.cluster.recovery import restore
from swarmlet.http.exchange import ApiError


async def test_a_passphrase_that_is_not_ascii_is_refused() -> None:
    call = Mock()
    call.request.headers = {"x-passphrase": "ä"}
    with pytest.raises(ApiError, match="is not base64") as refusal:
        await restore(call)
    assert refusal.value.status == 400
