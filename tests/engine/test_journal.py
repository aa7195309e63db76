"""`logs` of containers whose driver is journald, with systemd's own journal."""

from __future__ import annotations

import subprocess
from contextlib import aclosing
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.runtime.logs import journalreader
from tests.engine.box import box
from tests.lab import eventually

JOURNALD = Path("/lib/systemd/systemd-journald")
#: In the host's own /run, and without the machine's messages.
SETTINGS = "[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=no\nRateLimitBurst=0\n"


async def test_one_follower_too_many_is_told_so(tmp_path, monkeypatch):
    program = tmp_path / "journalctl"
    entry = '{"__CURSOR": "c", "__REALTIME_TIMESTAMP": "1", "MESSAGE": "new"}'
    program.write_text(f"#!/bin/sh\ncase $* in *--follow*) echo '{entry}'; exec sleep 600; esac\n")
    program.chmod(0o755)
    monkeypatch.setattr(journalreader, "PROGRAM", str(program))
    monkeypatch.setattr(journalreader, "_followers", trio.Semaphore(1))
    follow = partial(journalreader.read_journal, "c", follow=True, ended=lambda: False)
    async with aclosing(follow()) as first:
        assert (await anext(first))[0][2] == [b"new\n"]
        with pytest.raises(OSError, match="are being followed already"):
            await anext(follow())
    async with aclosing(follow()) as later:
        assert await anext(later)


@pytest.mark.level5
@pytest.mark.skipif(not JOURNALD.exists(), reason="scripts/test installs systemd")
async def test_logs_reads_the_journal():
    async with box() as b:
        folder = b.host.outside("/run/systemd/journald.conf.d")
        folder.mkdir(parents=True)
        (folder / "test.conf").write_text(SETTINGS)
        await b.host.popen(str(JOURNALD))
        await eventually(
            trio.Path(b.host.outside("/run/systemd/journal/socket")).exists, until=bool
        )
        run = partial(b.out, "run", "--log-driver=journald", "-d", "--name")

        async def logs(*words):
            said = await b.docker("logs", *words)
            return said.stdout, said.stderr

        long = "head -c 40000 /dev/zero | tr '\\0' a"
        script = f"seq 3000; echo; echo bad >&2; printf ' \\1 \\r\\n'; {long}; echo; printf end"
        id_ = await run("said", "busybox", "sh", "-c", script)
        await b.docker("wait", "said")
        forge = f"echo 'MESSAGE=forged\nCONTAINER_ID_FULL={id_}' | logger --journald"
        await b.host.run("setpriv", "--reuid=5", "sh", "-c", forge)
        numbers = "".join(f"{n}\n" for n in range(1, 3001))
        whole = f"{numbers}\n \x01 \r\n{'a' * 40000}\nend", "bad\n"
        await eventually(partial(logs, "said"), until=lambda found: found == whole)
        assert await logs("--tail=0", "said") == await logs("--until=1h", "said") == ("", "")
        await b.restart_daemon()
        assert await logs("--since=1h", "--tail=5000", "said") == whole
        assert sum(text.count("\n") for text in await logs("--tail=2000", "said")) == 1997

        # A follower gets what comes later, up to the last line before the end.
        await run("waits", "-i", "busybox", "sh", "-c", "echo first; read line; seq 3000")
        follow = "docker", "logs", "--follow", "--tail=1", "waits"
        follower = await b.host.popen(*follow, stdout=subprocess.PIPE)
        output = follower.outer.stdout
        assert await output.receive_some() == b"first\n"
        await b.docker("exec", "waits", "sh", "-c", "echo > /proc/1/fd/0")
        with trio.fail_after(60):
            assert b"".join([data async for data in output]).decode() == numbers
        assert not (await b.host.run("pgrep", "journalctl", check=False)).stdout
