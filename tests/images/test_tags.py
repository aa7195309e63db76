"""How long a registry may think about what a tag means."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarmlet.images.errors import RegistryUnavailable
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import parse_reference
from swarmlet.images.registry import MIRROR_TIMEOUT
from swarmlet.images.tags import REGISTRY_TIMEOUT, REMEMBERED, Tags
from tests.doubles import do_without_threads


@pytest.mark.parametrize("mirrors", [0, 1])
async def test_a_registry_that_hangs_is_waited_for_once(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, mirrors: int
) -> None:
    do_without_threads(monkeypatch)
    asked = 0

    async def hang(stream: trio.SocketStream) -> None:
        nonlocal asked
        asked += 1
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, hang, 0)
        port = listeners[0].socket.getsockname()[1]
        reference = parse_reference(f"127.0.0.1:{port}/shop:latest")
        tags = Tags(RegistryPolicy(mirrors={reference.registry: (reference.registry,) * mirrors}))

        async def resolve() -> float:
            began = trio.current_time()
            with pytest.raises(RegistryUnavailable):
                await tags.resolve(reference, insists=False)
            return trio.current_time() - began

        assert 0 < await resolve() <= REGISTRY_TIMEOUT + mirrors * MIRROR_TIMEOUT
        before = asked
        assert await resolve() == 0
        assert asked == before
        await trio.sleep(REMEMBERED)
        await resolve()
        assert asked > before
        nursery.cancel_scope.cancel()


async def test_a_registry_that_refuses_is_asked_again_at_once() -> None:
    reference = parse_reference("127.0.0.1:1/shop:latest")
    tags = Tags(RegistryPolicy())
    for _ in range(2):
        with pytest.raises(RegistryUnavailable, match="refused"):
            await tags.resolve(reference, insists=False)
    assert not tags._silent


async def test_a_registry_that_hangs_up_is_told_in_plain_words() -> None:
    async def hang_up(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, hang_up, 0)
        port = listeners[0].socket.getsockname()[1]
        reference = parse_reference(f"127.0.0.1:{port}/shop:latest")
        with pytest.raises(RegistryUnavailable, match="did not answer: it closed the connection"):
            await Tags(RegistryPolicy()).resolve(reference, insists=False)
        nursery.cancel_scope.cancel()
