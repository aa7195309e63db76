"""The service: a real systemd runs the unit, and an uninstall leaves a living host as it was."""

from __future__ import annotations

import errno
import importlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from swarmlet.cli.entry import run
from swarmlet.engine.records import NETWORKS_FILE, LocalNetwork, LocalNetworks
from swarmlet.runtime import syscalls
from swarmlet.setup import install, uninstall
from swarmlet.setup.install import Places
from swarmlet.setup.uninstall import mounts_below, remove_folder
from swarmlet.util.recordfile import write_record
from tests.files.test_trees import make_chain
from tests.lab import Host, Lab, eventually, kernel, residue, systemd
from tests.lab.rootfs import write_rootfs

ROOT = Path(__file__).parents[2]


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    async with Lab(1) as lab:
        yield lab.hosts[0]


@pytest.fixture
def unit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The unit's file, in a folder of the test's."""
    monkeypatch.setattr(install, "UNIT", tmp_path / install.UNIT.name)
    monkeypatch.setattr(install, "CONFIG", tmp_path / "swarmlet.toml")
    monkeypatch.setattr("swarmlet.setup.netmanagers.ETC", tmp_path)
    return install.UNIT


# The unit, as text.


def places_of(unit: Path, unit_text: str, config_text: str) -> Places:
    unit.write_text(unit_text)
    unit.with_name("swarmlet.toml").write_text(config_text)
    return install.configured_places()


def test_places_are_read_back_from_the_unit_and_the_configuration(unit: Path) -> None:
    command = ["/opt/my apps/swarmlet", "daemon", "--state-dir", "/data/100% $sure"]
    text = install.unit([*command, "--name", 'a"b'])
    config = 'state_dir = "/elsewhere"\ncgroup-parent = "machine/swl"\ndata_path_port = 1\n'
    assert places_of(unit, text, config) == Places(
        state_dir=Path("/data/100% $sure"), cgroup_parent="machine/swl"
    )
    assert places_of(unit, "", "") == places_of(unit, "", "no = [toml") == Places()


def test_places_are_read_from_a_unit_that_was_edited_by_hand(unit: Path) -> None:
    continued = "[Service]\nExecStart=/bin/swarmlet daemon \\\n    --state-dir /data\n"
    assert places_of(unit, continued, "") == Places(state_dir=Path("/data"))
    assert places_of(unit, 'ExecStart=/bin/swarmlet daemon --name "open', "") == Places()


def test_the_unit_is_read_as_systemd_and_the_daemon_read_it(unit: Path, tmp_path: Path) -> None:
    config = tmp_path / "my site.toml"
    config.write_text('run-dir = "/run/site"\n')
    unit.write_text(install.unit(["/s", "daemon", "--state-dir=/srv/swl", "--config", str(config)]))
    assert install.configured_places() == Places(Path("/srv/swl"), Path("/run/site"))
    more = tmp_path / f"{unit.name}.d"  # as `systemctl edit` makes it
    more.mkdir()
    (more / "override.conf").write_text("ExecStart=\nExecStart=/s daemon --state-dir /other\n")
    assert install.configured_places() == Places(Path("/other"))


def test_a_relative_folder_is_no_daemons(unit: Path) -> None:
    unit.write_text(install.unit(["/s", "daemon", "--state-dir", "data", "--run-dir", "."]))
    assert install.configured_places() == Places()


def test_the_unit_has_absolute_paths_and_is_on_the_disk(
    unit: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}")))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(install, "BOOTED", tmp_path)
    monkeypatch.setattr(install, "systemctl", lambda *_: None)
    monkeypatch.chdir(tmp_path)
    assert run(["install", "--config", "c.toml", "--state-dir", "s", "--run-dir", "r"]) == 0
    for option in ("--config {}/c.toml", "--state-dir {}/s", "--run-dir {}/r"):
        assert option.format(tmp_path) in unit.read_text()
    assert synced == [f"{tmp_path}/.{unit.name}.new", str(tmp_path)]
    assert unit.stat().st_mode & 0o777 == 0o644


@pytest.mark.level4
def test_systemd_finds_no_fault_in_the_unit(tmp_path: Path) -> None:
    path = tmp_path / "swarmlet.service"
    path.write_text(install.unit(["/bin/true", "--name", "two words", "--state-dir", "/a%b"]))
    if not Path("/usr/bin/systemd-analyze").exists():
        pytest.skip("no systemd-analyze on this machine")
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", path], capture_output=True, text=True, check=False
    )
    assert "swarmlet.service" not in done.stderr, done.stderr
    assert done.returncode == 0, done.stderr


def test_a_word_of_the_unit_stays_one_word() -> None:
    assert install.quoted("/usr/bin/x") == "/usr/bin/x"
    assert install.quoted("two words") == '"two words"'
    assert install.quoted("100%") == "100%%"
    assert install.quoted("$HOME") == '"$$HOME"'
    assert install.quoted("") == '""'


# Refusals that say what to do.


def test_without_systemd_install_tells_what_to_run_instead(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(install, "BOOTED", tmp_path / "absent")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert run(["install", "--advertise", "10.0.0.5"]) == 1
    said = capsys.readouterr().err
    assert "does not run systemd" in said
    assert "swarmlet daemon --advertise 10.0.0.5" in said


@pytest.mark.parametrize("command", ["install", "uninstall"])
def test_without_root_it_says_so(
    command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert run([command]) == 1
    assert "root is needed" in capsys.readouterr().err


def test_uninstall_knows_all_that_the_code_puts_into_the_two_folders() -> None:
    named = re.compile(r'(state|run)_dir(?: / |\}/\{)(?:"([^"]+)"|([A-Z_]+)\b)')
    found = set()
    for file in (*ROOT.glob("swarmlet/**/*.py"), *ROOT.glob("overlay/*.py")):
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts)
        for kind, text, constant in named.findall(file.read_text()):
            path = text or getattr(importlib.import_module(module), constant)
            found.add((kind, path.partition("/")[0]))
    assert {("state", "agent.db"), ("run", "zygote.log"), ("run", "netns")} <= found
    known = {"state": uninstall.STATE_ENTRIES, "run": uninstall.RUN_ENTRIES}
    assert [(kind, name) for kind, name in found if name not in known[kind]] == []


def test_a_folder_that_all_may_write_to_stays_though_it_is_empty(tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)
    (tmp_path / "zygote.log").touch()
    assert remove_folder(tmp_path, uninstall.RUN_ENTRIES, [], print) == []
    assert list(tmp_path.iterdir()) == []


# A daemon as small as one can be, with systemd's protocol, our socket, a zygote and its containers.

STAND_IN = """#!{python}
import os, socket, subprocess, sys
import trio, trio.testing
from swarmlet.daemon.sdnotify import Supervisor

