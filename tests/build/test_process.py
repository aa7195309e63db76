"""The build's own process, at its pipes."""

from __future__ import annotations

import os
import pickle
import select
import signal
import sys
from pathlib import Path
from subprocess import PIPE, Popen

from swarmlet import VERSION
from swarmlet.build.process import HEAD, SERIAL


def test_a_long_answer_is_whole_though_the_process_was_stopped(tmp_path: Path) -> None:
    text = b"#" * 500_000
    call = SERIAL.pack(1) + pickle.dumps(("read_dockerfile", (str(tmp_path), "Dockerfile", text)))
    program = f"from swarmlet.build.process import main; main({VERSION!r})"
    with Popen([sys.executable, "-c", program], stdin=PIPE, stdout=PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(HEAD.pack(len(call)) + call)
        process.stdin.flush()
        pipe = process.stdout.fileno()
        (size,), answer = HEAD.unpack(os.read(pipe, HEAD.size)), b""
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        process.send_signal(signal.SIGCONT)
        while len(answer) < size:
            assert select.select([pipe], [], [], 20)[0], "the rest does not come"
            piece = os.read(pipe, size)
            assert piece
            answer += piece
    assert pickle.loads(answer) == (1, text, None)
