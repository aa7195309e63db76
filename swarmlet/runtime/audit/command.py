"""python -m swarmlet.runtime.audit.command, which `swarmlet audit` runs: one audit.

Exit code 0 if every way is held, 1 if one is open, 2 if the container cannot be audited.
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import json
import marshal
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from swarmlet.fields.errors import SpecError
from swarmlet.files.memfd import memory_file
from swarmlet.runtime import cgroups, hoststeps, idranges, syscalls
from swarmlet.runtime.audit import probes
from swarmlet.runtime.audit.outside import NAMESPACES, Finding, Look, examine, unified
from swarmlet.runtime.audit.reach import SOCKETS, mounted_of
from swarmlet.runtime.cgroupfiles import without_missing_groups
from swarmlet.runtime.channels import recv_fd
from swarmlet.runtime.cloning import bear
from swarmlet.runtime.failures import RuntimeFailure, of_step
from swarmlet.runtime.host import Host, HostError, probe
from swarmlet.runtime.mounttable import read_mountinfo
from swarmlet.runtime.oci.bundlechild import BundleChild
from swarmlet.runtime.pids import is_same_process
from swarmlet.runtime.plan import Clone, device_rules, exec_plan, plan, removal
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.seccomp import Filters
from swarmlet.runtime.spec import (
    Capabilities,
    ContainerSpec,
    DeviceRule,
    Namespaces,
    Process,
    Resources,
    Root,
    Seccomp,
)
from swarmlet.runtime.state import ContainerState, read_state
from swarmlet.runtime.steps import Execute, LaunchStep, SetOomScore, wire
from swarmlet.runtime.values import changed, value

ANSWER_BYTES_MAX = 1 << 18
#: What the container that is made for an audit may use.
MEMORY_BYTES, PIDS_MAX = 64 << 20, 40
FAILED = 2
OOM_SCORE_MAX = 1000
#: In the place of the container's command.
AUDIT = ("audit",)


@value
class Audit:
    """The last step instead of execve: try the ways out, and tell."""

    facts: dict[str, Any]
    seccomp: bytes | None = None


@value
class Isolate:
    """Take a copy of the container's mounts, so that no trial changes one of them."""


class AuditChild(BundleChild):
    def isolate(self) -> None:
        self.kernel.unshare(syscalls.CLONE_NEWNS)
        self.kernel.mount("", "/", "", syscalls.MS_REC | syscalls.MS_PRIVATE, "")
        # Device nodes are made in it, and not in the container's own directories.
        self.scratch = self.kernel.make_file_system("tmpfs", syscalls.MOUNT_ATTR_NOSUID)

    def audit(self, facts: dict[str, Any], seccomp: bytes | None = None) -> None:
        if seccomp is not None:
            self.kernel.load_seccomp(seccomp)
            self.kernel.capset(*self.capabilities)  # what execve would leave
        found = probes.run(probes.Facts(facts, scratch=f"/proc/self/fd/{self.scratch}"))
        self.channel.send(json.dumps({"found": found, "pid": os.getpid()}).encode())
        self.channel.recv(16)  # until it was looked at from outside
        os._exit(0)


def default_spec(*, privileged: bool, users: str) -> ContainerSpec:
    """The container of a service's task, with limits; *privileged* as `docker run` has it."""
    root = Root(layers=("/",))  # replaced: it needs a directory
    resources = Resources(
        memory_bytes=MEMORY_BYTES, memory_swap_bytes=MEMORY_BYTES, pids_max=PIDS_MAX
    )
    process = Process(args=AUDIT)
    if not privileged:
        namespaces = Namespaces(user=users)
        return ContainerSpec(process=process, root=root, resources=resources, namespaces=namespaces)
    process = Process(
        args=AUDIT, capabilities=Capabilities.adjusted(add=("ALL",)), no_new_privileges=False
    )
    return ContainerSpec(
        process=process,
        root=root,
        resources=resources,
        seccomp=Seccomp(profile="unconfined"),
        masked_paths=(),
        readonly_paths=(),
        device_rules=(DeviceRule(allow=True),),
    )


