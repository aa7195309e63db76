"""Where and when `swarmlet-oci exec` runs a further process, on the real kernel."""

from __future__ import annotations

import json
import os
import signal
import subprocess

import pytest

from swarmlet.runtime.host import probe
from tests.runtime.bundles import IDS, Bench, document
from tests.runtime.test_containers import FEW_CALLS

pytestmark = pytest.mark.level4


def test_a_process_goes_into_groups_below_the_containers(bench: Bench) -> None:
    bench.call("run", "--detach", "-b", str(bench.bundle(document("sleep", "1000"))), "c")

    def moved(*flags: str) -> list[str]:
        lines = bench.call("exec", *flags, "c", "cat", "/proc/self/cgroup").stdout.splitlines()
        return [line.split(":")[1] for line in lines if line.endswith(":/sub")]

    for flags, said in (
        (("sub",), "there is no group"),
        (("sub/../..",), "leads out of the container's group"),
        (("nosuch:sub",), "no group of cgroup v1 for 'nosuch'"),
        (("sub", "--cgroup", "memory:sub"), "give one PATH"),
        ((":sub",), "give one PATH"),
    ):
        assert said in bench.call("exec", "--cgroup", *flags, "c", "true", code=255).stderr
    groups = {group.resolve() for group in bench.groups()}
    for group in groups:
        (group / "sub").mkdir()
        for name in ("cpuset.cpus", "cpuset.mems"):  # cgroup v1 takes no process without them
            if (group / "sub" / name).exists():
                (group / "sub" / name).write_text((group / name).read_text())
    assert len(moved("--cgroup", "sub")) == len(groups)
    assert moved("--cgroup", "/") == []
    if probe().hybrid:
        assert sorted(moved("--cgroup", "memory,pids:/sub")) == ["memory", "pids"]
    bench.call("delete", "--force", "c")
    assert bench.groups() == []


@pytest.mark.parametrize("users", [False, True])
def test_a_process_may_run_before_the_start(bench: Bench, users: bool) -> None:
    made = document("sleep", "1000")
    if users:
        made["linux"]["namespaces"].append({"type": "user"})
        made["linux"] |= {"uidMappings": IDS, "gidMappings": IDS}
    bench.call("create", "-b", str(bench.bundle(made)), "c")
    done = bench.call("exec", "c", "sh", "-c", "hostname; cat /proc/1/environ", code=1)
    assert done.stdout == "box\n"
    assert "Permission denied" in done.stderr, "the process that waits is still the engine's"
    tracing = bench.call("exec", "--cap", "CAP_SYS_PTRACE", "c", "true", code=255)
    assert "start it first" in tracing.stderr
    assert bench.state("c")["status"] == "created"
    bench.call("start", "c")
    assert bench.state("c")["status"] == "running"
    for given in ("/proc/1/fd/0", "/dev/stdin"):  # the caller gave both the host's
        bench.call("exec", "c", "test", given, "-ef", "/dev/null")


def test_no_process_runs_before_the_container_has_its_root(bench: Bench) -> None:
    made = document("true")
    held = bench.base / "held"
    os.mkfifo(held)
    made["hooks"] = {"createRuntime": [{"path": "/bin/sh", "args": ["sh", "-c", f"cat {held}"]}]}
    maker = subprocess.Popen([*bench.argv, "create", "-b", str(bench.bundle(made)), "c"])
    with maker, held.open("w"):  # the hook runs, until this is closed
        assert bench.state("c")["status"] == "creating"
        assert "that is creating" in bench.call("exec", "c", "true", code=255).stderr
    assert bench.state("c")["status"] == "created"


@pytest.mark.parametrize("no_new_privileges", [False, True])
def test_a_filter_for_older_programs_judges_them_and_not_the_runtime(
    bench: Bench, no_new_privileges: bool
) -> None:
    """It knows none of the calls that we make: as `close_range`, or those to wait for the start."""
    made = document("id", "-u", user={"uid": 7, "gid": 7}, noNewPrivileges=no_new_privileges)
    made["linux"]["seccomp"] = {
        "defaultAction": "SCMP_ACT_ERRNO",
        "syscalls": [{"names": FEW_CALLS.split(), "action": "SCMP_ACT_ALLOW"}],
    }
    made["hooks"] = {"startContainer": [{"path": "/bin/id", "args": ["id", "-g"]}]}
    folder = str(bench.bundle(made))
    assert bench.call("run", "-b", folder, "c").stdout == "7\n7\n"
    bench.call("create", "-b", folder, "c")
    assert bench.call("exec", "c", "id", "-u").stdout == "7\n"
    assert "not permitted" in bench.call("exec", "c", "mkdir", "/dev/shm/x", code=1).stderr
    bench.call("delete", "--force", "c")


