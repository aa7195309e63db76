"""A real systemd as the init of a PID namespace in a lab host: for tests of units.

It runs as in a container (systemd's CONTAINER_INTERFACE), in a cgroup below the host's, and knows
no units but those in a folder of its own, which covers /etc/systemd/system. /proc/sys is read-only
for it but for the host's network: some settings that systemd makes belong to the whole machine.
As LXC does, it leaves one /proc uncovered aside: else the kernel would let no container with users
of its own have one (mount_too_revealing).
"""

from __future__ import annotations

import contextlib
import shlex
import uuid
from dataclasses import dataclass
from pathlib import Path

import trio

from swarmlet.setup.netmanagers import DROP_INS
from tests.lab import kernel
from tests.lab.host import Completed, Host
from tests.lab.network import MARK
from tests.lab.waiting import eventually

PROGRAM = Path("/lib/systemd/systemd")
REBOOT = ".reboot"
CGROUPS = Path("/sys/fs/cgroup")
#: What a new cpuset needs before a process can join it (cgroup v1, cpusets(7)).
CPUSET = ("cpuset.cpus", "cpuset.mems")
#: Debian 13's systemd refuses a machine with cgroup v1 without this.
ALLOW_CGROUP_V1 = "SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1"


@dataclass(frozen=True, slots=True)
class Systemd:
    host: Host
    pid: int  # of its PID 1, as the host sees it
    outer_pid: int  # as this process sees it

    def enter(self) -> list[str]:
        """What to put before a command of the host so that this systemd is its init."""
        return ["nsenter", f"--target={self.pid}", "--pid", "--mount", "--wd=/"]

    async def run(self, *argv: str, check: bool = True, stdin: str = "") -> Completed:
        """Run a command where this systemd is the init."""
        return await self.host.run(*self.enter(), *argv, check=check, stdin=stdin)

    async def show(self, unit: str, name: str) -> str:
        """A property of a unit."""
        said = await self.run("systemctl", "show", "--value", f"--property={name}", unit)
        return said.stdout.strip()


async def boot(host: Host, root: Path | None = None) -> Systemd:
    """Start systemd in *host* and wait until it answers. It ends with the host.

    With *root* it is the systemd of that root file system, and has a cgroup namespace of its own.
    Its processes see a new boot ID. `systemctl reboot` only stops its units: see wait_for_reboot().
    """
    units = host.folder / "units"
    units.mkdir(exist_ok=True)
    for name in ("multi-user.target", "sysinit.target", "basic.target", "shutdown.target"):
        (units / name).write_text(f"[Unit]\nDescription=a {name} for the lab\n")
    (units / "reboot.target").write_text(
        "[Unit]\nDefaultDependencies=no\nAllowIsolate=yes\nRequires=lab-reboot.service\n"
    )
    (units / "lab-reboot.service").write_text(
        "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n"
        f"[Service]\nType=oneshot\nExecStart=/bin/touch /etc/systemd/system/{REBOOT}\n"
    )
    (units / ".boot_id").write_text(f"{uuid.uuid4()}\n")
    # A lab that is made inside *root* may get this one's number, and must find no trace of it.
    aside = "/run/proc" if root else shlex.quote(str(host.folder / "proc"))
    own = f"env -u {MARK} unshare --cgroup" if root else ""
    group = f"{host.cgroup_parent}/init"
    written = [one.path.parent for one in DROP_INS if one.path.parent.is_dir()]  # by `install`
    script = f"""set -e
    {join_group(group)}
    {own_cgroup_folder(host.folder / "cgroup", group if root else "")}
    mount --bind {shlex.quote(str(units))} {root or ""}/etc/systemd/system
    {change_root(root) if root else ""}
    mount -t proc proc /proc
    mkdir -p {aside} && mount -t proc proc {aside}
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount --bind /etc/systemd/system/.boot_id /proc/sys/kernel/random/boot_id
    mount -o remount,ro,bind /proc/sys
    {"; ".join(f"mount --mkdir -t tmpfs -o mode=755 tmpfs {folder}" for folder in written)}
    exec {own} {PROGRAM} --system --unit=multi-user.target --show-status=no {ALLOW_CGROUP_V1}
    """
    environment = {"container": "lab", "SYSTEMD_UNIT_PATH": "/etc/systemd/system"}
    namespaces = ("--pid", "--fork", "--mount", "--propagation", "private")
    with (host.folder / "systemd.log").open("ab") as log:
        unshare = await host.popen(
            "unshare", *namespaces, "sh", "-c", script, env=environment, stdout=log, stderr=log
        )
    [first] = await eventually(lambda: kernel.children_of(unshare.pid))
    systemd = Systemd(host, kernel.pid_in(first, host.pid), first)

    async def has_booted() -> bool:
        said = await systemd.run("systemctl", "is-active", "multi-user.target", check=False)
        return said.stdout == "active\n"

    await eventually(has_booted)
    return systemd


