"""A program: the daemon as the next release, which keeps more in the replicated state.

`python tests/lab/newer.py daemon --option…` is `swarmlet daemon --option…`.
"""

from __future__ import annotations

import sys
from pathlib import Path

from swarmlet.cluster import state

sys.path.append(str(Path(__file__).parents[2]))
from tests.lab.dying import run_daemon

if __name__ == "__main__":
    state.SCHEMA += 1
    run_daemon(sys.argv[1:], prepare=lambda: None)
