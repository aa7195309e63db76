"""The zygote when many of its children have ended at once."""

from __future__ import annotations

import subprocess
import sys

# In a process of its own: a zygote reaps every child, and takes the signals.
PROGRAM = """
import os, sys
from swarmlet.runtime.birth import EXITED, Container
from swarmlet.runtime.zygote import Zygote, listen

zygote = Zygote(listen(sys.argv[1]))
containers = [Container(name) for name in "abcde"]
for container in containers:
    pid = os.fork() or os._exit(0)
    zygote.by_pid[pid] = container
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
zygote.stopping = True
for step in (lambda: zygote.poller.turn(0), lambda: zygote.poller.turn(0), zygote.run):
    step()
    print(sum(container.status == EXITED for container in containers))
"""


def test_a_turn_takes_one_exit_and_a_stop_all_the_rest(tmp_path):
    said = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], timeout=60)
    assert said.split() == [b"1", b"2", b"5"]
