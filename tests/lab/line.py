"""A long line between two taps: `line.py TAP TAP SECONDS`. Test kernels have no netem.

It makes the taps, and hands each frame from one to the other SECONDS later. They go when it does,
at the end of its standard input.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

# linux/if_tun.h. With the header of virtio, a frame stays whole that a card would cut into many.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
TAP_WITH_HEADER = 0x0002 | 0x1000 | 0x4000
CHECKSUMS_AND_SEGMENTS = 0x01 | 0x02 | 0x04
FRAME_BYTES_MAX = 1 << 17
#: Under way in both directions together; further ones are lost, as on a line that is full.
FRAMES_MAX = 10_000


def tap(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITH_HEADER))
    fcntl.ioctl(descriptor, TUNSETOFFLOAD, CHECKSUMS_AND_SEGMENTS)
    return descriptor


def carry(one: int, other: int, seconds: float) -> None:
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        pause = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([0, one, other], [], [], pause)[0]:
            if source == 0:
                return
            frame = os.read(source, FRAME_BYTES_MAX)
            if len(under_way) < FRAMES_MAX:
                under_way.append((time.monotonic() + seconds, one + other - source, frame))
        while under_way and under_way[0][0] <= time.monotonic():
            _, target, frame = under_way.popleft()
            with suppress(OSError):  # its tap is not up yet
                os.write(target, frame)


if __name__ == "__main__":
    ends = tap(sys.argv[1]), tap(sys.argv[2])
    print("ready", flush=True)
    carry(*ends, float(sys.argv[3]))
