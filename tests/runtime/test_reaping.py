"""The zygote when many of its children have ended at once."""

from __future__ import annotations

import subprocess
import sys

import pytest

# In a process of its own: a zygote reaps every child, and takes the signals.
PROGRAM = """
import os, sys
from swarmlet.runtime.children import EXITED, Container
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


FLOOD = """
import os, sys
from swarmlet.runtime import zygote as module
from swarmlet.runtime.children import EXITED, Container

module.LAST_OUTPUT_SECONDS, folder = -1, sys.argv[1]  # a chunk at a time
zygote = module.Zygote(module.listen(folder))
loud, quiet = Container("loud"), Container("quiet")
log = {"driver": "json-file", "path": f"{folder}/log", "compress": False}
log |= {"file_bytes_max": 20_000, "files_max": 100}
streams = {name: f"{folder}/{name}" for name in ("stdout", "stderr")}
for path in streams.values():
    os.mkfifo(path)
loud.open_streams(zygote.poller, {"folder": "", "log": log, "terminal": False, **streams})
os.write(loud.pumps["stdout"].fd, b"\\n" * 10_000)
for container in loud, quiet:
    pid = os.fork() or os._exit(3)
    zygote.by_pid[pid] = container
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
while quiet.status != EXITED:
    zygote._turn()
print(loud.status == EXITED)
if sys.argv[2] == "stop":
    zygote.stopping = True
    zygote.run()
while loud.status != EXITED:
    zygote._turn()
print(os.WEXITSTATUS(loud.wait_status))
"""


@pytest.mark.parametrize("then", ["go on", "stop"])
def test_nobody_waits_for_the_last_output_of_a_container_with_a_costly_log(tmp_path, then):
    said = subprocess.check_output([sys.executable, "-c", FLOOD, tmp_path, then], timeout=60)
    assert said.split() == [b"False", b"3"]
    assert sum(path.read_bytes().count(b"\n") for path in tmp_path.glob("log*")) == 10_000


FAULT = """
import os, sys
from unittest.mock import Mock
from swarmlet.runtime.children import Container
from swarmlet.runtime.zygote import Zygote, listen

zygote, container = Zygote(listen(sys.argv[1])), Container("web")
container.pumps["stdout"] = Mock(**{"take_last.side_effect": ValueError("of its output")})
zygote._clients.tell = lambda event: print(event["event"], os.WEXITSTATUS(event["wait_status"]))
pid = os.fork() or os._exit(3)
zygote.by_pid[pid] = container
os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
zygote._turn()
"""


def test_an_exit_is_told_once_though_its_last_output_fails(tmp_path):
    command = [sys.executable, "-c", FAULT, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "exited 3\n"
    assert "ValueError: of its output" in done.stderr
