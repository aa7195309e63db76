"""What makes a command run again, though the layers below it are the same."""

from __future__ import annotations

import pytest
import trio

from tests.build.yard import Yard

pytestmark = pytest.mark.level4

CACHED = "RUN --mount=type=cache,target=/cache"
TIMES = pytest.mark.parametrize("arguments", [{}, {"SOURCE_DATE_EPOCH": "1"}])


@TIMES
async def test_a_command_without_a_layer_counts(yard: Yard, arguments: dict[str, str]) -> None:
    text = f"FROM busybox AS a\n{CACHED} --mount=src=f,target=/f cp /f /cache\n"
    text += f"FROM a\nRUN true\n{CACHED} cp /cache/f /out\n"
    for content in "12":
        image = await yard.build(text, {"f": content}, arguments=arguments)
        assert await yard.files(image) == {"out": content}


@TIMES
async def test_the_same_files_of_a_changed_stage_run_nothing(
    yard: Yard, arguments: dict[str, str]
) -> None:
    text = "FROM scratch AS a\nCOPY . /\nFROM busybox\nCOPY --from=a f /\nRUN true\nRUN true\n"
    for other in "12":
        await yard.build(text, {"f": "", "other": other}, arguments=arguments)
    assert "RUN true" not in yard.done


async def test_a_cache_follows_the_files_that_it_begins_with(yard: Yard) -> None:
    text = f"FROM scratch AS a\nCOPY f /\nFROM busybox\n{CACHED},from=a cat /cache/f\n"
    for content in "12":
        await yard.build(text, {"f": content})
        assert yard.said == content


async def test_no_cache_empties_a_cache_once(yard: Yard) -> None:
    for name, found in (("a", "a"), ("b", "ab"), ("c", "c")):
        text = f"FROM busybox\n{CACHED} touch /cache/{name}\n{CACHED}/ ls /cache\n"
        await yard.build(text, no_cache=name == "c")
        assert yard.said.split() == list(found)


async def test_no_cache_spares_the_cache_of_a_build_that_goes_on(yard: Yard) -> None:
    async with trio.open_nursery() as nursery:
        text = f"FROM busybox\n{CACHED} touch /cache/f\nRUN echo; sleep 99\n"
        nursery.start_soon(yard.build, text)
        await yard.heard.wait()
        await yard.build(f"FROM busybox\n{CACHED} test -e /cache/f\n", no_cache=True)
        nursery.cancel_scope.cancel()


@TIMES
async def test_files_come_from_what_a_stage_is_now(yard: Yard, arguments: dict[str, str]) -> None:
    text = "FROM busybox AS fetch\nRUN cat /proc/sys/kernel/random/uuid | tee /got\n"
    text += "FROM scratch AS between\nCOPY --from=fetch /got /\n"
    text += "FROM busybox\nCOPY --from=between /got /\n"
    await yard.build(text, arguments=arguments)
    await yard.build(text, target="fetch", no_cache=True, arguments=arguments)
    newer = yard.said
    assert await yard.files(await yard.build(text, arguments=arguments)) == {"got": newer}
    yard.images.builds.load()  # as after a restart
    await yard.build(text, arguments=arguments)
    assert all(step.startswith("FROM") for step in yard.done)
