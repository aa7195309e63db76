"""Garbage is looked for in what is new, and seldom in everything."""

from __future__ import annotations

import subprocess
import sys

import pytest

SCRIPT = """
import gc, sys, weakref
import trio, trio.testing
from swarmlet.daemon import memory

class Ring:
    pass

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(memory.look_at_all_seldom)
        clients, seconds = map(int, sys.argv[1:])
        for _ in range(clients):
            nursery.start_soon(trio.sleep, 10)
        await trio.sleep(seconds)
        nursery.cancel_scope.cancel()

memory.look_at_what_is_new()
ring = Ring()
ring.itself = ring
found = weakref.ref(ring)
gc.collect()
del ring
gc.collect()
print("left out" if found() else "looked at again")
trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
print("kept" if found() else "found")
"""


@pytest.mark.parametrize(
    ("clients", "seconds", "end"), [(0, 3601, "found"), (2000, 30, "found"), (200, 3500, "kept")]
)
def test_what_was_in_use_is_looked_at_again_only_with_everything(clients, seconds, end) -> None:
    # By itself: it changes how all of its process's garbage is found.
    command = [sys.executable, "-c", SCRIPT, str(clients), str(seconds)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.stdout.splitlines() == ["left out", end], done.stderr


GROWTH = """
import gc
from swarmlet.daemon import memory

memory.look_at_what_is_new()
sizes = []
gc.callbacks.append(lambda phase, _: phase == "start" and sizes.append(len(gc.get_objects())))
kept = [[] for _ in range(200_000)]
print(max(sizes) / gc.get_threshold()[0])
"""


def test_a_look_is_at_few_objects_while_many_are_made() -> None:
    assert float(subprocess.check_output([sys.executable, "-c", GROWTH])) < 70  # else about 130


BURST = """
import mmap, trio, trio.testing
from swarmlet.daemon import memory

def resident_mb():
    return int(open("/proc/self/statm").read().split()[1]) * mmap.PAGESIZE >> 20

async def main():
    with trio.move_on_after(memory.GIVE_BACK + 1):
        await memory.give_back_free_memory()

kept = [b"x" * 60_000 for _ in range(1000)][99::100]
before = resident_mb()
trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
print(before - resident_mb())
"""


def test_what_a_burst_has_freed_goes_back_to_the_kernel() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", BURST])) > 40
