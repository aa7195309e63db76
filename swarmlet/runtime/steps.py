"""The steps that plans are made of: each operation in a container's life, as a value.

Pure. Three places execute steps, each only its own kind:

| steps of | where they run | executed by |
| --- | --- | --- |
| `Plan.prepare`, `removal()` | the host, a worker thread of the daemon | hoststeps.py |
| `Plan.birth` | the child, between clone3 and "created" | child.py |
| `Plan.launch` | the child, between "start" and execve | child.py |

`wire` turns steps into plain values for the zygote: `[("make_node", (path, …)), …]`. child.py
has one method of the same name and parameters for each child's step (a test compares them).
"""

from __future__ import annotations

from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.values import value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any, TypeAlias

# The steps by which a WebAssembly module is a container's command (engine.py).
#
# Pure; beside those of steps.py, in whose lists they are.


@value
class LoadModule:
    """Have the engine, and the module at one of *paths* in *layers*.

    The engine is the package in one of the directories *packages*, or else *program*, a name to be
    looked for in the directories *search*. A path of a program goes before the package. *folder* of
    the host keeps what modules were compiled to. Each of the engine's pools has a thread for each
    processor, but at most *threads* unless that is 0.
    """

    packages: tuple[str, ...]
    program: str
    search: str
    folder: str
    layers: tuple[str, ...]
    paths: tuple[str, ...]
    threads: int = 0


@value
class RunModule:
    """Run the module at one of *paths* in the place of Execute."""

    paths: tuple[str, ...]
    args: tuple[str, ...]
    env: tuple[str, ...]
    seccomp: bytes | None


# The steps that keep the host's /dev/null out of a container's standard streams.
#
# Pure; beside those of steps.py, in whose lists they are.


@value
class ReplaceNull:
    """Have a /dev/null of its own for each stream that is the host's.

    crun makes the container's root the owner of its streams (containers/crun#1845), who could then
    take the host's device away from all other users.
    """


@value
class OpenNull:
    """Inside of the root: take the container's /dev/null for each stream that is the host's.

    Else root's `chown app /dev/stdin` would change the host's device. With *as_input* it also takes
    the place of a pipe that nobody writes to: by a pipe, programs such as ripgrep think that they
    have been given input.
    """

    as_input: bool = False


# The steps by which a virtual machine is a container's command (monitor.py).
#
# Pure; beside those of ../steps.py, in whose lists they are.


@value
class LoadMonitor:
    """Load what RunMachine and AskMachine need, while the host's files are there."""


@value
class RunMachine:
    """Run a machine in the place of Execute: *plan* is that of its command.

    *qemu* is its command without an interface, which *network* adds; *setup* is for guest.py.
    """

    qemu: tuple[str, ...]
    network: tuple[str, ...]
    setup: dict[str, Any]
    plan: bytes
    seccomp: bytes | None


@value
class AskMachine:
    """Have the machine that runs already do *plan*, in the place of Execute."""

    plan: bytes
    seccomp: bytes | None


#: Commands that are not executed: the child itself runs them.
EngineStep: TypeAlias = RunModule | RunMachine | AskMachine


# Steps on the host: files and cgroups around the container.


@value
class MakeDirectory:
    path: str
    mode: int = 0o700


@value
class LimitFolders:
    """Let what lies in *paths* take *size_bytes* at most, by project quota."""

    paths: tuple[str, ...]
    size_bytes: int


@value
class MakeFifo:
    path: str
    mode: int = 0o600
    uid: int = 0  # the host's numbers
    gid: int = 0


@value
class MakeHostNode:
    """Make a device node that a user namespace cannot make; *uid* and *gid* are the host's."""

    path: str
    mode: int  # with the type: S_IFCHR or S_IFBLK
    major: int
    minor: int
    uid: int
    gid: int


@value
class HoldTree:
    """Keep a detached copy of the mount at *source*: it goes to the child under the name *slot*.

    *attributes* and *cleared* are for all mounts in it, those with *top_* for the uppermost alone.

    For a user namespace: only the host can shift the owners of what the child gets. So it is
    taken here, not by the child, and the zygote maps it.
    """

    slot: str
    source: str
    recursive: bool = False
    attributes: int = 0
    propagation: int = linux.MS_PRIVATE
    subpath: str = ""  # what to take of *source*; no link may lead out of it
    cleared: int = 0
    top_attributes: int = 0
    top_cleared: int = 0


@value
class WriteText:
    path: str
    text: str


