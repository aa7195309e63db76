"""A long line between two taps: `line.py TAP TAP SECONDS BITS LOSS`. Test kernels have no netem.

It makes the taps, and hands each frame from one to the other SECONDS later: at most BITS a second
each way (0: any number), and without LOSS per cent of them. The taps go when it does, at the end
of its standard input.
"""

from __future__ import annotations

import fcntl
import heapq
import os
import random
import select
import struct
import sys
import time
from contextlib import suppress

# linux/if_tun.h. With the header of virtio, a frame stays whole that a card would cut into many.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
TAP_WITH_HEADER = 0x0002 | 0x1000 | 0x4000
CHECKSUMS_AND_SEGMENTS = 0x01 | 0x02 | 0x04
FRAME_BYTES_MAX = 1 << 17
#: Under way in both directions together; further ones are lost, as on a line that is full.
FRAMES_MAX = 10_000
#: Seconds that a frame waits for a narrow line at most, as in a modem's buffer.
QUEUE_SECONDS = 0.5


def tap(name: str, *, whole: bool) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITH_HEADER))
    fcntl.ioctl(descriptor, TUNSETOFFLOAD, CHECKSUMS_AND_SEGMENTS if whole else 0)
    return descriptor


def carry(one: int, other: int, seconds: float, bits: float, loss: float) -> None:
    under_way: list[tuple[float, int, bytes]] = []
    free_at = {one: 0.0, other: 0.0}
    while True:
        pause = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([0, one, other], [], [], pause)[0]:
            if source == 0:
                return
            frame, now = os.read(source, FRAME_BYTES_MAX), time.monotonic()
            is_full = len(under_way) >= FRAMES_MAX or free_at[source] > now + QUEUE_SECONDS
            if is_full or 100 * random.random() < loss:
                continue
            free_at[source] = max(free_at[source], now) + (8 * len(frame) / bits if bits else 0)
            heapq.heappush(under_way, (free_at[source] + seconds, one + other - source, frame))
        while under_way and under_way[0][0] <= time.monotonic():
            _, target, frame = heapq.heappop(under_way)
            with suppress(OSError):  # its tap is not up yet
                os.write(target, frame)


if __name__ == "__main__":
    seconds, bits, loss = map(float, sys.argv[3:])
    one, other = (tap(name, whole=not (bits or loss)) for name in sys.argv[1:3])
    print("ready", flush=True)
    carry(one, other, seconds, bits, loss)