def test_run_reads_a_console_that_nobody_had_open(bench: Bench) -> None:
    script = "exec <&- >&- 2>&-; sleep 0.2; echo again > /dev/console"
    folder = bench.bundle(document("sh", "-c", script, terminal=True))
    assert bench.call("run", "-b", str(folder), "c").stdout == "again\n"


def test_flags_change_only_what_they_name(bench: Bench) -> None:
    made = document("sleep", "1000", user={"additionalGids": [7]})
    bench.call("run", "--detach", "-b", str(bench.bundle(made)), "c")
    assert bench.call("exec", "-u", "5:6", "-g", "9", "c", "id", "-G").stdout == "6 7 9\n"
    status = bench.call("exec", "--no-new-privs=false", "c", "cat", "/proc/self/status").stdout
    assert "NoNewPrivs:\t0" in status
    file = bench.base / "process.json"
    file.write_text(json.dumps(document("id", "-u")["process"]))
    assert bench.call("exec", "-p", str(file), "-u", "5", "c").stdout == "5\n"
    assert bench.call("exec", "-p", str(file), "--cwd", "/bin", "c", "pwd").stdout == "/bin\n"


def test_a_file_without_capabilities_has_the_containers(bench: Bench) -> None:
    bench.call("run", "--detach", "-b", str(bench.bundle(document("sleep", "1000"))), "c")
    file = bench.base / "process.json"
    file.write_text(json.dumps(document("chown", "5", "/dev/shm", capabilities={})["process"]))
    bench.call("exec", "-p", str(file), "c", code=1)
    file.write_text(json.dumps({"args": ["/bin/chown", "5", "/dev/shm"], "cwd": "/"}))
    bench.call("exec", "-p", str(file), "c")


def test_no_process_stays_whose_pid_cannot_be_written(bench: Bench) -> None:
    bench.call("run", "--detach", "-b", str(bench.bundle(document("sleep", "1000"))), "c")
    bench.call("exec", "-d", "--pid-file", f"{bench.base}/no/pid", "c", "sleep", "1000", code=255)
    assert json.loads(bench.call("ps", "-f", "json", "c").stdout) == [bench.state("c")["pid"]]


def test_a_process_may_wait_for_the_end_of_a_pause(bench: Bench) -> None:
    bench.call("create", "-b", str(bench.bundle(document("true"))), "c")
    bench.call("pause", "c")
    words = ("exec", "--ignore-paused")
    tracing = bench.call(*words, "--cap", "CAP_SYS_PTRACE", "c", "true", code=255)
    assert "start it first" in tracing.stderr
    waiting = subprocess.Popen([*bench.argv, *words, "c", "true"])
    while len(json.loads(bench.call("ps", "-f", "json", "c").stdout)) < 2:
        assert waiting.poll() is None
    bench.call("resume", "c")
    assert waiting.wait(60) == 0


def test_a_terminal_takes_much_input_while_its_output_waits(bench: Bench) -> None:
    folder = bench.bundle(document("head", "-n", "5000", terminal=True))
    typed = (b"x" * 99 + b"\n") * 5000
    done = bench.call("run", "-b", str(folder), "c", stdin=None, input=typed)
    assert done.stdout.count("x") >= typed.count(b"x")


def test_an_earlier_kill_for_memory_is_not_why_an_exec_fails(bench: Bench) -> None:
    made = document("sleep", "1000")
    made["linux"]["resources"] |= {"memory": {"limit": 32 << 20, "swap": 32 << 20}}
    bench.call("run", "--detach", "-b", str(bench.bundle(made)), "c")
    bench.call("exec", "c", "dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1", code=137)
    assert "no such file or directory" in bench.call("exec", "c", "nope", code=255).stderr


def test_a_run_whose_terminal_loses_its_reader_leaves_no_container(bench: Bench) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    folder = str(bench.bundle(document("yes", terminal=True)))
    with open(writer, "wb") as unread:
        assert "Broken pipe" in bench.call("run", "-b", folder, "c", stdout=unread, code=1).stderr
    assert bench.picture() == {"states": [], "groups": [], "mounts": []}


def test_a_full_disk_for_the_output_is_one_line(bench: Bench) -> None:
    with open("/dev/full", "wb") as full:
        said = bench.call("list", stdout=full, code=1, env={}).stderr
    assert said == "swarmlet-oci: No space left on device\n"


def test_the_caller_may_have_no_output_and_ignore_its_children(bench: Bench) -> None:
    def as_a_daemon() -> None:
        os.close(1)
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    folder = str(bench.bundle(document("sh", "-c", "exit 3")))
    bench.call("run", "-b", folder, "c", preexec_fn=as_a_daemon, code=3)