state, run, parent = (sys.argv[sys.argv.index(name) + 1] for name in
                      ("--state-dir", "--run-dir", "--cgroup-parent"))
os.makedirs(run, exist_ok=True); os.makedirs(state, exist_ok=True)
listener = socket.socket(socket.AF_UNIX)
if os.path.exists(run + "/swarmlet.sock"): os.unlink(run + "/swarmlet.sock")
listener.bind(run + "/swarmlet.sock")
lock = open(state + "/lock", "a")
if not os.path.exists(run + "/zygote.log"):
    os.mkfifo(run + "/zygote.sock")
    zygote = "printf swarmlet-zygote > /proc/self/comm; read _ <> " + run + "/zygote.sock"
    log = open(run + "/zygote.log", "a")
    subprocess.Popen(["sh", "-c", zygote], stdout=log, start_new_session=True)

async def main():
    supervisor = Supervisor.from_environment(os.environ)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.feed_watchdog, 90.0)
        await trio.testing.wait_all_tasks_blocked()  # it has asked for that time
        supervisor.ready("worker")
        while not os.path.exists(state + "/hang"): await trio.sleep(0.05)
        os.unlink(state + "/hang")
        supervisor.notify("WATCHDOG_USEC=500000")  # nobody wants to wait for so long
        import signal; signal.pause()
