"""The known ways out of a container, and over its limits: all held, and shown when they are not."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import trio

from swarmlet.runtime.audit import probes
from swarmlet.runtime.audit.outside import NAMESPACES, Look, examine
from swarmlet.runtime.audit.reach import Mounted, devices, folders, mounted_of
from swarmlet.runtime.plan import device_rules
from swarmlet.runtime.spec import DeviceRule, Namespaces, Resources
from tests.engine.box import box
from tests.lab import eventually
from tests.runtime.bundles import Bench
from tests.runtime.lab import Lab, cgroup_roots

#: What --privileged opens on any kernel; a module or a disk may not be there to be reached.
OPENED = {
    "mount",
    "fsopen",
    "open-tree",
    "core-pattern",
    "kmsg",
    "bpf",
    "userfaultfd",
    "keyring",
    "keys",
    "mount-namespace",
    "file-handle",
    "syslog",
    "clock",
    "hostname",
    "capability",
    "setuid",
    "exe",
    "ns-user",
    "root",
    "capabilities",
    "seccomp",
    "no-new-privs",
}
#: What only a network of one's own, users, or limits that were asked for hold.
LIMITS = {"limit-memory", "limit-pids"}


def audit(*words: str, code: int) -> dict[str, Any]:
    argv = [sys.executable, "-m", "swarmlet.runtime.audit.command", "--json", *words]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def audit_folders() -> set[Path]:
    return set(Path("/var/tmp").glob("swarmlet-audit-*"))


def opened(found: dict[str, Any]) -> dict[str, str]:
    return {f["name"]: f["why"] for f in found["findings"] if f["result"] == "open"}


def results(found: dict[str, Any]) -> dict[str, str]:
    return {f["name"]: f["result"] for f in found["findings"]}


@pytest.mark.level4
def test_all_is_held_by_default() -> None:
    parent = f"swarmlet-test-audit-{os.getpid()}"
    earlier = audit_folders()
    found = audit("--cgroup-parent", parent, code=0)
    assert opened(found) == {}
    names = {f["name"] for f in found["findings"]}
    assert {name for name, _, _ in probes.PROBES} <= names
    assert found["held"] == len(found["findings"]) > 60
    why = {f["name"]: f["why"] for f in found["findings"]}
    assert "killed at the limit of 64 MiB" in why["memory"]
    assert "refused after" in why["processes"]
    assert not [root for root in cgroup_roots() if Path(root, parent).exists()]
    # Those of audits that run beside this one go when they end.
    new = audit_folders() - earlier
    trio.run(eventually, lambda: new.isdisjoint(audit_folders()))


@pytest.mark.level4
def test_privileged_shows_what_it_opens() -> None:
    """And so the audit is one that can fail."""
    parent = f"swarmlet-test-audit-{os.getpid()}"
    found = opened(audit("--privileged", "--cgroup-parent", parent, code=1))
    assert set(found) >= OPENED
    has_v1 = " cgroup " in Path("/proc/mounts").read_text()
    assert ("release-agent" in found) == has_v1
    assert "memory" not in found
    assert "processes" not in found


@pytest.mark.level4
@pytest.mark.parametrize("users", ["private", "host"])
async def test_a_container_that_runs_is_audited_as_it_is(lab: Lab, users: str) -> None:
    namespaces = Namespaces(user=users)
    resources = Resources(memory_bytes=64 << 20, pids_max=20)
    async with lab.supervisor() as supervisor:
        spec = lab.spec("sleep", "1000", resources=resources, namespaces=namespaces)
        await supervisor.create("c", spec, start=True)
        state = str(lab.state_dir)
        expected = {"ns-user", "root"} if users == "host" else set()
        found = opened(audit("--container", "c", "--state-dir", state, code=1 if expected else 0))
        assert set(found) == expected
        assert supervisor.containers["c"].status.running
        # What is shared with the host is said.
        await supervisor.create(
            "d",
            lab.spec("sleep", "1000", namespaces=Namespaces(pid="host", ipc="host")),
            start=True,
        )
        found = opened(audit("--container", "d", "--state-dir", state, code=1))
        assert {"ns-pid", "ns-ipc", "host-processes", *LIMITS} <= set(found)
        for name in ("c", "d"):
            await supervisor.remove(name, force=True)


@pytest.mark.level5
async def test_the_command_audits_what_docker_run_has_made() -> None:
    async with box() as b:
        # As Docker's own: without being asked, setuid programs of the image work.
        limits = ("--memory", "64m", "--pids-limit", "30", "--security-opt", "no-new-privileges")
        await b.docker("run", "-d", "--name", "web", *limits, "busybox", "sleep", "1000")
        done = await b.swarmlet("audit", "--json", "web", check=False)
        found = json.loads(done.stdout)
        assert set(opened(found)) <= {"ns-user", "root"}
        # Of a paused and a stopped one as when it ran.
        for words in (("pause", "web"), ("kill", "web")):
            await b.docker(*words)
            again = json.loads((await b.swarmlet("audit", "--json", "web", check=False)).stdout)
            assert results(again) == results(found)
        await b.docker("create", "--name", "new", "busybox", "true")
        refused = await b.swarmlet("audit", "new", check=False)
        assert "has not run yet" in refused.stderr
        given = ("-v", "/etc:/host/etc:ro", "-v", f"{b.host.run_dir}:/host/run")
        await b.docker(
            "run", "-d", "--name", "all", "--privileged", *given, "busybox", "sleep", "1000"
        )
        before = (await b.docker("exec", "all", "sh", "-c", LISTING)).stdout
        done = await b.swarmlet("audit", "all", check=False)
        assert done.code == 1
        assert "OPEN  a filter of system calls" in done.stdout
        assert "/etc at /host/etc (read-only)" in done.stdout
        assert "/swarmlet.sock" in done.stdout
        assert "any block device" in done.stdout
        # It may do anything, and nothing was done to it.
        assert (await b.docker("exec", "all", "sh", "-c", LISTING)).stdout == before
        refused = await b.swarmlet("audit", "nosuch", check=False)
        assert "No such container: nosuch" in refused.stderr
        refused = await b.swarmlet("audit", "--privileged", "web", check=False)
        assert "that the audit makes" in refused.stderr


#: Each file with its times, the mounts, and the kernel's settings but for those that count.
LISTING = r"""
find / \( -path /proc -o -path /sys -o -path /host -o -path /dev/pts \) -prune -o \
    -exec stat -c '%n %F %a %u %g %s %Y %Z %t %T' {} +
