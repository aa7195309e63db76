"""Slow work on one image, and the others."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import trio

from swarmlet.files.trees import remove_tree
from swarmlet.images.transfer import WORKERS_MAX
from tests.images.making import stream, tar_of
from tests.images.test_store import ROOTFS, open_store


async def test_stalled_clients_and_a_slow_removal_hold_up_no_other_image(
    tmp_path, monkeypatch
) -> None:
    store = await open_store(tmp_path)
    old = await store.import_rootfs(stream(tar_of(("old", b""))), reference="old")
    await store.unpack(old.digest)
    removing, may_end = trio.Event(), threading.Event()

    def remove_slowly(folder: Path) -> None:
        trio.from_thread.run_sync(removing.set)
        may_end.wait()
        remove_tree(folder)

    async def stalls() -> AsyncIterator[bytes]:
        yield ROOTFS[:600]
        await trio.sleep_forever()

    monkeypatch.setattr("swarmlet.images.garbage.remove_tree", remove_slowly)
    async with trio.open_nursery() as nursery:
        for _ in range(WORKERS_MAX):
            nursery.start_soon(partial(store.import_rootfs, stalls(), reference="slow"))
        nursery.start_soon(store.remove, "old")
        try:
            with trio.fail_after(30):
                await removing.wait()
                new = await store.import_rootfs(stream(ROOTFS), reference="web")
                await store.unpack(new.digest)
        finally:
            may_end.set()
        nursery.cancel_scope.cancel()
    assert [image.id for image in store.images()] == [new.id]