def facts_of(*, limits: bool) -> dict[str, Any]:
    """What the probes must know of the host."""
    found = os.stat("/").st_dev
    there = {(major, minor) for major, minor, _ in disks()}
    # The root may be on no disk: on an overlay, or a network file system.
    disk = (os.major(found), os.minor(found))
    disk = disk if disk in there else min(there, default=disk)
    return {
        "host_pid": os.getpid(),
        "disk": disk,
        "limits": limits,
        "memory_bytes": MEMORY_BYTES,
        "pids_max": PIDS_MAX,
    }


def of_new(host: Host, parent: str, *, privileged: bool) -> list[Finding]:
    """Audit a container that is made for it, and remove it."""
    base = Path(tempfile.mkdtemp(prefix="swarmlet-audit-", dir="/var/tmp"))
    try:
        (base / "layer").mkdir()
        (base / "state").mkdir()
        users = "host" if idranges.refusal(host, str(base)) else "private"
        spec = default_spec(privileged=privileged, users=users)
        mapping = idranges.read_ranges().free(())
        own = {"uid_mappings": (mapping,), "gid_mappings": (mapping,)}
        more: dict[str, Any] = own if spec.own_users else {}
        fields = {**vars(spec), "root": Root(layers=(str(base / "layer"),)), **more}
        return _born(ContainerSpec(**fields), host, parent, base, base, limits=True)
    finally:
        shutil.rmtree(base, ignore_errors=True)


def of_stopped(host: Host, spec: ContainerSpec, state_dir: Path, parent: str) -> list[Finding]:
    """Audit one like the stopped or paused container of *spec*, with a layer of its own."""
    base = Path(tempfile.mkdtemp(prefix="swarmlet-audit-", dir="/var/tmp"))
    try:
        (base / "state").mkdir()
        kinds = vars(spec.namespaces)
        # Namespaces that it joined may be gone, or another container's by now; the host's are not.
        own = {n: "host" if kind == "host" else "private" for n, kind in kinds.items()}
        like = changed(
            spec,
            root=changed(spec.root, upper=None, fleeting=False, size_bytes=None),
            process=changed(spec.process, args=AUDIT, terminal=False, init=False),
            namespaces=Namespaces(**own),
            shm_of="",
        )
        return _born(like, host, parent, base, state_dir, limits=False)
    finally:
        shutil.rmtree(base, ignore_errors=True)


def _born(
    spec: ContainerSpec, host: Host, parent: str, base: Path, state_dir: Path, *, limits: bool
) -> list[Finding]:
    name = f"audit-{os.getpid()}"
    driver = cgroups.driver(host, parent)
    place = Place(name, str(base / "state" / name), str(base / "run" / name))
    filter_ = Filters(host).program(spec.seccomp, spec.process.capabilities.bounding)
    made = plan(spec, host, driver, place, filter_)
    try:
        trees = hoststeps.execute(list(made.prepare))
        launch = audited(made.launch, limits=limits)
        plan_fd = plan_file([*made.birth, Isolate()], launch, mapped=bool(made.clone.uid_map))
        cgroup = driver.unified(name)
        return converse(name, made.clone, cgroup, plan_fd, trees, made, driver, spec, state_dir)
    finally:
        hoststeps.execute(removal(driver, place))
        hoststeps.execute(driver.prunes())


def audited(steps: Sequence[LaunchStep], *, limits: bool) -> list[Any]:
    """Return *steps* with the audit in the place of the command."""
    *before, last = steps
    assert isinstance(last, Execute)
    return [*before, Audit(facts_of(limits=limits), last.seccomp)]


def of_container(host: Host, folder: Path, parent: str) -> list[Finding]:
    """Audit the container whose state is in *folder*."""
    state = read_state(str(folder))
    if state is None:
        text = f"the container {folder.name} has not run yet"
        raise RuntimeFailure(folder.name, text, advice="start it, and audit it then")
    # Its end may not have been noted yet, and its pid may be another's.
    with contextlib.suppress(FileNotFoundError):
        driver, name = group_of(host, state)
        # What is born in a frozen group does not run.
        if is_same_process(state.pid, state.start_ticks) and not driver.is_frozen(name):
            return of_running(host, state, folder)
    return of_stopped(host, state.spec, folder.parent.parent, parent)