@value
class MakeCgroup:
    """Make *name* below the hierarchy at *root*, parents first.

    *inherit* are files that a new group copies from its parent (cpuset of v1 starts empty);
    *controllers* are enabled for every child on the way (v2).
    """

    root: str
    name: str
    inherit: tuple[str, ...] = ()
    controllers: tuple[str, ...] = ()


@value
class SetLimit:
    path: str
    value: str


@value
class AllowDevices:
    """Attach the eBPF device *program* to the cgroup2 at *cgroup*."""

    cgroup: str
    program: bytes


@value
class KillCgroup:
    """Kill every process in the cgroup2 at *path* and wait until it is empty."""

    path: str


@value
class RemoveCgroup:
    path: str


@value
class PruneCgroups:
    """Remove the groups of the path *name* below *root* as far up as they are empty."""

    root: str
    name: str


@value
class RemoveFile:
    path: str


@value
class RemoveTree:
    path: str


# Steps of the child: from a clone of the zygote to "created".


@value
class JoinCgroup:
    path: str


@value
class EnterContainer:
    """Join the namespaces *flags* of the running container whose pidfd the zygote passed."""

    flags: int


@value
class Unshare:
    flags: int


@value
class NewSession:
    """setsid, and a session keyring of its own where the kernel has keyrings."""

    keyring: bool


@value
class OpenStdio:
    """Open the container's ends of its standard streams; *stdin* "" is the zygote's pipe."""

    stdin: str
    stdout: str
    stderr: str


@value
class SetPropagation:
    flags: int


@value
class EnterFolder:
    """Make the host's directory *path* the current one: later steps name what is in it."""

    path: str


@value
class BecomeRoot:
    """Become root of the own user namespace: until then the child's ids are unmapped in it.

    Before it, files of the host's root can be opened; after it, files are made with the right
    owner.
    """


@value
class CloneTree:
    """Keep a detached copy of the mount at *source* in *slot*, or of what is at *subpath* in it."""

    slot: str
    source: str
    recursive: bool
    subpath: str = ""


@value
class SetTree:
    """Set mount attributes and propagation of the detached tree in *slot*."""

    slot: str
    attributes: int
    propagation: int
    recursive: bool


@value
class MakeTree:
    """Keep a new, detached file system of *fstype* in *slot*."""

    slot: str
    fstype: str
    attributes: int


@value
class PlaceTree:
    """Attach the tree in *slot* at *target*, which is there and ours: no link leads elsewhere."""

    slot: str
    target: str


@value
class AttachTree:
    """Attach the tree in *slot* at *target*, made when missing as what the tree's root is."""

    slot: str
    target: str
    covers_link: bool = False  # a link at *target* is not followed


@value
class PlaceNamespace:
    """Show the namespace in *slot* as the file *target*, which is made."""

    slot: str
    target: str


@value
class Mount:
    source: str
    target: str
    fstype: str
    flags: int
    data: str = ""


@value
class MountOverlay:
    """Mount *layers*, base first, under *upper* at *target*.

    *user_xattrs*: overlayfs keeps its marks in user.overlay.*, as it must in a user namespace.
    *volatile*: nothing in *upper* need outlive a power cut, so it is never synced to the disk.
    *users*: the slot of the user namespace that it is for, when the child itself stays outside.
    """

    layers: tuple[str, ...]
    upper: str
    work: str
    target: str
    user_xattrs: bool
    volatile: bool
    users: str = ""


@value
class PivotRoot:
    """Make *root* the root directory and let go of the old one."""

    root: str


@value
class EnsureDirectory:
    """Make *path* inside the root, with parents, when it is not there."""

    path: str
    mode: int


@value
class MakeFolder:
    """Make the directory *path* on a file system of our own, where nothing else can be."""

    path: str
    mode: int


@value
class EnsureFile:
    """Make the empty file *path* inside the root, with parents, when nothing is there."""

    path: str
    mode: int


@value
class MakeNode:
    """Make a device node or a FIFO, unless something is there: a bundle may bring its own /dev."""

    path: str
    mode: int  # with the type: S_IFCHR, S_IFBLK or S_IFIFO
    major: int
    minor: int
    uid: int = 0
    gid: int = 0


@value
class MakeLink:
    """Make a link, unless something is there."""

    path: str
    target: str


@value
class WriteSecret:
    path: str
    content: bytes
    uid: int
    gid: int
    mode: int


@value
class WriteDocument:
    """Leave *document* for another runtime, with the user as the accounts in *root* know it.

    It is a config.json, or the process of an exec alone.
    """

    path: str
    document: dict[str, Any]
    root: str
    user: str
    group: str
    additional_groups: tuple[str, ...]


@value
class SetSysctl:
    name: str
    value: str


@value
class SetOomScore:
    value: int