trio.run(main)
"""


@pytest.fixture
def program(host: Host) -> Path:
    path = host.folder / "swarmlet"
    path.write_text(STAND_IN.format(python=sys.executable))
    path.chmod(0o755)
    return path


def zygotes(host: Host) -> list[int]:
    found = []
    for process in host.processes():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has ended meanwhile
            if Path(f"/proc/{process.pid}/comm").read_text() == "swarmlet-zygote\n":
                found.append(process.pid)
    return found


def words(host: Host, below: str = "") -> list[str]:
    places = ["--state-dir", str(host.state_dir), "--run-dir", str(host.run_dir)]
    return [*places, "--cgroup-parent", host.cgroup_parent + below]


def command(*argv: str, program: Path | None = None, first: str = "") -> list[str]:
    """One of our commands, run by the code of this tree, with the stand-in as the daemon."""
    lines = [
        f"import sys; sys.path.insert(0, {str(ROOT)!r})",
        "from swarmlet.setup import install",
        f"install.program = lambda: {str(program)!r}",
        "from swarmlet.cli.entry import run",
        first,
        f"sys.exit(run({list(argv)!r}))",
    ]
    return [sys.executable, "-c", "\n".join(lines)]


@pytest.mark.level4
async def test_systemd_starts_restarts_and_forgets_the_daemon(host: Host, program: Path) -> None:
    if not systemd.PROGRAM.exists():
        pytest.skip("no systemd on this machine")
    hierarchies = await trio.Path("/proc/self/cgroup").read_text()
    init = await systemd.boot(host)
    assert await trio.Path("/proc/self/cgroup").read_text() == hierarchies, (
        "it has changed the machine"
    )
    name = install.UNIT.name
    done = await init.run(*command("install", *words(host, "/containers"), program=program))
    assert "started" in done.stdout
    written = [line[6:] for line in done.stdout.splitlines() if line.startswith("wrote ")]
    assert "/etc/systemd/network/00-swarmlet.network" in written
    assert await init.show(name, "ActiveState") == "active"
    assert await init.show(name, "StatusText") == "worker"
    assert (await init.run("systemctl", "is-enabled", name)).stdout == "enabled\n"
    assert await init.show(name, "WatchdogUSec") == "1min 30s", "the daemon asked for more"
    first = await init.show(name, "MainPID")

    async def main_pid() -> str:
        return await init.show(name, "MainPID")

    zygote = await eventually(lambda: zygotes(host))
    # A daemon that was killed is started again; the zygote does not notice.
    await init.run("kill", "-9", first)
    second = await eventually(main_pid, until=lambda pid: pid not in ("0", first))
    # One whose loop hangs is killed by the watchdog, and started again.
    (host.state_dir / "hang").touch()
    await eventually(main_pid, until=lambda pid: pid not in ("0", first, second))
    await eventually(lambda: init.show(name, "ActiveState"), until=lambda state: state == "active")
    assert await init.show(name, "NRestarts") == "2"
    assert zygotes(host) == zygote
    # The same install again changes nothing; another one is refused without --force.
    await init.run(*command("install", "--no-start", *words(host, "/containers"), program=program))
    refused = await init.run(*command("install", program=program), check=False)
    assert refused.code == 1
    assert "--force" in refused.stderr

    # Whoever does not say yes has said no.
    for answer in ("no\n", ""):
        refused = await init.run(*command("uninstall", "--purge"), stdin=answer, check=False)
        assert refused.code == 1
        assert f"{host.state_dir}, for good" in refused.stderr
        assert "nothing was removed" in refused.stderr
    assert await init.show(name, "ActiveState") == "active"
    # Cut off in the middle, and started again: only the unit knows where everything is.
    dies = "import os, swarmlet.setup.uninstall as u; u.remove_cgroups = lambda *_: os._exit(9)"
    cut = await init.run(*command("uninstall", "--purge", "--yes", first=dies), check=False)
    assert cut.code == 9
    assert host.state_dir.exists()
    done = await init.run(*command("uninstall", "--purge"), stdin="yes\n")
    assert "swarmlet was removed" in done.stdout
    assert zygotes(host) == []
    assert not (host.folder / "units" / name).exists()
    assert not (await init.run("ls", *written, check=False)).stdout
    assert await init.show(name, "LoadState") == "not-found"
    assert list(host.state_dir.parent.glob("state")) == []


@pytest.mark.level4
async def test_uninstall_leaves_a_living_host_as_it_was(host: Host, program: Path) -> None:
    await host.start_daemon(command=(str(program), "daemon", *words(host)))
    await eventually(lambda: zygotes(host))  # the last thing that it makes
    await make_everything(host)
    kinds = {entry.split(" ")[0] for entry in await residue(host, purged=True)}
    everything = "process mount cgroup file link address route rule nft state"
    assert kinds == set(everything.split()), "not all that can be left is there to be removed"
    other = await host.run(*command("uninstall", "--purge", "--yes"), check=False)
    assert other.code == 1
    assert f"--state-dir {host.state_dir}" in other.stderr, "not a word of where it is"
    theirs = await host.popen("tail", "-f", str(host.state_dir / "lock"))
    make_chain(host.state_dir / "volumes" / "shop", 1100)  # as a container can leave it
    done = await host.run(*command("uninstall", "--purge", "--yes", *words(host)))
    assert "swarmlet was removed" in done.stdout
    assert theirs.code is None, "a stranger's process was killed"
    await theirs.kill()
    assert await residue(host, purged=True) == []
    forwards = await host.run("sysctl", "-n", "net.ipv6.conf.all.forwarding")
    assert forwards.stdout == "0\n", "the host's own setting"
    # Again, with nothing there: nothing to do, and no complaint.
    done = await host.run(*command("uninstall", "--purge", *words(host)))
    assert f"no data in {host.state_dir}; --state-dir" in done.stdout


@pytest.mark.level4
async def test_uninstall_keeps_the_state_and_what_is_not_ours(host: Host) -> None:
    (host.state_dir / "node.json").write_text("secret")
    for argv in (
        ("ip", "link", "add", "swlx", "type", "bridge"),  # our name, but not our alias
        ("nft", "add", "table", "inet", "swl2"),
        ("ip", "rule", "add", "fwmark", "0x53", "table", "77"),
        ("nft", "add table ip filter; add chain ip filter DOCKER-USER"),
        ("nft", "add rule ip filter DOCKER-USER iifname eth0 counter return"),
    ):
        await host.run(*argv)
    docker = ("nft", "-s", "list", "table", "ip", "filter")
    before, rules = await residue(host, purged=True), await host.run(*docker)
    ours = 'insert rule ip filter DOCKER-USER iifname "swl-*" counter accept'
    await host.run("nft", ours)
    done = await host.run(*command("uninstall", *words(host)))
    assert f"kept {host.state_dir}; `swarmlet uninstall --purge --state-dir" in done.stdout
    assert await residue(host, purged=True) == before
    assert (await host.run(*docker)).stdout == rules.stdout


@pytest.mark.level4
async def test_uninstall_leaves_what_others_have_in_its_folders_and_its_cgroup(host: Host) -> None:
    state, shared = host.state_dir, f"{host.cgroup_parent}/system.slice"
    script = f"""set -e
    mkdir /run/netns
    mount -t tmpfs tmpfs /run/netns
    mkdir /run/netns/below
    mount -t tmpfs tmpfs /run/netns/below
    mount -t tmpfs tmpfs /run
    mkdir -p {state}/photos {state}/volumes/shop {state}/containers/one /run/user /run/leeway
    mount -t tmpfs tmpfs /run/user
    touch {state}/photos/cat {state}/.node.json.new /run/user/bus /run/zygote.log
    """
    await host.run("sh", "-c", script)
    ours, theirs = [await host.popen("sleep", "600") for _ in range(2)]
    for root in kernel.cgroup_roots():
        for name, process in (("one", ours), ("ssh.service", theirs)):
            systemd.make_group(root, f"{shared}/{name}")
            (root / shared / name / "cgroup.procs").write_text(str(process.pid))
    places = ("--state-dir", str(state), "--run-dir", "/run", "--cgroup-parent", shared)
    done = await host.run(*command("uninstall", "--purge", "--yes", *places))
    assert theirs.code is None, "a stranger's process was killed"
    await ours.wait()
    assert sorted(state.rglob("*")) == [state / "photos", state / "photos/cat"]
    files = [entry for entry in await residue(host) if entry.startswith("file")]
    assert files == ["file /run/user", "file /run/user/bus"]
    assert f"kept {state}, for what is not swarmlet's: photos" in done.stdout
    assert f"kept the cgroup {shared}" in done.stdout


async def make_everything(host: Host) -> None:
    """What a daemon with tasks leaves when it crashes, by the names of the overlay and runtime."""
    run, merged = host.run_dir, host.state_dir / "containers/one/merged"
    script = f"""set -e
    mkdir -p {run}/netns {merged} {host.state_dir}/volumes/shop
    touch {run}/netns/overlay@shop
    unshare --net={run}/netns/overlay@shop ip link add vx0 type vxlan id 7 dstport 4789
    mkdir -p {run}/containers/frozen
    mount -t tmpfs tmpfs {merged}
    mount -t tmpfs tmpfs {merged}
    ip link add swl-gw type bridge
    ip link set swl-gw alias swl:bridge up
    ip address add 10.200.0.1/16 dev swl-gw
    ip link add swl-1 type veth peer name gw0 netns {run}/netns/overlay@shop
    ip link set swl-1 alias swl:gw0@task
    ip link add swl-2 type veth peer name swl-3
    ip link set swl-2 alias swl:one-end
    ip link set swl-3 alias swl:other-end
    ip rule add fwmark 0x53000002/0xffffffff table 1392508930 priority 5000
    ip route add 10.99.0.0/16 dev swl-gw table 1392508930
    nft add table ip swl
    sysctl -qw net.ipv6.conf.all.forwarding=1
    echo ipv6/conf/all/forwarding=0 > {run}/sysctls
    """
    await host.run("sh", "-c", script)
    await host.popen("unshare", "--pid", "--fork", "sleep", "600")
    contained = await eventually(host.container_pids)
    frozen = await host.popen("sleep", "600")
    for root in kernel.cgroup_roots():
        for name, pids in (("one", contained), ("frozen", [frozen.pid])):
            systemd.make_group(root, f"{host.cgroup_parent}/{name}")
            for pid in pids:
                (root / host.cgroup_parent / name / "cgroup.procs").write_text(str(pid))
    for root in kernel.cgroup_roots():
        for file, value in (("freezer.state", "FROZEN"), ("cgroup.freeze", "1")):
            path = root / host.cgroup_parent / "frozen" / file
            if path.exists():
                path.write_text(value)


# The real daemon under the real systemd.


@pytest.mark.level5
async def test_a_restart_of_the_service_is_not_noticed_by_its_containers(
    host: Host, tmp_path: Path
) -> None:
    if not systemd.PROGRAM.exists():
        pytest.skip("no systemd on this machine")
    init = await systemd.boot(host)
    name = install.UNIT.name
    options = [
        "--listen",
        f"{host.address}:7947",
        "--advertise",
        host.address,
        *words(host, "/swl"),
    ]
    swarmlet = ("env", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "swarmlet")
    await init.run(*swarmlet, "install", "--name", host.name, *options)
    assert await init.show(name, "ActiveState") == "active"
    await init.run(*swarmlet, "init")
    image = write_rootfs(tmp_path / "image.tar")
    await init.run(*swarmlet, "image", "import", str(image), "busybox")
    create = ("service", "create", "--detach", "--name", "web", "--replicas", "2")
    await init.run(*swarmlet, *create, "busybox", "sleep", "100000")

    def sleepers() -> list[int]:
        commands = {pid: kernel.command_of(pid) for pid in host.container_pids()}
        return sorted(pid for pid, command in commands.items() if command == "sleep 100000")

    before = await eventually(sleepers, until=lambda found: len(found) == 2)
    daemon = await init.show(name, "MainPID")
    await init.run("systemctl", "restart", name)
    assert await init.show(name, "MainPID") != daemon

    async def replicas() -> str:
        return (await init.run(*swarmlet, "service", "ls", check=False)).stdout

    await eventually(replicas, until=lambda said: "2/2" in said)
    assert sleepers() == before
    apart = ("--detach", "--cgroup-parent", f"/{host.cgroup_parent}/jobs")
    await init.run(*swarmlet, "run", *apart, "busybox", "sleep", "100000")
    other = await init.run(*swarmlet, "uninstall", "--run-dir", "/run/other", check=False)
    assert f"--run-dir {host.run_dir}" in other.stderr, "not a word of where it is"
    done = await init.run(*swarmlet, "uninstall", "--purge", "--yes")
    assert sleepers() == []
    assert "kept" not in done.stdout, "the daemon makes something that uninstall does not know"
    assert list(host.state_dir.parent.glob("state")) == []


@pytest.mark.level5
async def test_a_hardened_unit_runs_containers_or_says_what_keeps_it(
    host: Host, tmp_path: Path
) -> None:
    if not systemd.PROGRAM.exists():
        pytest.skip("no systemd on this machine")
    init = await systemd.boot(host)
    name, log = install.UNIT.name, host.folder / "daemon.log"
    more = host.folder / "units" / f"{name}.d"
    more.mkdir()

    async def harden(*settings: str) -> None:
        lines = ["[Service]", f"StandardError=append:{log}", *settings]
        (more / "override.conf").write_text("\n".join(lines) + "\n")
        await init.run("systemctl", "daemon-reload")

    await harden()
    swarmlet = ("env", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "swarmlet")
    options = ["--listen", f"{host.address}:7947", *words(host, "/swl")]
    await init.run(*swarmlet, "install", "--name", host.name, *options)
    image = write_rootfs(tmp_path / "image.tar")
    await init.run(*swarmlet, "image", "import", str(image), "busybox")
    # It would hide the daemon's own code, if this tree is there.
    tmp = "no" if __file__.startswith(("/tmp/", "/var/tmp/")) else "yes"
    await harden("ProtectSystem=full", f"PrivateTmp={tmp}", "ProtectKernelTunables=yes")
    await init.run("systemctl", "restart", name)
    done = await init.run(*swarmlet, "run", "--rm", "busybox", "echo", "hello")
    assert done.stdout == "hello\n"

    for setting in ("RestrictNamespaces=yes", "PrivateDevices=yes"):
        await harden(setting)
        await init.run("systemctl", "restart", name, check=False)
        assert await init.show(name, "ActiveState") == "failed", "it is not started for ever"
        last = log.read_text().splitlines()[-1]
        assert "the daemon cannot run here: its unit forbids" in last
        assert setting.partition("=")[0] in last


@pytest.mark.level4
def test_a_mount_is_seen_though_a_link_leads_to_the_state(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    places = Places(state_dir=tmp_path / "link" / "state", run_dir=tmp_path / "run")
    served = tmp_path / "state" / "volumes" / "served"
    served.mkdir(parents=True)
    syscalls.mount("tmpfs", str(served), "tmpfs", 0, "")
    try:
        (served / "precious").touch()
        assert remove_folder(places.state_dir, uninstall.STATE_ENTRIES, mounts_below(places), print)
        assert (served / "precious").exists()
    finally:
        syscalls.umount(str(served), syscalls.MNT_DETACH)


def test_more_processes_are_ended_than_files_may_be_open(monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[int] = []

    def pretend(descriptors: list[int], *_: object) -> list[int]:
        opened.append(len(descriptors))
        return []

    monkeypatch.setattr(uninstall, "signal_and_wait", pretend)
    uninstall.end([os.getpid()] * 1100, signal.SIGCONT)
    assert sum(opened) == 1100
    assert max(opened) < 1000, "a shell allows 1024"


def test_blanks_around_a_key_of_the_unit_do_not_count(unit: Path) -> None:
    text = "[Service]\n  ExecStart = /bin/swarmlet daemon --state-dir /data\n"
    assert places_of(unit, text, "") == Places(state_dir=Path("/data"))


def test_a_unit_that_cannot_be_read_or_written_is_named(
    unit: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(install, "BOOTED", unit.parent)
    read_only = OSError(errno.EROFS, os.strerror(errno.EROFS))
    monkeypatch.setattr(install, "write_atomically", Mock(side_effect=read_only))
    assert run(["install"]) == 1
    assert f"cannot write {unit}: Read-only" in capsys.readouterr().err
    unit.write_bytes("# Küche\n".encode("latin-1"))
    assert run(["install"]) == 1
    assert "--force" in capsys.readouterr().err


def test_a_purge_names_the_volumes_and_what_it_leaves_behind_links(tmp_path: Path) -> None:
    state = tmp_path / "state"
    for folder in ("state/volumes/.view", "state/volumes/db", "ssd"):
        (tmp_path / folder).mkdir(parents=True)
    places = Places(state_dir=state, run_dir=tmp_path / "run")
    assert uninstall.inventory(places, purge=True)[-1].endswith("the volumes db")
    (state / "images").symlink_to(tmp_path / "ssd")
    said: list[str] = []
    remove_folder(state, ["images"], [], said.append)
    assert said[0].startswith(f"kept {tmp_path}/ssd")


def test_an_address_that_stays_is_not_called_removed(tmp_path: Path) -> None:
    network = LocalNetwork(
        id="n",
        name="shop",
        created_at=0,
        subnet="127.0.0.0/8",
        gateway="127.0.0.1",  # the host has it, but on another interface
        host_bridge="br-gone",
        gives_address=True,
    )
    (tmp_path / NETWORKS_FILE).parent.mkdir(exist_ok=True)
    write_record(tmp_path / NETWORKS_FILE, LocalNetworks(networks=(network,)))
    said: list[str] = []
    left = uninstall.remove_addresses(Places(state_dir=tmp_path, run_dir=tmp_path), said.append)
    assert (said, left) == ([], ["address 127.0.0.1, which the network shop had"])
