"""The short reading of a container agrees with the full one."""

import pytest

pytestmark = pytest.mark.level4


async def test_usage_lies_between_two_readings_of_all_figures(lab):
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "1000"), start=True)
        await supervisor.create("unstarted", lab.spec("true"))
        await supervisor.pause("c")
        (before,) = await supervisor.stats(["c"])
        (usage,) = await supervisor.usage(["c", "unstarted", "unknown"])
        (after,) = await supervisor.stats(["c"])
    assert 0 < before.group.cpu_usage_us <= usage.cpu_usage_us <= after.group.cpu_usage_us
    assert usage.memory_bytes > 0
    assert usage.memory_bytes == pytest.approx(after.group.memory_bytes, abs=512 << 10)
    assert (usage.id, usage.interfaces) == ("c", after.interfaces)
