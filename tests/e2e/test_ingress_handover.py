"""A change of the ingress's settings, and an upgrade, close no port and lose no request."""

from __future__ import annotations

import json
import signal
import sys
from functools import partial

import pytest
import trio

from swarmlet.model.proxies import HTTP2_LIBRARY
from tests.addons.proxy.frames import DATA, END_STREAM, PREFACE, SETTINGS, Frames, frame, head
from tests.e2e.cluster import swarm
from tests.e2e.test_ingress import INGRESS, SERVER, assert_unprivileged, curl, helper_of
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: Until the file is gone, it asks on a kept connection and on new ones, without a second try. An
#: upload by HTTP/2, whose frames it is given, stays under way all that time.
CLIENT = """
import http.client, os, socket, sys, time
going, address, start, end = sys.argv[1:]
upload = socket.create_connection((address, 80))
upload.sendall(bytes.fromhex(start))
kept = http.client.HTTPConnection(address)
open(going, "w").close()
while os.path.exists(going):
    for one in kept, http.client.HTTPConnection(address):
        one.request("POST", "/cgi-bin/echo", b"x", {"Host": "shop"})
        assert one.getresponse().read() == b"x"
    upload.sendall(bytes.fromhex(end).replace(b"\\1\\0\\0\\0\\1", b"\\0\\0\\0\\0\\1"))
    time.sleep(0.02)
upload.sendall(bytes.fromhex(end))
heard = b""
while b"the end" not in heard:
    heard += upload.recv(65536) or sys.exit("the upload was cut off")
"""
ECHO = "printf '#!/bin/sh\\necho; head -c1\\n' > cgi-bin/echo; chmod +x cgi-bin/echo; trap"
#: Answers behind the last chunk of an upload.
SINK = """nc -l -p 9090 -e sh -c 'grep -q ^0.$; printf "HTTP/1.1 200 OK\\n\\nthe end"' &"""


async def test_a_new_process_takes_over_the_ports(tmp_path) -> None:
    async with swarm(workers=0) as s:
        h1, going = s.first, tmp_path / "going"
        routes = "--route", "shop:8080", "--route", "shop.example.com:9090"
        await s.create("shop", *routes, command=("sh", "-c", SINK + SERVER.replace("trap", ECHO)))
        enable = partial(h1.run, *INGRESS, "enable")
        await enable()
        first = await helper_of(h1)
        post = Frames().fields(1, head(method=b"POST"), end=False)
        frames = PREFACE + frame(SETTINGS, 0, 0) + post, frame(DATA, END_STREAM, 1, b"x")
        words = sys.executable, "-c", CLIENT, str(going), h1.address, *map(bytes.hex, frames)

        async def processes(count: int) -> list[str]:
            found = await eventually(
                lambda: helper_of(h1), until=lambda it: it.count("\n") == count
            )
            return found.split()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(s.lab.client, *words, within=300))
            await eventually(going.exists)
            try:
                await enable("--access-log")
                before = await processes(2)

                failed = await enable("--listen-tls", "192.0.2.1:443", check=False)
                assert "192.0.2.1:443 cannot be listened on" in failed.stderr
                await enable("--listen-tls", f"{h1.address}:443")
                changed = await processes(2)
                assert {*before} & {*changed} == {first.strip()}

                # The next daemon finds a process of another release.
                await h1.stop_daemon(signal.SIGTERM)
                record = h1.outside(h1.run_dir / "helpers/ingress")
                pid, ticks, identity = json.loads(record.read_text())
                record.write_text(json.dumps([pid, ticks, ["0.9", *identity[1:]]]))
                await h1.start_daemon()
                await h1.wait_ready()
                await eventually(lambda: helper_of(h1), until=lambda it: str(pid) not in it.split())
            finally:
                going.unlink()
        (last,) = await processes(1)
        await assert_unprivileged(h1, last)
        listening = (await h1.run("ss", "-Hltn", "sport = 443")).stdout
        assert listening.split()[3::5] == [f"{h1.address}:443"]

        # Without the library it serves HTTP/1.1 and says so, until that is installed.
        maps = (await h1.run("cat", f"/proc/{last}/maps")).stdout.split()
        library = next(word for word in maps if HTTP2_LIBRARY in word)
        await h1.run("mount", "--bind", "/dev/null", library)
        assert "apt-get install libnghttp2-14" in (await enable(check=False)).stderr
        assert await curl(s, h1, "/cgi-bin/echo", "-dx") == "x"
        await h1.run("umount", library)
        await eventually(lambda: enable(check=False), until=lambda done: done.code == 0)
