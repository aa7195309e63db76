"""A file server that stops answering harms only those who need it."""

from __future__ import annotations

import shutil
import signal
import sys
import tarfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from swarmlet.engine.monitor import STARTS_MAX
from tests.e2e.cluster import swarm
from tests.images.registries import make_certificate
from tests.lab import Host, eventually, silent
from tests.lab.host import Running

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not (shutil.which("bindfs") and Path("/dev/fuse").exists()), reason="needs bindfs and FUSE"
    ),
]


@asynccontextmanager
async def served_volumes(
    host: Host, real: Path, *names: str, slow: bool = False
) -> AsyncIterator[Running]:
    """Serve volumes from folders in *real*; if *slow*, a copy stays at its first file."""
    mounted = real.with_suffix(".mounted")
    for folder in (mounted, *(real / name for name in names)):
        folder.mkdir(parents=True)
    rates = ("--read-rate=1", "--write-rate=1") if slow else ()
    server = await host.popen("bindfs", "-f", "--multithreaded", *rates, str(real), str(mounted))
    try:
        await eventually(host.outside(mounted).is_mount, until=bool)
        for name in names:
            options = "--opt=type=none", "--opt=o=bind", f"--opt=device={mounted / name}"
            await host.run("swarmlet", "volume", "create", *options, name)
        yield server
    finally:
        server.send(signal.SIGKILL)


async def freeze_in_a_file(server: Running, real: Path) -> None:
    """Stop the server once it has a file below *real* open."""

    def has_one() -> bool:
        files = [link.resolve() for link in Path(f"/proc/{server.pid}/fd").iterdir()]
        return any(file.is_relative_to(real) and file.is_file() for file in files)

    await eventually(has_one, until=bool)
    server.send(signal.SIGSTOP)


async def test_copies_on_a_frozen_server_hold_up_nothing_else() -> None:
    async with swarm(1, 0) as s:
        h1, base = s.first, Path(s.lab.folder)
        big = base / "big"
        big.write_bytes(b"x" * (4 << 20))
        with tarfile.open(base / "big.tar", "w") as archive:
            archive.add(big, "big")
        copies = {
            "filled": ("run", "--name", "new", "-v", "filled:/bin", "busybox", "true"),
            "written": ("cp", str(big), "resting:/x"),
            "restored": ("volume", "restore", "restored", f"{base}/big.tar"),
            "saved": ("volume", "backup", "saved", "-o", f"{base}/saved.tar"),
        }

        async def do(*words: str) -> None:
            await h1.run("swarmlet", *words, within=20)

        async with AsyncExitStack() as stack:
            # A server for each: after the first close the kernel asks bindfs about no other.
            servers = {
                name: await stack.enter_async_context(
                    served_volumes(h1, base / name, name, slow=True)
                )
                for name in copies
            }
            shutil.copy(big, base / "saved/saved")
            await do("create", "--name", "resting", "-v", "written:/x", "busybox", "true")
            clients = {}
            for name, words in copies.items():
                clients[name] = await h1.popen("swarmlet", *words)
                await freeze_in_a_file(servers[name], base / name)

            await clients["restored"].kill()
            other = "src=other,dst=/x,volume-opt=type=tmpfs,volume-opt=device=tmpfs"
            await do("run", "--rm", "--mount", other, "busybox", "true")
            await do("rm", "-f", "new", "resting")
            await do("volume", "rm", "filled", "written")
            # A new volume of the same name does not wait for the copy into the old one.
            await do("run", "--rm", "-v", "filled:/bin", "busybox", "true")
            await eventually(
                lambda: h1.api("DELETE", "/volumes/restored"), until=lambda said: said.status == 204
            )
            assert await h1.stop_daemon(within=20) == 0
            await h1.start_daemon()
            await h1.wait_ready()
            await do("volume", "rm", "saved")


async def test_restarts_that_wait_for_a_server_hold_up_no_other_restart() -> None:
    async with swarm(1, 0) as s:
        h1, base = s.first, Path(s.lab.folder)
        link, plain = base / "link", base / "plain"
        plain.mkdir()
        link.symlink_to(plain)

        async def run(policy: str, *words: str) -> None:
            await h1.run("swarmlet", "run", "-d", "--network=none", f"--restart={policy}", *words)

        async def wait_for(count: int, status: str) -> None:
            listing = "swarmlet", "ps", "-aq", f"--filter=status={status}"
            await eventually(
                lambda: h1.run(*listing), until=lambda done: len(done.stdout.split()) == count
            )

        async with served_volumes(h1, base / "real", "data") as server:
            script = "until [ -e /x/end ]; do sleep 0.1; done"
            for _ in range(STARTS_MAX):
                await run("always", "-v", f"{link}:/x", "busybox", "sh", "-c", script)
            server.send(signal.SIGSTOP)
            link.unlink()
            link.symlink_to(base / "real.mounted/data")
            (plain / "end").touch()
            await wait_for(STARTS_MAX, "restarting")
            await run("on-failure:2", "busybox", "false")
            await wait_for(1, "exited")
            server.send(signal.SIGCONT)
            await wait_for(STARTS_MAX, "running")


