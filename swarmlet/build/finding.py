"""Finding the images that stages name, and saying at which line one is missing. Trio."""

from __future__ import annotations

from collections.abc import Sequence
from difflib import get_close_matches
from functools import partial

import trio

from swarmlet.build.bases import Bases
from swarmlet.build.instructions import origins_of
from swarmlet.build.plan import SCRATCH, Plan, Stage
from swarmlet.build.reading import Instruction
from swarmlet.images.errors import ImageError
from swarmlet.images.manifest import Platform


async def find_images(bases: Bases, plan: Plan, stages: Sequence[Stage]) -> None:
    wanted: dict[tuple[str, Platform, bool], tuple[Stage, Instruction]] = {}
    for stage in stages:
        if stage.image and stage.image != SCRATCH:
            key = (stage.image, stage.platform, True)
            wanted.setdefault(key, (stage, stage.source.source))
        for instruction in stage.instructions:
            for origin in origins_of(instruction):
                if origin != SCRATCH and plan.find(origin, stage.number) is None:
                    key = (origin, plan.platform, False)
                    wanted.setdefault(key, (stage, instruction))
    async with trio.open_nursery() as nursery:
        for (name, platform, is_base), (stage, asking) in wanted.items():
            if is_base or (name, platform, True) not in wanted:
                find = partial(find_image, bases, plan, name, stage, asking, is_base=is_base)
                nursery.start_soon(find)


async def find_image(
    bases: Bases,
    plan: Plan,
    name: str,
    stage: Stage,
    asking: Instruction | None = None,
    *,
    is_base: bool = False,
) -> None:
    """*asking*: the instruction that names it, if that is not the one of *stage*."""
    # As in Docker, `--from=IMAGE` is for the result, also in a stage for another platform.
    platform = stage.platform if is_base else plan.platform
    try:
        await bases.find(name, platform, is_base=is_base)
    except ImageError as error:
        source = asking or stage.source.source
        text = str(error) if name in str(error) else f"{name}: {error}"
        stages = [one.name for one in plan.stages[: stage.number] if one.name]
        if name.lower() in (one.name for one in plan.stages[stage.number + 1 :]):
            text += f"; if you mean the stage {name}, move it above this one"
        elif near := get_close_matches(name.lower(), stages, n=1):
            text += f"; or did you mean the stage {near[0]}?"
        raise source.fail(text, source.place_of(name)) from error
