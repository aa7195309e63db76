"""What a node tells the managers of its machine and its release."""

from __future__ import annotations

import os
import platform
from functools import cache

from swarmlet import VERSION
from swarmlet.cluster.state import SCHEMA
from swarmlet.model import ARCHITECTURES, NodeFacts
from swarmlet.util.hostmemory import memory_bytes


@cache
def machine_facts() -> NodeFacts:
    """What a node says of its machine and its release."""
    return NodeFacts(
        architecture=ARCHITECTURES.get(platform.machine(), platform.machine()),
        nano_cpus=len(os.sched_getaffinity(0)) * 10**9,
        memory_bytes=memory_bytes(),
        engine_version=VERSION,
        schema=SCHEMA,
    )
