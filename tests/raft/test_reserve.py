"""The disk space that a server keeps back."""

from unittest.mock import Mock

import trio

from raft.offload import Threads
from raft.reserve import Reserve
from tests.lab import eventually


async def test_a_server_is_short_of_space_while_it_wins_room_for_a_snapshot(tmp_path, nursery):
    reclaiming = trio.Event()

    async def reclaim():
        reclaiming.set()
        await trio.sleep_forever()

    reserve = Reserve(tmp_path, 4096)
    applier = Mock(state_bytes_max=8192, lacks_room=True, turnover=0, reclaim=reclaim)
    nursery.start_soon(reserve.keep, applier, Threads(1))
    await reclaiming.wait()
    assert reserve.short_since is not None


async def test_a_snapshot_is_tried_again_once_the_reserve_is_whole(tmp_path, nursery):
    failures = [True, False]

    async def reclaim():
        applier.lacks_room = failures.pop(0)

    reserve = Reserve(tmp_path, 4096)
    applier = Mock(state_bytes_max=8192, lacks_room=True, turnover=0, applied=0, reclaim=reclaim)
    applier.wait_applied = trio.sleep
    nursery.start_soon(reserve.keep, applier, Threads(1))
    await eventually(lambda: not failures and reserve.short_since is None)
