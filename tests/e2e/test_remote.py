"""The command line on a host without a daemon, which reaches a site by ssh and by HTTPS."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import sys

import pytest

from tests.clients.test_ssh import FAR, OPENSSH, PLUGINS, furnish, serve
from tests.e2e.cluster import Swarm
from tests.lab import Lab, eventually
from tests.lab.release import write_command

pytestmark = [
    pytest.mark.level5,
    pytest.mark.costly,
    pytest.mark.skipif(not (OPENSSH.exists() and PLUGINS.exists()), reason="see scripts/test"),
]

PASSWORD = "correct horse"
FILES = {
    "Dockerfile": "FROM busybox\nCOPY page /page\n",
    "page": "made at the desk\n",
    "compose.yaml": """
services:
  web:
    build: .
    image: web:1
    command: [sh, -c, "while sleep 0.2; do cat /page; done"]
    environment: {DB: hunter2}
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
""",
    "job.yaml": "services: {job: {image: busybox, command: cat, network_mode: none}}",
    "bind.yaml": "services: {web: {image: busybox, volumes: ['./data:/data']}}",
}


class Desk:
    """Types lines into a shell, in a directory with FILES."""

    def __init__(self, host):
        self.host, self.folder = host, host.folder / "home/project"
        self.folder.mkdir()
        for name, text in FILES.items():
            (self.folder / name).write_text(text)
        programs = f"{OPENSSH}/bin:{PLUGINS}:{sys.prefix}/bin:/usr/bin:/bin"
        host.environment = {"PATH": programs, "SWARMLET_HOST": "", "XDG_RUNTIME_DIR": f"{FAR}/root"}

    def words(self, line):
        return "sh", "-c", f"cd {shlex.quote(str(self.folder))} && {line}"

    async def __call__(self, line, code=0, **options):
        """Return the output, or the complaint of a command that is to fail with *code*."""
        said = await self.host.run(*self.words(line), check=False, **options)
        print(f"$ {line}\n{said.stdout[-2000:]}{said.stderr}")
        assert said.code == code, said
        return said.stderr if code else said.stdout

    async def interrupt(self, line, after):
        """Press Ctrl-C when *line* has printed *after*. Return its exit code and further output."""
        running = await self.host.popen(*self.words(f"exec {line}"), stdout=subprocess.PIPE)
        assert after in await running.outer.stdout.receive_some()
        running.send(signal.SIGINT)
        return await running.wait(), b"".join([piece async for piece in running.outer.stdout])


async def work(desk, stack):
    """Commands of every kind of connection: uploads, downloads, streams, half-closes, signals."""
    await desk(f"swarmlet stack deploy -c compose.yaml {stack}")
    task = f"{stack}_web.1"
    assert await desk(f"swarmlet exec {task} sh -c 'echo no >&2; exit 7'", code=7) == "no\n"
    await desk(f"head -c 5000000 /dev/urandom > big && swarmlet cp big {task}:/big")
    await desk(f"swarmlet cp {task}:/big back && cmp big back")
    await desk(f"swarmlet exec -i {task} sh -c 'cat > /x; cat /x' < big | cmp - big && rm big back")
    await desk.interrupt(f"swarmlet service logs -f {stack}_web", after=b"made at the desk")
    assert "made at the desk" in await desk(f"swarmlet stack logs {stack}")
    trap = "trap 'echo caught; exit 3' INT; echo ready; while sleep 0.1; do :; done"
    run = f'swarmlet run --rm busybox sh -c "{trap}"'
    assert await desk.interrupt(run, after=b"ready") == (3, b"caught\n")
    assert await desk("echo hello | swarmlet compose -f job.yaml run --rm -T job") == "hello\n"


async def test_a_site_by_ssh_and_by_https() -> None:
    async with Lab(2) as lab:
        site, laptop = lab.hosts
        for host in lab.hosts:
            await furnish(host)
        there, here = site.outside(FAR), laptop.outside(FAR)
        (there / "user.pub").write_text((here / "user.pub").read_text())
        (here / "root/.ssh/known_hosts").write_text((there / "root/.ssh/known_hosts").read_text())
        write_command(
            there / "users/swarmlet", f"{FAR}/python/bin/python3.{sys.version_info.minor}"
        )
        await serve(site)
        await site.start_daemon()
        await site.wait_ready()
        await Swarm(lab).load_busybox(site)
        desk = Desk(laptop)

        assert "no daemon" in await desk("swarmlet ps", code=1)
        for user, reason in (("bob", "no permission"), ("carol", "no swarmlet"), ("x", "denied")):
            assert reason in await desk(f"swarmlet -H ssh://{user}@{site.address} ps", code=1)
        await desk(f"swarmlet context add shop ssh://alice@{site.address}")
        await desk("swarmlet context use shop && swarmlet init")
        await work(desk, "one")
        assert "alice (on h1)" in await desk("swarmlet service history one_web")
        assert "relative bind" in await desk("swarmlet stack deploy -c bind.yaml other", code=1)
        await desk("swarmlet -c default ps", code=1)
        await eventually(
            lambda: site.run("pgrep", "-af", "dial-stdio", check=False),
            until=lambda done: done.code,
        )

        for name, role in (("anna", "admin"), ("otto", "operator")):
            await desk(f"swarmlet user add {name} --role {role} --password-stdin", stdin=PASSWORD)
        enabled = await desk("swarmlet dashboard enable")
        url = re.findall(r"Address: +(\S+)", enabled)[0]
        fingerprint = re.findall(r"SHA-256 (\S+)", enabled)[0]
        await desk("swarmlet dashboard ca > ca.crt && swarmlet user token create otto pc > token")
        add = f"swarmlet context add web {url} --user anna --password-stdin"
        assert "not trusted" in await desk(add, code=1, stdin=PASSWORD)
        await desk(f"{add} --fingerprint {fingerprint} && swarmlet context use web", stdin=PASSWORD)
        assert re.search(rf"web +\* +{url} +anna", await desk("swarmlet context ls"))
        await work(desk, "two")
        assert "anna (token h2-" in await desk("swarmlet service history two_web")

        otto = f"SWARMLET_TOKEN=$(cat token) SWARMLET_CA_FILE=ca.crt swarmlet -H {url}"
        await desk(f"{otto} service scale two_web=2 && {otto} service update -q --force two_web")
        await desk(f"{otto} service rollback -q two_web")
        assert await desk("swarmlet exec two_web.2 sh -c 'echo $DB'") == "hunter2\n"
        looks = "status", "service inspect two_web", "stack ps two", "ps --no-trunc", "node ls"
        for look in (*looks, "inspect two_web.1", "events --since 1h --until 0s", "system history"):
            assert "hunter2" not in await desk(f"{otto} {look}")
        for change in (
            "exec two_web.1 true",
            "service update --env-add A=1 two_web",
            "token worker",
        ):
            assert "role admin" in await desk(f"! {otto} {change} 2>&1")
        await desk(f"{otto} node update --availability drain h1")
        await desk("swarmlet user rm otto")
        assert "revoked" in await desk(f"{otto} node ls", code=1)