@value
class MaskPaths:
    """Hide each path that exists: a file behind /dev/null, a directory behind an empty tmpfs."""

    paths: tuple[str, ...]


@value
class MakeReadonly:
    """Make each path that exists read-only, with what is mounted below."""

    paths: tuple[str, ...]


@value
class MakeRootReadonly:
    pass


@value
class SetHostname:
    name: str


@value
class SetDomainname:
    name: str


@value
class LoopbackUp:
    pass


@value
class OpenTerminal:
    """Open a pseudo terminal of this container and hand its master to the zygote."""

    rows: int
    columns: int
    console: bool  # also bind it to /dev/console


# Steps of the launch: from "start" to execve. What they do cannot be undone.


@value
class SetRlimit:
    type: str
    soft: int
    hard: int


@value
class ResolveUser:
    """Turn names into numbers by the root's own /etc/passwd and /etc/group."""

    user: str
    group: str
    additional_groups: tuple[str, ...]


@value
class TakeStdio:
    """Put the streams in place as 0, 1, 2, owned by the user, and take the terminal."""


@value
class ChangeDirectory:
    path: str


@value
class DropBounding:
    """Drop every capability that is not in the mask *keep* from the bounding set."""

    keep: int
    last: int  # the kernel's highest capability number


@value
class BecomeUser:
    umask: int


@value
class SetCapabilities:
    """*until_execve*: further ones that the last steps need, which execve takes away."""

    effective: int
    permitted: int
    inheritable: int
    ambient: tuple[int, ...]
    until_execve: int = 0


@value
class SetNoNewPrivileges:
    pass


@value
class EnterProfile:
    """Have the command confined by an AppArmor profile, from its execve on."""

    profile: str


@value
class RestrictPaths:
    """Take the rights *handled* over files, but for (path, rights) each (landlock(7))."""

    handled: int
    rules: tuple[tuple[str, int], ...]


@value
class BecomeInit:
    """Go on as a child of oneself, which forwards signals to it, reaps orphans and ends as it.

    *seccomp* is the parent's own filter, or None.
    """

    seccomp: bytes | None = None


@value
class Execute:
    """Become the command. *seccomp* is loaded last of all: it judges the command, and not us."""

    args: tuple[str, ...]
    env: tuple[str, ...]
    seccomp: bytes | None = None


HostStep: TypeAlias = (
    MakeDirectory
    | LimitFolders
    | MakeFifo
    | MakeHostNode
    | HoldTree
    | WriteText
    | MakeCgroup
    | SetLimit
    | AllowDevices
    | KillCgroup
    | RemoveCgroup
    | PruneCgroups
    | RemoveFile
    | RemoveTree
)
BirthStep: TypeAlias = (
    JoinCgroup
    | LoadModule
    | LoadMonitor
    | EnterContainer
    | Unshare
    | NewSession
    | OpenStdio
    | OpenNull
    | ReplaceNull
    | ResolveUser
    | TakeStdio
    | SetPropagation
    | EnterFolder
    | BecomeRoot
    | CloneTree
    | SetTree
    | MakeTree
    | PlaceTree
    | AttachTree
    | PlaceNamespace
    | Mount
    | MountOverlay
    | PivotRoot
    | EnsureDirectory
    | MakeFolder
    | EnsureFile
    | MakeNode
    | MakeLink
    | WriteSecret
    | WriteDocument
    | SetSysctl
    | SetOomScore
    | MaskPaths
    | MakeReadonly
    | MakeRootReadonly
    | SetHostname
    | SetDomainname
    | LoopbackUp
    | OpenTerminal
)
LaunchStep: TypeAlias = (
    SetRlimit
    | EngineStep
    | ResolveUser
    | TakeStdio
    | ChangeDirectory
    | DropBounding
    | BecomeUser
    | SetCapabilities
    | SetNoNewPrivileges
    | EnterProfile
    | RestrictPaths
    | BecomeInit
    | Execute
)
ChildStep: TypeAlias = BirthStep | LaunchStep
Step: TypeAlias = HostStep | ChildStep


def wire(steps: Sequence[Any]) -> list[tuple[str, tuple[Any, ...]]]:
    """Return *steps* as plain values, which marshal can carry: names, and fields in their order."""
    return [(wire_name(type(step)), tuple(vars(step).values())) for step in steps]


def wire_name(kind: type[Any]) -> str:
    """Return the name of a kind of step on the wire: make_node for MakeNode."""
    if kind not in _names:
        letters = (f"_{c.lower()}" if c.isupper() else c for c in kind.__name__)
        _names[kind] = "".join(letters)[1:]
    return _names[kind]


_names: dict[type[Any], str] = {}