def group_of(host: Host, state: ContainerState) -> tuple[cgroups.Driver, str]:
    path = unified(Path(f"/proc/{state.pid}/cgroup").read_text())[0].removeprefix("0::")
    # An init such as systemd moves into a group below its container's.
    above, own, _ = path.partition(f"/{state.id}/")
    parent, _, name = f"{above}{own}".rstrip("/").rpartition("/")
    return cgroups.driver(host, parent), name


def of_running(host: Host, state: ContainerState, folder: Path) -> list[Finding]:
    """Audit it as an exec in it would be confined."""
    driver, name = group_of(host, state)
    spec = state.spec
    filter_ = Filters(host).program(spec.seccomp, spec.process.capabilities.bounding)
    process = changed(spec.process, args=AUDIT, terminal=False)
    first, launch = exec_plan(process, spec, host, driver, name, filter_)
    # In the container's group: short of memory, the kernel shall choose the auditor.
    auditor = SetOomScore(OOM_SCORE_MAX)
    births = [*(auditor if isinstance(s, SetOomScore) else s for s in first), Isolate()]
    pidfd = syscalls.pidfd_open(state.pid)
    if not is_same_process(state.pid, state.start_ticks):
        raise RuntimeFailure(folder.name, f"the container {folder.name} has just ended")
    return converse(
        name,
        Clone(flags=0),
        driver.unified_of(name, state.pid),
        plan_file(without_missing_groups(births), audited(launch, limits=False), mapped=False),
        [],
        None,
        driver,
        spec,
        folder.parent.parent,
        pidfd=pidfd,
        subject=state.pid,
    )


def converse(
    container_id: str,
    clone: Clone,
    cgroup: str,
    plan_fd: int,
    trees: list[int],
    made: Any,
    driver: cgroups.Driver,
    spec: ContainerSpec,
    state_dir: Path,
    *,
    pidfd: int = -1,
    subject: int = 0,
) -> list[Finding]:
    """Bear the auditor's child; return what it and a look from outside found."""
    nothing = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
    kind = partial(AuditChild, listener=-1, kept_above=3)
    streams = [] if made is not None else [nothing] * 3
    arguments = dict(vars(clone))
    child = bear(
        arguments,
        cgroup,
        plan_fd,
        trees=trees,
        streams=streams,
        target_pidfd=pidfd,
        kind=kind,
    )
    while True:
        data, master = recv_fd(child.channel, ANSWER_BYTES_MAX)
        if master >= 0:
            os.close(master)  # the terminal is not used
        if not data:
            raise RuntimeFailure(container_id, "the auditor was killed in the container")
        if data.startswith(b"{"):
            break
    answer = json.loads(data)
    if "found" not in answer:
        steps = [*made.birth, *made.launch] if made is not None else []
        if answer["errno"] == errno.EAGAIN:
            text = "the container has no capacity for the processes of an audit"
            raise RuntimeFailure(container_id, text, advice="raise its limit, or pause it first")
        if answer["step"] < len(steps):
            step = steps[answer["step"]]
            raise of_step(container_id, step, answer["errno"], answer["text"], answer["path"])
        raise RuntimeFailure(container_id, f"{answer['text']} {answer['path']}")
    titles = {name: title for name, title, _ in probes.PROBES}
    inside = [Finding(n, titles[n], held, why, "inside") for n, held, why in answer["found"]]
    outside = examine(look_at(subject or child.pid, driver, spec, state_dir))
    child.channel.send(b"seen")
    os.waitpid(child.pid, 0)
    for fd in (nothing, child.pidfd, pidfd):
        if fd >= 0:
            os.close(fd)
    child.channel.close()
    return [*inside, *outside]


