"""`system dial-stdio` between pipes, as sshd runs it."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path
from subprocess import PIPE, Popen

from tests.cli.test_entry import MAIN
from tests.lab.waiting import TIMEOUT


def test_it_outlasts_the_input_of_its_client_but_not_the_client(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    words = [sys.executable, "-c", MAIN, "system", "dial-stdio"]
    variables = os.environ | {"SWARMLET_HOST": f"unix://{path}"}
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        listener.settimeout(TIMEOUT)
        with (
            Popen(words, stdin=PIPE, stdout=PIPE, env=variables) as process,
            listener.accept()[0] as daemon,
        ):
            assert process.stdin
            assert process.stdout
            process.stdin.close()
            assert daemon.recv(1) == b""
            daemon.sendall(b"late")
            assert process.stdout.read(4) == b"late"
            process.stdout.close()
            assert process.wait(TIMEOUT) == 0