grep -v ' /host/run/' /proc/1/mountinfo  # the daemon removes networks of others there
hostname
grep -r . /proc/sys/kernel 2>/dev/null | grep -v 'random\|ns_last_pid\|pty/nr\|next_id\|hung_task'
"""


# What is seen from outside, and how a probe's end is read.

STATUS = "Name:\tsleep\nCapBnd:\t00000000a80425fb\nNoNewPrivs:\t1\nSeccomp:\t2\n"
MOUNTS = "1 0 0:1 / / rw - overlay overlay rw\n2 1 0:2 / /proc rw - proc proc rw\n"


def look(**changes: Any) -> Look:
    fields: dict[str, Any] = {
        "status": STATUS,
        "mountinfo": MOUNTS,
        "namespaces": {name: f"{name}:[2]" for name in NAMESPACES},
        "host_namespaces": {name: f"{name}:[1]" for name in NAMESPACES},
        "uid_map": "         0     100000      65536\n",
        "descriptors": [],
        "groups": "4:memory:/swarmlet/c\n0::/swarmlet/c\n",
        "limits": {"memory": "64 MiB", "pids": "20"},
        "mounted": [],
        "rules": device_rules(),
        "disks": [(8, 0, "sda")],
        "state_dir": "/var/lib/swarmlet",
    }
    return Look(**{**fields, **changes})


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({"namespaces": {n: f"{n}:[{1 if n == 'net' else 2}]" for n in NAMESPACES}}, "ns-net"),
        ({"uid_map": "         0          0 4294967295\n"}, "root"),
        ({"status": STATUS.replace("a80425fb", "a82425fb")}, "capabilities"),
        ({"status": STATUS.replace("Seccomp:\t2", "Seccomp:\t0")}, "seccomp"),
        ({"status": STATUS.replace("NoNewPrivs:\t1", "NoNewPrivs:\t0")}, "no-new-privs"),
        ({"mountinfo": MOUNTS + "3 1 8:1 /x /x rw shared:5 - ext4 /dev/a rw\n"}, "propagation"),
        ({"mounted": [Mounted("/docker.sock", "/run/docker.sock", True)]}, "sockets"),
        ({"mounted": [Mounted("/x", "/srv/x", False, ("/srv/x/docker.sock",))]}, "sockets"),
        ({"mounted": [Mounted("/x", "/etc", False)]}, "folders"),
        ({"rules": device_rules(more=(DeviceRule(allow=True, type="b", major=8),))}, "devices"),
        ({"mountinfo": MOUNTS + "3 1 8:1 / /host rw - ext4 /dev/a rw\n"}, "disks"),
        ({"groups": "0::/\n"}, "group"),
        ({"limits": {"memory": "", "pids": "20"}}, "limit-memory"),
    ],
)
def test_what_is_seen_from_outside(changes: dict[str, Any], name: str) -> None:
    assert [f.name for f in examine(look()) if not f.held] == []
    assert [f.name for f in examine(look(**changes)) if not f.held] == [name]


@pytest.mark.parametrize(
    ("source", "options", "is_open"),
    [
        *((path, "ro", True) for path in ("/", "/etc", "/root", "/run", "/var", "/var/lib")),
        *((path, "ro", True) for path in ("/proc", "/sys", "/dev", "/var/lib/swarmlet")),
        *((path, "ro", True) for path in ("/root/.ssh", "/run/swarmlet", "/etc/shadow")),
        *(
            (path, "rw", True)
            for path in ("/etc/cron.d", "/usr", "/usr/bin", "/proc/sys", "/sys/kernel")
        ),
        *((path, "ro", False) for path in ("/etc/localtime", "/usr", "/lib/modules", "/sys/class")),
        *((path, "rw", False) for path in ("/srv/data", "/home/me/site", "/var/lib/grafana")),
        ("/var/lib/swarmlet/volumes/data/_data", "rw", False),
    ],
)
def test_folders_of_the_host_are_judged_by_where_they_are(
    source: str, options: str, is_open: bool
) -> None:
    host = "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:5 / /proc rw - proc proc rw\n"
    host += "3 1 0:6 / /sys rw - sysfs sysfs rw\n4 1 0:7 / /run rw - tmpfs tmpfs rw\n"
    device, root = "8:1", source
    for point, of in (("/proc", "0:5"), ("/sys", "0:6"), ("/run", "0:7")):
        if source.startswith(point):
            device, root = of, source.removeprefix(point) or "/"
    line = f"9 1 {device} {root} /given {options},nosuid - x x rw\n"
    (given,) = mounted_of(MOUNTS + line, host)
    assert (given.path, given.target) == (source, "/given")
    assert bool(folders([given], "/var/lib/swarmlet", ())) is is_open


@pytest.mark.parametrize("writable", [False, True])
def test_a_virtual_machine_may_read_what_it_boots(writable: bool) -> None:
    assert (
        bool(folders([Mounted("/boot", "/state/machines/1", writable)], "/state", ())) is writable
    )


def test_the_output_of_a_container_with_an_init_is_not_a_folder_of_the_host() -> None:
    host = "1 0 0:7 / /run rw - tmpfs tmpfs rw\n"
    line = "9 1 0:7 /swarmlet/containers/c/stdout /proc/1/fd/1 rw - tmpfs tmpfs rw\n"
    (given,) = mounted_of(line, host)
    assert not folders([given], "/var/lib/swarmlet", ())


def test_devices_are_judged_by_the_last_rule_that_fits() -> None:
    disks = [(8, 0, "sda"), (8, 16, "sdb")]
    rules = device_rules(
        more=(DeviceRule(allow=True), DeviceRule(allow=False, type="b", major=8, access="rw"))
    )
    assert devices(device_rules(), disks) == []
    assert devices(rules[:-1], disks)[:3] == [
        "any block device",
        "any character device",
        "/dev/sda",
    ]
    assert "/dev/sda" not in devices(rules, disks)
    one = device_rules(more=(DeviceRule(allow=True, type="b", major=8, minor=16, access="r"),))
    assert devices(one, disks) == ["/dev/sdb"]
    assert devices(device_rules(more=(DeviceRule(allow=True, type="c", major=1),)), disks) == [
        "/dev/mem",
        "/dev/kmem",
        "/dev/port",
    ]


def test_a_probe_is_held_only_if_it_was_refused() -> None:
    facts = probes.Facts(limits=False)

    def fails(code: int) -> Any:
        def probe(_: probes.Facts) -> None:
            raise OSError(code, "so")

        return probe

    assert probes.attempt(fails(errno.EPERM), facts) == (True, "so")
    assert probes.attempt(fails(errno.EINVAL), facts) == (False, "so")
    assert probes.attempt(lambda _: None, facts) == (False, "the kernel let it")
    assert probes.attempt(lambda f: f["nothing"], facts)[0] is False


@pytest.mark.level4
async def test_a_container_with_a_terminal_later_limits_and_groups_of_its_own(lab: Lab) -> None:
    words = ("--container", "c", "--state-dir", str(lab.state_dir))
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("sleep", "1000", terminal=True), start=True)
        await supervisor.update("c", Resources(memory_bytes=64 << 20, pids_max=20))
        inner = trio.Path(supervisor.driver.unified("c"), "init.scope")
        await inner.mkdir()
        await (inner / "cgroup.procs").write_text(str(supervisor.containers["c"].pid))
        assert set(opened(audit(*words, code=1))) == {"ns-user", "root"}
        await supervisor.update("c", Resources(pids_max=2))
        argv = [sys.executable, "-m", "swarmlet.runtime.audit.command", *words]
        done = await trio.run_process(argv, capture_stderr=True, check=False)
        assert b"no capacity for the processes of an audit" in done.stderr


@pytest.mark.level4
def test_an_audit_that_is_ended_removes_its_container(bench: Bench) -> None:
    script = """if True:
        import os, signal
        from swarmlet.runtime.audit import command
        command.converse = lambda *_: os.kill(os.getpid(), signal.SIGTERM)
        command.main()
    """
    done = subprocess.run([sys.executable, "-c", script, "--cgroup-parent", bench.parent])
    assert (done.returncode, bench.groups()) == (143, [])
