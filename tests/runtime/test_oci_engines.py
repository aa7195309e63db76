"""swarmlet-oci in runc's place: podman and containerd from Debian's packages, as they are."""

from __future__ import annotations

import fcntl
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from swarmlet.runtime.host import probe
from tests.lab import eventually, kernel
from tests.runtime.lab import make_layer

pytestmark = pytest.mark.level5

#: Of the containers: the engines would leave groups of their own on the machine.
CGROUP = f"swl-engines-{os.getpid()}"
#: podman raises limits to what only CAP_SYS_RESOURCE may have.
LIMITS = (
    *("--ulimit", "nofile=1024:20000", "--ulimit", "nproc=4096:4096"),
    *("--network", "none", "--cgroup-parent", f"/{CGROUP}"),
)
CONTAINERD = """version = 2
root = "{base}/root"
state = "{base}/state"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[grpc]
address = "{base}/s"
"""
#: Ours: containerd's shims keep the containers of all daemons in one place of the machine.
CONTAINER = f"swl-{os.getpid()}"
#: Seconds for one command of an engine.
TIMEOUT = 60


def required(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(
                f"no {program} here: apt-get install podman containerd crun (setup.sh does)"
            )


@pytest.fixture
def runtime(tmp_path: Path) -> Path:
    """The command, as `pip install` makes it."""
    path = tmp_path / "swarmlet-oci"
    path.write_text(
        f"#!{sys.executable}\nimport sys\n"
        f"sys.path.insert(0, {str(Path(__file__).parent.parent.parent)!r})\n"
        "from swarmlet.runtime.oci.entry import main\nsys.exit(main())\n"
    )
    path.chmod(0o755)
    return path


@pytest.fixture
def image(tmp_path: Path) -> Path:
    layer = make_layer(tmp_path / "layer")
    path = tmp_path / "image.tar"
    subprocess.run(["tar", "-C", str(layer), "-cf", str(path), "."], check=True)
    return path


class Podman:
    def __init__(self, base: Path, runtime: Path) -> None:
        base.mkdir()
        configuration = base / "containers.conf"
        configuration.write_text(
            '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n'
            'runtime_supports_json = ["swarmlet-oci"]\n'
            f'[engine.runtimes]\nswarmlet-oci = ["{runtime}"]\n'
        )
        folders = ["--root", f"{base}/root", "--runroot", f"{base}/run", "--tmpdir", f"{base}/tmp"]
        self._start = ["podman", *folders, "--log-level", "error", "--runtime", "swarmlet-oci"]
        self._environment = {**os.environ, "CONTAINERS_CONF": str(configuration)}

    def __call__(self, *words: str, code: int = 0, given: str = "") -> str:
        done = subprocess.run(
            [*self._start, *words],
            input=given,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        assert done.returncode == code, done
        return (done.stdout + done.stderr).strip()


@pytest.fixture
def base() -> Iterator[Path]:
    """A folder with a short name: podman takes 50 characters."""
    path = Path(tempfile.mkdtemp(prefix="swl"))
    yield path
    shutil.rmtree(path)


def is_in_a_command_line(text: str) -> bool:
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError):
            if text.encode() in Path(f"/proc/{pid}/cmdline").read_bytes():
                return True
    return False


@pytest.fixture
def podman(base: Path, runtime: Path, image: Path) -> Iterator[Podman]:
    required("podman", "conmon")
    made = Podman(base / "p", runtime)
    # The first podman since the boot makes the locks of all, and fails beside another that does.
    with open(str(shutil.which("podman")), "rb") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        made("import", str(image), "busy:1")
    yield made
    made("rm", "--all", "--force", "--time", "0")
    made("rmi", "--all", "--force")
    # After a container's end conmon starts one more podman, which mounts the storage again.
    trio.run(eventually, lambda: not is_in_a_command_line(f"{base}/p/"))
    # Its storage is a mount on itself.
    subprocess.run(["umount", f"{base}/p/root/overlay"], check=False, capture_output=True)
    trio.run(eventually, lambda: not kernel.remove_cgroups(CGROUP))


def test_podman_runs_containers(podman: Podman) -> None:
    assert "name: swarmlet-oci" in podman("info")
    run = ("run", "--rm", *LIMITS)
    assert podman(*run, "busy:1", "sh", "-c", "echo hello; exit 7", code=7) == "hello"
    assert podman(*run, "-i", "busy:1", "cat", given="through") == "through"
    assert podman(*run, "-t", "busy:1", "tty") == "/dev/pts/0"
    missing = podman(*run, "busy:1", "nosuch", code=127)
    assert missing.startswith('Error: swarmlet-oci: command "nosuch" not found in the image')
    assert "not executable" in podman(*run, "busy:1", "/etc/passwd", code=126)
    confined = ("--read-only", "--tmpfs", "/data", "--user", "1000", "--hostname", "box")
    script = "id -u; hostname; touch /data/x && echo wrote; touch /x"
    said = podman(*run, *confined, "busy:1", "sh", "-c", script, code=1).splitlines()
    assert said[:3] == ["1000", "box", "wrote"]
    assert "Read-only file system" in said[3]
    users = podman(*run, "--uidmap", "0:100000:65536", "busy:1", "cat", "/proc/self/uid_map")
    assert users.split() == ["0", "100000", "65536"]


def test_podman_shows_limits_and_layers_volumes(podman: Podman, tmp_path: Path) -> None:
    run = ("run", "--rm", *LIMITS)
    # Its containers have no cgroup namespace on a host with v1: programs still see their limits.
    limits = "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max 2>/dev/null"
    assert podman(*run, "--memory", "64m", "busy:1", "sh", "-c", f"{limits} || true") == "67108864"
    if probe().hybrid:  # podman itself refuses both on cgroup v2
        more = ("--memory-swappiness", "10", "--oom-kill-disable")
        script = "cd /sys/fs/cgroup/memory; cat memory.swappiness; head -n 1 memory.oom_control"
        said = podman(*run, "--memory", "64m", *more, "busy:1", "sh", "-c", script)
        assert said.split() == ["10", "oom_kill_disable", "1"]
    (tmp_path / "below").mkdir()
    volume = ("--volume", f"{tmp_path}/below:/data:O")
    assert podman(*run, *volume, "busy:1", "sh", "-c", "touch /data/x; ls /data") == "x"
    assert os.listdir(tmp_path / "below") == []


def test_podman_sees_the_end_of_a_script_that_cannot_run_and_starts_it_once_mended(
    podman, tmp_path
):
    (script := tmp_path / "e.sh").write_bytes(b"#!/bin/sh\r\necho ok\r\n")
    script.chmod(0o755)
    podman("run", "-d", "--name", "c", *LIMITS, "-v", f"{script}:/e.sh", "busy:1", "/e.sh")
    assert podman("wait", "c") == "127"
    assert "e.sh" in podman("start", "--attach", "c", code=127)
    script.write_bytes(b"#!/bin/sh\necho ok\n")
    assert podman("start", "--attach", "c") == "ok"


def test_podman_stops_what_waits_for_its_start_without_killing_it(podman):
    podman("create", "--name", "c", *LIMITS, "busy:1", "sleep", "1000")
    podman("init", "c")
    podman("stop", "--time", "30", "c")
    assert podman("inspect", "-f", "{{.State.ExitCode}}", "c") == "143"


def test_what_podman_passes_on_as_it_was_typed(podman, tmp_path):
    traced = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_TRACE"}
    profile = {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [traced]}
    (tmp_path / "profile").write_text(json.dumps(profile))
    odd = "--workdir=/bin/../etc", "--sysctl=net.ipv4.ip_local_reserved_ports=", "--unsetenv-all"
    run = "run", "--rm", *LIMITS, *odd, f"--security-opt=seccomp={tmp_path}/profile", "busy:1"
    assert podman(*run, "pwd") == "/etc"
    assert "Function not implemented" in podman(*run, "mkdir", "/x", code=1)


def test_a_privileged_container_can_make_groups_as_an_engine_does(podman: Podman) -> None:
    """On cgroup v1 dockerd does not start without `devices`, and pauses by `freezer`."""
    groups = "devices/x freezer/x memory/x" if probe().hybrid else "x"
    script = f"grep -q ' /sys sysfs rw' /proc/mounts && cd /sys/fs/cgroup && mkdir {groups}"
    podman("run", "--rm", "--privileged", *LIMITS, "busy:1", "sh", "-c", script)


def test_podman_looks_after_a_container(podman: Podman) -> None:
    podman("run", "-d", "--name", "c", "--memory", "64m", *LIMITS, "busy:1", "sleep", "1000")
    assert podman("exec", "c", "sh", "-c", "echo in; exit 4", code=4) == "in"
    podman("pause", "c")
    assert podman("inspect", "-f", "{{.State.Status}}", "c") == "paused"
    podman("unpause", "c")
    assert "sleep 1000" in podman("top", "c")
    assert "67.11MB" in podman("stats", "--no-stream", "c")
    podman("stop", "--time", "0", "c")
    assert podman("inspect", "-f", "{{.State.ExitCode}}", "c") == str(128 + signal.SIGKILL)
    podman("start", "c")
    assert podman("inspect", "-f", "{{.State.Running}}", "c") == "true"
    podman("rm", "--force", "--time", "0", "c")


@pytest.fixture
def ctr(base: Path, podman: Podman) -> Iterator[list[str]]:
    required("containerd", "ctr", "containerd-shim-runc-v2")
    base = base / "c"
    base.mkdir()
    (base / "config.toml").write_text(CONTAINERD.format(base=base))
    archive = base / "image.tar"
    podman("save", "--format", "oci-archive", "-o", str(archive), "busy:1")
    with (base / "log").open("wb") as log:
        daemon = subprocess.Popen(
            ["containerd", "-c", str(base / "config.toml")], stdout=log, stderr=log
        )
    client = ["ctr", "--address", str(base / "s"), "--connect-timeout", "30s"]
    try:
        trio.run(eventually, (base / "s").exists)  # ctr 2 does not wait for a missing socket
        subprocess.run(
            [*client, "image", "import", str(archive)],
            check=True,
            timeout=TIMEOUT,
            capture_output=True,
        )
        yield client
    finally:
        subprocess.run([*client, "task", "rm", "-f", CONTAINER], check=False, capture_output=True)
        daemon.terminate()
        daemon.wait(TIMEOUT)


def first_line(*argv: str, code: int = 0) -> str:
    """What a command says that then waits for a line, which it gets.

    ctr stops copying when the command has ended, also if it has not begun to.
    """
    bounded = ["timeout", str(TIMEOUT), *argv]
    with subprocess.Popen(bounded, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        line = process.stdout.readline().decode()
        os.write(process.stdin.fileno(), b"\n")
        assert process.wait() == code, line
    return line


def test_containerd_runs_containers(ctr: list[str], runtime: Path) -> None:
    def call(*words: str, code: int = 0) -> str:
        done = subprocess.run(
            [*ctr, *words], capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert done.returncode == code, done
        return done.stdout

    image = "localhost/busy:1"
    run = ("run", "--runc-binary", str(runtime), "--cgroup", f"/{CGROUP}/ctr")
    once = (*ctr, *run, "--rm", image, f"once-{CONTAINER}")
    assert first_line(*once, "sh", "-c", "echo hello; read x; exit 5", code=5) == "hello\n"
    # Its own end must be a terminal, too.
    terminal = (*ctr, *run, "--rm", "-t", image, f"tty-{CONTAINER}", "sh", "-c", "tty; read x")
    assert "/dev/pts/0" in first_line("script", "-qec", shlex.join(terminal), "/dev/null")
    call(*run, "-d", image, CONTAINER, "sleep", "1000")
    inside = (*ctr, "task", "exec", "--exec-id", "e", CONTAINER)
    assert first_line(*inside, "sh", "-c", "echo in; read x") == "in\n"
    call("task", "pause", CONTAINER)
    assert list(kernel.cgroups(f"{CGROUP}/ctr"))
    assert "PAUSED" in call("task", "ls")
    call("task", "resume", CONTAINER)
    assert "memory.usage_in_bytes" in call("task", "metrics", CONTAINER)
    call("task", "rm", "-f", CONTAINER, code=0)
    call("container", "rm", CONTAINER)