async def test_the_daemon_answers_while_its_child_waits_for_a_server() -> None:
    async with swarm(1, 0) as s:
        h1, base = s.first, Path(s.lab.folder)
        async with served_volumes(h1, base / "real", "data") as server:
            await h1.run("swarmlet", "run", "-d", "--name", "web", "busybox", "sleep", "999")
            await h1.stop_daemon()
            path = f"PATH={base}/real.mounted/data:$PATH"
            await h1.start_daemon(
                command=("sh", "-c", f'{path} exec "$@"', "sh", *h1.daemon_argv())
            )
            await h1.wait_ready()
            server.send(signal.SIGSTOP)
            top = await h1.popen("swarmlet", "top", "web", "aux")  # the child looks for `ps`
            assert h1.daemon is not None
            threads = Path(f"/proc/{h1.daemon.pid}/task")
            await eventually(
                lambda: any(one.read_text() for one in threads.glob("*/children")), until=bool
            )
            await h1.run("swarmlet", "ps", within=20)
            server.send(signal.SIGCONT)
            await top.wait()


async def test_a_server_that_answers_gets_whole_copies_and_clients_get_its_refusals() -> None:
    async with swarm(1, 0) as s:
        h1, real = s.first, Path(s.lab.folder) / "real"
        async with served_volumes(h1, real, "site", "twin"):
            mounts = "-v", "site:/var/www", "-v", "site:/ro:ro"
            await h1.run("swarmlet", "create", "--name", "web", *mounts, "busybox", "true")
            page = await h1.api("GET", "/containers/web/archive?path=/var/www/index.html")
            assert b"It works." in page.body
            (real / "site/copy").mkdir()
            for path, status in (("/var/www/copy", 200), ("/ro", 403), ("/nosuch", 404)):
                answer = await h1.api("PUT", f"/containers/web/archive?path={path}", page.body)
                assert answer.status == status, answer.body
            saved = (await h1.api("GET", "/swarmlet/volumes/site/archive")).body
            for body, status in ((saved[:1024], 400), (saved, 201)):
                answer = await h1.api("PUT", "/swarmlet/volumes/twin/archive", body)
                assert answer.status == status, answer.body
            assert (real / "twin/copy/index.html").read_text().strip() == "It works."


async def test_what_waits_for_a_server_says_so_and_outlasts_no_daemon() -> None:
    async with swarm(1, 0) as s:
        h1, folder = s.first, Path(s.lab.folder) / "silent"
        (folder / "silence").mkdir(parents=True)
        bind = f"--mount=type=bind,src={folder}/silence,dst=/x"

        async def out(*words: str) -> str:
            return (await h1.run("swarmlet", *words, within=20)).stdout

        def is_named(said: str) -> bool:
            return f"waiting for {folder}/silence (fuse)" in said

        await s.create("db", "--restart-delay=0s", bind)
        server = await h1.popen(sys.executable, silent.__file__, str(folder))
        try:
            await eventually(h1.outside(folder).is_mount, until=bool)
            await out("kill", "db.1")
            await s.create("web", "--detach", bind)
            for name in "web", "db":
                await eventually(partial(out, "service", "ps", "--no-trunc", name), until=is_named)
            for name, source in ("waits", folder / "silence"), ("junk", "plain"):
                await out("create", "--name", name, "-v", f"{source}:/x", "busybox", "true")
            await h1.popen("swarmlet", "start", "waits")
            await eventually(lambda: out("ps", "-a", "--no-trunc"), until=is_named)
            await out("container", "prune", "-f")
            assert "junk" not in await out("ps", "-a")
            refused = await h1.run("swarmlet", "rm", "waits", check=False, within=20)
            assert "its start is under way" in refused.stderr

            await h1.stop_daemon(signal.SIGKILL, within=20)
            await h1.start_daemon()
            await h1.wait_ready()
            await out("service", "update", "--detach", "--mount-rm", "/x", "db")
            await eventually(lambda: out("ps"), until=lambda said: "db.1" in said)
        finally:
            server.send(signal.SIGKILL)


async def test_a_logs_certificate_on_a_frozen_server_holds_up_no_other_container() -> None:
    async with swarm(1, 0) as s:
        h1, base = s.first, Path(s.lab.folder)
        async with served_volumes(h1, base / "real", "data") as server:
            make_certificate(base / "real")
            run = "swarmlet", "run", "--rm", "--log-driver=syslog"
            socket = f"--log-opt=syslog-address=unix://{base}/real.mounted/log"
            refused = await h1.run(*run, socket, "busybox", "true", check=False)
            assert "is on a file server" in refused.stderr
            tls = (
                "--log-opt=syslog-address=tcp+tls://127.0.0.1:1",
                f"--log-opt=syslog-tls-ca-cert={base}/real.mounted/tls.crt",
            )
            server.send(signal.SIGSTOP)
            waiting = await h1.popen(*run, *tls, "busybox", "true")
            await eventually(h1.log.read_text, until=lambda said: "waiting for a file s" in said)
            await h1.run("swarmlet", "run", "--rm", "busybox", "true", within=20)
            server.send(signal.SIGCONT)
            assert await waiting.wait() == 0
