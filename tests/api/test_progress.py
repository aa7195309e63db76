"""The lines of a pull, a push or a load, whenever the reports of progress fall between them."""

import json

import pytest
import trio

from swarmlet.api.host.progress import PROGRESS_SECONDS, progress

THERE = {"status": "Layer already exists", "id": "a"}


async def lines_of(take, tell):
    sent = []

    async def send(data):
        sent.append(json.loads(data))

    await progress(None, take, None, tell).produce(send)
    return sent


@pytest.mark.parametrize("second", [0.1, 0.5, 1.2, 2.5])
@pytest.mark.parametrize("first", [0.1, 0.7, 1.2, 2.5])
async def test_each_tag_of_a_push_tells_its_layers_once(autojump_clock, first, second):
    layers = []

    async def take(say):
        for tag, reports in (("1", first), ("2", second)):
            layers.append(THERE)
            await trio.sleep(reports * PROGRESS_SECONDS)
            say([*layers, {"status": tag}])
            layers.clear()

    assert await lines_of(take, layers.copy) == [THERE, {"status": "1"}, THERE, {"status": "2"}]


async def test_progress_that_has_not_changed_is_not_sent_again(autojump_clock):
    async def take(say):
        await trio.sleep(10 * PROGRESS_SECONDS)

    assert await lines_of(take, lambda: [THERE]) == [THERE]
