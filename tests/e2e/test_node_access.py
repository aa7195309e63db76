"""Each node of a site from its hub, with a quorum and without one."""

from __future__ import annotations

import json
import shlex
import tarfile
from functools import partial

import pytest

from tests.e2e.cluster import CLEAR_TEXT, Swarm, swarm
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_remote import Desk
from tests.lab import Lab, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]

AT = "swarmlet --site shop"
#: Runs a command at a terminal: resizes that, interrupts a program, and leaves the shell.
AT_A_TERMINAL = r"""
import os, pty, sys, termios
pid, master = pty.fork()
if not pid:
    os.execvp(sys.argv[1], sys.argv[1:])
def ask(keys, answer):
    os.write(master, keys)
    seen = b""
    while answer not in seen:
        seen += os.read(master, 4096)
ask(b"echo up$((1+1))\n", b"up2")
termios.tcsetwinsize(master, (41, 99))
ask(b"until [ \"$(stty size)\" = '41 99' ]; do sleep 0.1; done; echo wide$((1+1))\n", b"wide2")
ask(b"sh -c 'echo busy$((1+1)); exec sleep 9999'\n", b"busy2")
ask(b"\x03", b"^C")
ask(b"echo back$((1+1)); exit 5\n", b"back2")
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


async def test_a_site_is_examined_and_recovered_from_its_hub() -> None:
    async with Lab(5) as lab:
        first, h2, h3, h4, h5 = lab.hosts
        await start(first)
        await first.run("swarmlet", "init")
        await (site := Swarm(lab, [h2, h3, h4, h5])).form(3)
        await site.load_busybox(h5)
        hub = Desk(first)
        del first.environment["SWARMLET_HOST"]
        await hub(f"swarmlet fleet init --address {first.address}")
        token = (await hub("swarmlet fleet token -q")).strip()
        await h2.run("swarmlet", "fleet", "join", token, "--name", "shop")
        await wait_for(first, shop="well")

        # Commands about one host. h5 is a worker.
        await hub(f"{AT} --node h5 run -d --name own -e PASSWORD=hunter2 busybox sleep 9999")
        assert await hub(f"{AT} --node h5 ps --format '{{{{.Names}}}}'") == "own\n"
        assert await hub(f"{AT} --node h3 ps -q") == ""
        assert await hub(f"echo in | {AT} --node h5 exec -i own cat") == "in\n"
        assert "Local Volumes" in await hub(f"{AT} --node h5 system df")
        doctor = await first.run(*hub.words(f"{AT} --node h5 doctor"), check=False)
        assert str(h5.state_dir) in doctor.stdout, doctor
        assert "h9" in await hub(f"{AT} --node h9 ps", code=1)
        refused = await h5.run("swarmlet", "node", "shell", "h2", "true", check=False)
        assert "Run this on a manager" in refused.stderr

        assert str(h5.run_dir) in await hub(f"{AT} node logs -n 9999 h5")
        assert len((await hub(f"{AT} node logs --kernel -n 2 h5")).splitlines()) == 2
        assert (await hub.interrupt(f"{AT} node logs -f h5", after=b"INFO"))[0] == 130
        await eventually(lambda: not [p for p in h5.processes() if "--follow" in p.command])

        line = shlex.quote("cat; hostname >&2; exit 7")
        assert await hub(f"echo in | {AT} node shell h5 {line} > said", code=7) == "h5\n"
        assert (hub.folder / "said").read_text() == "in\n"
        await hub(f"head -c 3000000 /dev/urandom > big; {AT} node shell h5 cat < big | cmp - big")
        await hub(f"python -c {shlex.quote(AT_A_TERMINAL)} {AT} node shell h5", code=5)
        await hub.interrupt(f"{AT} node shell h5 'echo on; sleep 7777' </dev/null", after=b"on")
        await eventually(lambda: not [p for p in h5.processes() if "7777" in p.command])

        await h2.run("swarmlet", "update", "--node-shell=false")
        assert "forbids shells" in await hub(f"{AT} node shell h5 true", code=1)
        assert "only the site itself" in await hub(f"{AT} update --node-shell", code=1)
        await h2.run("swarmlet", "update", "--node-shell")

        # The only manager that is left has also been restarted.
        for host in h2, h3:
            await host.kill()
        await h4.stop_daemon()
        await start(h4)
        await eventually(
            partial(hub, f"{AT} node shell h5 hostname"), until="h5\n".__eq__, within=180
        )
        assert "own" in await hub(f"{AT} --node h5 ps")
        assert "daemon started" in await hub(f"{AT} node logs -n 9999 h4")
        status = await hub(f"{AT} status 1>&2", code=2)
        assert f"`{AT} recover`" in status
        await hub(f"{AT} report -o report.tar.gz", within=180)
        with tarfile.open(hub.folder / "report.tar.gz") as archive:
            files = {one.name.partition("/")[2]: archive.extractfile(one).read() for one in archive}
        assert {"status.json", "nodes/h4/raft.json", "nodes/h5/doctor.json"} <= files.keys()
        assert b"cannot be reached" in files["nodes/h2.error"]
        assert b"/own" in files["nodes/h5/containers.json"]
        assert not any(b"hunter2" in text for text in files.values())

        assert "now the only manager" in await hub(f"{AT} --node h4 recover --yes", within=180)
        await eventually(partial(hub, f"{AT} node update --label-add recovered=1 h4"))

        async def shells() -> list[str]:
            entries = json.loads((await h4.api("GET", "/swarmlet/history")).body)
            return [f"{e['By']['Via']} {e['Name']}" for e in entries if e["Action"] == "shell"]

        await eventually(shells, until=lambda found: found == ["fleet h5"] * 5)
        assert "now the only manager" in await hub(f"{AT} recover --yes --force", within=180)


async def test_a_locked_manager_is_unlocked_from_another() -> None:
    async with swarm(managers=2, workers=0, image=False, init=(*CLEAR_TEXT, "--autolock")) as s:
        h1, h2 = s.hosts
        key = (await h1.run("swarmlet", "unlock-key", "-q")).stdout
        await h2.stop_daemon()
        await start(h2)
        state = partial(
            h1.run, "swarmlet", "--node", "h2", "info", "-f", "{{.Swarm.LocalNodeState}}"
        )
        await eventually(state, until=lambda said: said.stdout == "locked\n")
        assert "is unlocked" in (await h1.run("swarmlet", "--node=h2", "unlock", stdin=key)).stdout
        assert (await state()).stdout == "active\n"
