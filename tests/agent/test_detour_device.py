"""The detour's device comes back because the kernel tells of its loss."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from overlay.tunnel import MISSING
from swarmlet.agent.encryption import can_encrypt
from tests.lab import Lab

pytestmark = [pytest.mark.level4, pytest.mark.skipif(not can_encrypt(), reason=MISSING)]

#: Never looks of its own accord.
STORY = """
import math, pathlib, sys, trio
sys.path.insert(0, sys.argv[2])
from swarmlet.agent import detour
from swarmlet.waiting import Bell
from tests.agent.test_topology import node

async def main():
    detour.LOOK, detour.NOTICE_SECONDS, made = math.inf, 0, Bell()
    end, own = detour.Detour(pathlib.Path(sys.argv[1]), made.ring), node("a", 1)
    end.begin(own.id)
    end.hear("198.51.100.9", "192.168.1.10")
    end.want([own], ())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end.run)
        await made.wait()
        for harm in "route flush", "address flush", "link set down", "link delete":
            rung = made.rung
            await trio.run_process(["ip", *harm.split(), "dev", "swl-detour"])
            await made.wait_beyond(rung)
        nursery.cancel_scope.cancel()

trio.run(main)
"""


async def test_what_another_program_takes_of_the_detour_is_noticed() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.run(sys.executable, "-c", STORY, str(lab.folder), str(Path(__file__).parents[2]))
        assert "static" in (await host.run("ip", "route", "show", "dev", "swl-detour")).stdout