def look_at(pid: int, driver: cgroups.Driver, spec: ContainerSpec, state_dir: Path) -> Look:
    """Read what the host shows of *pid*, the container of *spec*."""
    here = f"/proc/{pid}"
    groups = Path(f"{here}/cgroup").read_text()
    name = unified(groups)[0].removeprefix(f"0::/{driver.parent}").lstrip("/").partition("/")[0]
    try:
        stats = driver.read_stats(name)
        memory, pids = stats.memory_limit_bytes, stats.pids_limit
    except OSError:
        memory = pids = None
    descriptors = []
    for fd in os.listdir(f"{here}/fd"):
        try:
            descriptors.append(os.readlink(f"{here}/fd/{fd}"))
        except OSError:
            continue
    mountinfo = read_mountinfo(pid)
    mounted = mounted_of(mountinfo, read_mountinfo())
    return Look(
        status=Path(f"{here}/status").read_text(errors="replace"),
        mountinfo=mountinfo,
        namespaces={n: os.readlink(f"{here}/ns/{n}") for n in NAMESPACES},
        host_namespaces={n: os.readlink(f"/proc/self/ns/{n}") for n in NAMESPACES},
        uid_map=Path(f"{here}/uid_map").read_text(),
        descriptors=descriptors,
        groups=groups,
        limits={
            "memory": f"{memory >> 20} MiB" if memory else "",
            "pids": str(pids) if pids else "",
        },
        mounted=[changed(one, sockets=sockets_in(one.path)) for one in mounted],
        rules=device_rules(spec.devices, spec.device_rules),
        disks=disks(),
        state_dir=os.path.realpath(state_dir),  # as the table of mounts has it
    )


def sockets_in(folder: str) -> tuple[str, ...]:
    try:
        return tuple(f"{folder}/{name}" for name in os.listdir(folder) if name in SOCKETS)
    except OSError:
        return ()  # a file


def disks() -> list[tuple[int, int, str]]:
    """Major and minor number and name of each disk of the host."""
    rows = [line.split() for line in Path("/proc/partitions").read_text().splitlines()[2:]]
    return [(int(major), int(minor), name) for major, minor, _, name in rows]


def plan_file(first: list[Any], launch: list[Any], *, mapped: bool) -> int:
    fd = memory_file("plan")
    plan_of = {"birth": wire(first), "launch": wire(launch), "wait": False, "mapped": mapped}
    with open(fd, "wb", closefd=False) as file:
        marshal.dump(plan_of, file, 4)
    return fd


def show(findings: list[Finding], *, as_json: bool, problems: bool) -> None:
    shown = [f for f in findings if not (problems and f.held)]
    opened = sum(not finding.held for finding in findings)
    if as_json:
        rows = [
            {
                "name": f.name,
                "title": f.title,
                "view": f.view,
                "result": "held" if f.held else "open",
                "why": f.why,
            }
            for f in shown
        ]
        print(
            json.dumps({"held": len(findings) - opened, "open": opened, "findings": rows}, indent=2)
        )
        return
    view = ""
    for finding in shown:
        if finding.view != view:
            view = finding.view
            print(view)
        word = "held" if finding.held else "OPEN"
        print(f"  {word:6}{finding.title:56} {finding.why}")
    print(f"{len(findings) - opened} held, {opened} open")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="swarmlet audit", description=(__doc__ or "").split(".")[0]
    )
    parser.add_argument("--container", default="", help="its whole id")
    parser.add_argument("--privileged", action="store_true")
    parser.add_argument("--json", action="store_true", dest="as_json")
    parser.add_argument("--problems", action="store_true")
    parser.add_argument("--state-dir", type=Path, default=Path("/var/lib/swarmlet"))
    parser.add_argument("--cgroup-parent", default="swarmlet-audit")
    options = parser.parse_args()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            # By an exception, so that what was made for the audit is removed.
            signal.signal(number, lambda heard, _: sys.exit(128 + heard))
    try:
        if os.geteuid() != 0:
            raise RuntimeFailure("", "only root can enter a container", advice="use sudo")
        host = probe()
        syscalls.prctl(syscalls.PR_SET_DUMPABLE, 0)
        parent = options.cgroup_parent
        if options.container:
            folder = options.state_dir / "containers" / options.container
            findings = of_container(host, folder, parent)
        else:
            findings = of_new(host, parent, privileged=options.privileged)
    except (RuntimeFailure, HostError, SpecError, hoststeps.StepFailure, OSError) as failure:
        print(f"swarmlet audit: {failure}", file=sys.stderr)
        return FAILED
    show(findings, as_json=options.as_json, problems=options.problems)
    return 1 if any(not finding.held for finding in findings) else 0


if __name__ == "__main__":
    sys.exit(main())
