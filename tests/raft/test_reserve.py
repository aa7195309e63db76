"""The disk space that a server keeps back."""

from unittest.mock import Mock

import trio

from raft.offload import Threads
from raft.reserve import RETRY_SECONDS, Reserve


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


async def test_a_snapshot_that_fails_with_a_whole_reserve_is_tried_again_after_a_pause(
    tmp_path, nursery, autojump_clock
):
    tries = []

    async def reclaim():
        tries.append(trio.current_time())
        applier.lacks_room = len(tries) < 3

    async def offload(work, *arguments):
        return work(*arguments)

    reserve = Reserve(tmp_path, 4096)
    applier = Mock(state_bytes_max=8192, lacks_room=True, turnover=0, applied=0, reclaim=reclaim)
    applier.wait_applied = trio.sleep
    nursery.start_soon(reserve.keep, applier, offload)
    await trio.sleep(4 * RETRY_SECONDS)
    assert tries == [0, RETRY_SECONDS, 2 * RETRY_SECONDS]
    assert reserve.short_since is None
