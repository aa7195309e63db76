"""The steps that only a bundle needs, beside those of swarmlet.runtime.steps. Pure.

bundlechild.py has one method of the same name and parameters for each.
"""

from __future__ import annotations

from swarmlet.runtime.values import value

#: (path, arguments, environment or () for the caller's, seconds or 0) of one hook.
HookCall = tuple[str, tuple[str, ...], tuple[str, ...], float]


@value
class Synchronize:
    """Wait until the runtime has called the hooks that are its own; learn the container's state."""


@value
class CallHooks:
    """Run each hook, in the container's namespaces, with the state on its standard input."""

    kind: str
    hooks: tuple[HookCall, ...]
    folder: str = "."  # their working directory


@value
class CallStartHooks:
    """Run each hook as the command will run: its program is the image's, and not to be trusted."""

    hooks: tuple[HookCall, ...]
    seccomp: bytes | None


@value
class FindRoot:
    """Open the root's directory at *path*, which the root of a user namespace may not reach."""

    path: str


@value
class EnterRoot:
    """Mount the root on that directory, or on *spare* if it was out of reach, and go into it."""

    spare: str


@value
class MoveRoot:
    """Put *root* over the host's root: pivot_root(2) refuses to leave an initramfs."""

    root: str


@value
class MakeView:
    """Keep a new, detached proc or sysfs in *slot*, with the options *data* as of mount(2)."""

    slot: str
    source: str
    fstype: str
    attributes: int
    data: str


@value
class MountTmpfs:
    """Mount a tmpfs with the mode of the directory that it covers, unless *data* has one."""

    source: str
    target: str
    flags: int
    data: str


@value
class MountCopy:
    """Mount a tmpfs that holds what was at *target* before (the option tmpcopyup)."""

    target: str
    flags: int
    data: str


@value
class CopyLink:
    """Make *target* a link to *link* (the option copy-symlink); nothing else may be there."""

    target: str
    link: str


@value
class ChangeMount:
    """Set and clear attributes of the mount at *target*; those of *below* also of all in it."""

    target: str
    attributes: int
    cleared: int
    below: int


@value
class CheckCommand:
    """Say already at the creation that there is no such command, as engines expect of runc."""

    args: tuple[str, ...]
    env: tuple[str, ...]


@value
class TellOfSockets:
    """Tell the command of *count* sockets (sd_listen_fds(3)), unless the bundle does."""

    count: int


# Where the container has no mount namespace of its own:


@value
class EnterMounts:
    """Go into the mount namespace at *path*."""

    path: str


@value
class ChangeRoot:
    """Make *root* the root directory of this process alone."""

    root: str


@value
class VisitRoot:
    """The same, until LeaveRoot."""

    root: str


@value
class LeaveRoot:
    """Have the root directory, working directory and umask of before VisitRoot again."""


@value
class EnterBeside:
    """Go into the container's namespaces, and to the root directory of the process *pid* there."""

    flags: int
    pid: int
