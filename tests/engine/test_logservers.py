"""Containers whose logs go to a server that is late, or moves."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.engine.box import box
from tests.lab import LabError, eventually
from tests.lab.host import Running

pytestmark = pytest.mark.level5

TALK = "busybox", "sh", "-c", "while :; do echo $0; sleep 0.1; done"
SINK = """
import socketserver, sys
class Sink(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(65536):
            open(sys.argv[2], "ab", 0).write(data)
socketserver.ThreadingTCPServer((sys.argv[1], 7001), Sink).serve_forever()
"""


async def test_a_server_is_found_again_by_its_name() -> None:
    async with box() as b:
        hosts = b.host.outside(Path("/etc/hosts"))
        before, heard = hosts.read_text(), Path(b.lab.folder) / "heard"

        async def move_to(address: str) -> Running:
            await b.host.run("sh", "-c", f"echo '{before}{address} sink.invalid' > /etc/hosts")
            heard.write_text("")
            return await b.host.popen(sys.executable, "-c", SINK, address, str(heard))

        async def run(name: str, *options: str) -> None:
            await b.docker("run", "-d", *(f"--log-{one}" for one in options), *TALK, name)

        async def wait_for(*names: bytes) -> None:
            await eventually(heard.read_bytes, until=lambda said: all(n in said for n in names))

        away = "--log-driver=gelf", "--log-opt=gelf-address=tcp://127.0.0.1:7001"
        done = await b.docker("run", "--rm", *away, "busybox", "true")
        assert "WARNING: The log's server 127.0.0.1:7001 cannot be reached" in done.stderr
        address = "opt=fluentd-address=sink.invalid:7001"
        with pytest.raises(LabError, match="server cannot be found"):
            await run("refused", "driver=fluentd", address)
        await run("early", "driver=fluentd", address, "opt=fluentd-async=true")
        told = b.host.outside(b.host.run_dir / "zygote.log")
        await eventually(told.read_text, until=lambda said: "invalid:7001 cannot be reach" in said)
        first = await move_to("127.0.0.2")
        await run("later", "driver=syslog", "opt=syslog-address=tcp://sink.invalid:7001")
        await wait_for(b"early", b"later")
        await first.kill()
        await move_to("127.0.0.3")
        await wait_for(b"early", b"later")