async def wait_for_reboot(host: Host) -> None:
    """Once `systemctl reboot` has stopped the units, reset *host*. The caller boots systemd."""
    asked = host.folder / "units" / REBOOT
    while not asked.exists():  # noqa: ASYNC110 (another process makes it)
        await trio.sleep(0.1)
    asked.unlink()
    await host.reboot()


def join_group(group: str) -> str:
    """Make the cgroup *group* in every hierarchy, and return commands that move a shell there."""
    for root in kernel.cgroup_roots():
        make_group(root, group)
    return "; ".join(f"echo $$ > {root / group}/cgroup.procs" for root in kernel.cgroup_roots())


def change_root(root: Path) -> str:
    """Commands that make *root* the root file system, with the kernel's files in it."""
    commands: list[tuple[object, ...]] = [
        ("mount", "--rbind", root, root),
        *(("mount", "--mkdir", "--rbind", one, f"{root}{one}") for one in ("/dev", "/sys")),
        ("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "run"),
        ("mount", "-t", "proc", "proc", root / "proc"),
        ("cd", root),
        ("pivot_root", ".", "mnt"),
        ("umount", "--lazy", "/mnt"),
    ]
    return _script(commands)


def own_cgroup_folder(aside: Path, group: str = "") -> str:
    """Commands that show the machine's hierarchies of cgroup v1 in a read-only tmpfs of our own.

    systemd would remount the machine's, and mount there each controller that has no hierarchy yet.
    All processes of the machine are then in that hierarchy, and crun fails where it is not mounted.
    With *group*, only that cgroup of each hierarchy is shown.
    """
    roots = [root for root in kernel.cgroup_roots() if root.parent == CGROUPS]
    if not roots:
        return f"mount --bind {CGROUPS / group} {CGROUPS}" if group else ""
    links = [one for one in CGROUPS.iterdir() if one.is_symlink() and one.resolve() in roots]
    commands: list[tuple[object, ...]] = [
        ("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=755", "tmpfs", aside),
        *(("mount", "--mkdir", "--bind", root / group, aside / root.name) for root in roots),
        *(("cp", "--no-dereference", link, aside) for link in links),
        ("mount", "-o", "remount,ro", aside),
        ("umount", "--lazy", CGROUPS),
        ("mount", "--move", aside, CGROUPS),
    ]
    return _script(commands)


def _script(commands: list[tuple[object, ...]]) -> str:
    return "; ".join(shlex.join(map(str, words)) for words in commands)


def make_group(root: Path, group: str) -> None:
    path = root
    for name in group.split("/"):
        parent, path = path, path / name
        path.mkdir(exist_ok=True)
        for setting in CPUSET:
            with contextlib.suppress(FileNotFoundError):  # no cpuset in this hierarchy
                (path / setting).write_text((parent / setting).read_text())
