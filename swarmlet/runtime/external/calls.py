"""The plans of calls: each is a child of the zygote that becomes another runtime, and ends. Pure.

Files of one container in its run directory, beside our own:

    config.json process-<exec>.json    what the runtime reads
    pid pid-<exec>                     what it notes
    console console-<exec>             where it sends a terminal's master to
    runtime/ runtime.log               its own state and complaints
"""

from __future__ import annotations

import stat
from collections.abc import Mapping, Sequence
from typing import Any

from swarmlet.runtime import rootfs
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.external import bundle
from swarmlet.runtime.external.bundle import check, config_of, mounted_before, process_of
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounts import SAFE
from swarmlet.runtime.plan import Clone, Plan, check_host, prepare
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import ContainerSpec, Process, User, validate
from swarmlet.runtime.steps import (
    AllowDevices,
    BirthStep,
    ChangeDirectory,
    Execute,
    LaunchStep,
    MakeDirectory,
    MakeNode,
    Mount,
    NewSession,
    OpenNull,
    PlaceTree,
    ReplaceNull,
    ResolveUser,
    SetOomScore,
    SetPropagation,
    TakeStdio,
    WriteDocument,
    WriteSecret,
)
from swarmlet.runtime.values import changed, named_value

CONFIG = "config.json"
LOG = "runtime.log"
#: A call is a child of the zygote with nothing of its own but its mounts.
CLONE = Clone(flags=linux.CLONE_NEWNS)
ENVIRONMENT = ("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root")


@named_value
class Call:
    """What follows when the runtime has ended well; the paths are in the run directory.

    *then*: "made", the process in *pid_file* is the container's, or the exec's; "started", the
    container's command runs; "", nothing.
    """

    then: str = ""
    pid_file: str = ""
    console: str = ""  # where the zygote waits for a terminal's master


def create(
    spec: ContainerSpec,
    host: Host,
    driver: Driver,
    place: Place,
    seccomp: Mapping[str, Any] | None,
    init: str = "",
    nested: Sequence[str] = (),
) -> Plan:
    """Return the plan that has `spec.runtime` create the container, under the program *init*.

    *nested* is as for config_of(). Raises SpecError for what is invalid, or what another runtime
    cannot do.
    """
    validate(spec)
    check(spec)
    check_host(spec.process, host)
    cgroup = driver.name(place.id)
    document = config_of(
        spec, host, place, cgroup=cgroup, seccomp=seccomp, init=init, nested=nested
    )
    birth: list[BirthStep] = [
        NewSession(host.keyrings),
        rootfs.stdio(spec, place),
        SetOomScore(spec.process.oom_score_adj),  # a runtime passes its own on, the daemon's
        *_host_steps(host, slaves=any(m.propagation == "slave" for m in spec.mounts)),
    ]
    if spec.shm_of:
        birth.append(PlaceTree("shm", "/dev/shm"))  # from where config.json binds it
    before = mounted_before(spec, place)
    for mount, path in before.items():
        birth.append(
            Mount("tmpfs", path, "tmpfs", mount.flags, bundle.with_host_ids(spec, mount.data))
        )
    # Before the overlay is mounted, and by mknod, which follows no link that a container has left.
    mark = f"{rootfs.upper_of(spec, place)[0]}{rootfs.CONTAINER_MARK}"
    birth.append(MakeNode(mark, stat.S_IFREG | 0o755, 0, 0))
    if spec.own_users:
        birth += bundle.birth(spec, place)
    else:
        birth += (s for s in rootfs.secrets(spec, place) if isinstance(s, Mount | WriteSecret))
        birth.append(rootfs.root(spec, place)[0])
    birth += _identity(
        f"{place.run}/{CONFIG}",
        document,
        f"{place.workshop}/root",
        spec.process.user,
        spec,
    )
    words = ["create", "--bundle", ".", "--pid-file", "pid"]
    words += ["--console-socket", "console"] if spec.process.terminal else []
    # The runtime guards the devices itself.
    steps = [step for step in prepare(spec, driver, place) if not isinstance(step, AllowDevices)]
    if spec.own_users:
        steps.append(MakeDirectory(bundle.folder(place)))
    steps += map(MakeDirectory, before.values())
    return Plan(
        prepare=tuple(steps),
        clone=bundle.clone(spec, place) if spec.own_users else changed(CLONE, shm_of=spec.shm_of),
        birth=tuple(birth),
        launch=tuple(_launch(spec.runtime, place, [*words, place.id])),
    )


def exec_(
    spec: ContainerSpec, process: Process, host: Host, place: Place, pid: int, exec_id: str
) -> tuple[list[BirthStep], list[LaunchStep]]:
    """Return birth and launch of the call that runs *process* in the container of *pid*."""
    name = f"process-{exec_id}.json"
    document, root = process_of(process, host), f"/proc/{pid}/root"
    birth: list[BirthStep] = [NewSession(host.keyrings), *_host_steps(host)]
    birth.append(SetOomScore(process.oom_score_adj))
    if not process.stdin and not process.terminal:
        # A call is outside of the container, where /dev/null is the host's.
        birth += [OpenNull(as_input=True), ReplaceNull()]
    birth += _identity(f"{place.run}/{name}", document, root, process.user, spec)
    words = ["exec", "--detach", "--process", name, "--pid-file", f"pid-{exec_id}"]
    words += ["--console-socket", f"console-{exec_id}"] if process.terminal else []
    return birth, _launch(spec.runtime, place, [*words, place.id])


def plain(
    program: str, host: Host, place: Place, words: Sequence[str]
) -> tuple[list[BirthStep], list[LaunchStep]]:
    """Return birth and launch of a call that makes no process: start, kill, delete."""
    birth: list[BirthStep] = [NewSession(host.keyrings), *_host_steps(host), TakeStdio()]
    return birth, _launch(program, place, words)


def _host_steps(host: Host, *, slaves: bool = False) -> list[BirthStep]:
    """Let nothing that is mounted from here on reach the host, and show one kind of cgroups."""
    cut = linux.MS_SLAVE if slaves else linux.MS_PRIVATE
    steps: list[BirthStep] = [SetPropagation(linux.MS_REC | cut)]
    if host.hybrid:
        # crun: "cgroups in hybrid mode not supported". What it does not see it leaves alone: the
        # cgroup2 in which it was born stays its children's.
        steps.append(Mount("tmpfs", host.unified, "tmpfs", SAFE, "mode=755,size=4k"))
    return steps


def _identity(
    path: str, document: dict[str, Any], root: str, user: User, spec: ContainerSpec
) -> list[BirthStep]:
    """Write *document* with the user's numbers; then its streams are the user's.

    With a user namespace they are its root's: on the host these ids belong to other users.
    """
    write = WriteDocument(path, document, root, user.user, user.group, user.additional_groups)
    if not spec.own_users:
        return [write, TakeStdio()]
    owner = ResolveUser(str(spec.host_uid(0)), str(spec.host_gid(0)), ())
    return [ReplaceNull(), write, owner, TakeStdio()]


def _launch(program: str, place: Place, words: Sequence[str]) -> list[LaunchStep]:
    # By names in the working directory: a path of a console socket must be short (unix(7)).
    state = ("--root", f"{place.run}/runtime", "--log", LOG, "--log-format", "json")
    return [
        ChangeDirectory(place.run),
        Execute((program, *state, *words), ENVIRONMENT, None),
    ]
