"""The OCI runtimes of this host by name: the daemon's settings', and known ones on its PATH."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping

from swarmlet.fields.errors import SpecError
from swarmlet.runtime.defaults import EMULATED, MACHINE, MACHINES

#: Our own, in the place of a name.
OWN = "swarmlet"
#: What Docker calls its default. Clients copy it from there, and mean ours if the host has no runc.
DEFAULTS_OF_DOCKER = ("io.containerd.runc.v2", "runc")
#: What is looked for on the PATH.
KNOWN = ("crun", "runc", "youki", "runsc", "kata-runtime")
#: Those of them that let a container join a user namespace, and take a root that belongs to it.
WITH_USERS = ("crun", "runc")
#: Inits that need no library, so that they run in any image; Docker and podman bring one along.
INITS = ("docker-init", "catatonit", "tini-static", "/usr/libexec/podman/catatonit")


def find_init() -> str:
    """Return the path of an init for containers of other runtimes. Raises SpecError."""
    for name in INITS:
        if path := shutil.which(name):
            return path
    text = "an init needs swarmlet's own runtime, or docker-init, catatonit or tini-static here"
    raise SpecError("process.init", text)


def has_kvm() -> bool:
    """Whether the processor can run a machine: /dev/kvm may also be there for special kernels."""
    with open("/proc/cpuinfo", encoding="utf-8") as file:
        flags = next((line.split() for line in file if line.startswith("flags")), [])
    return os.path.exists("/dev/kvm") and ("vmx" in flags or "svm" in flags)


def notices(name: str) -> list[str]:
    """Return what somebody should know who asks for the runtime *name*."""
    text = f"{EMULATED}: every instruction is emulated, which is ten times slower or worse"
    return [text] if name == EMULATED else []


def find_qemu(*, emulated: bool) -> str:
    """Return the program for virtual machines. Raises SpecError that says what is missing."""
    machine = os.uname().machine
    if machine != "x86_64":
        raise SpecError("runtime", f"virtual machines need a host with x86_64, this is {machine}")
    if not emulated and not has_kvm():
        text = f"this host has no KVM; {EMULATED} does without, and is ten times slower or worse"
        raise SpecError("runtime", text)
    if path := shutil.which("qemu-system-x86_64"):
        return path
    raise SpecError("runtime", "virtual machines need QEMU: install the package qemu-system-x86")


class Programs:
    def __init__(self, configured: Mapping[str, str]) -> None:
        """*configured*: paths by name. They win over what is found."""
        self._configured = dict(configured)

    def all(self) -> dict[str, str]:
        """Return the path of each other runtime, by its name."""
        found = {name: shutil.which(name) for name in KNOWN}
        if qemu := shutil.which("qemu-system-x86_64"):
            found |= {MACHINE: qemu, EMULATED: qemu}
        return {name: path for name, path in found.items() if path} | self._configured

    def users_refused(self, name: str) -> str:
        """Return why containers of the runtime *name* cannot have their own; "" if they can."""
        if name in MACHINES and name not in self._configured:
            return "a virtual machine has its own users without it"
        program = os.path.basename(self.find(name))
        known = program in ("", *WITH_USERS)
        return "" if known else f"{name} joins none ({' and '.join(WITH_USERS)} do)"

    def find(self, name: str) -> str:
        """Return the program of the runtime *name*, "" for our own; a path is one itself.

        A virtual machine's is its name.

        Raises SpecError that says which there are.
        """
        if name in ("", OWN):
            return ""
        if name in MACHINES and name not in self._configured:
            find_qemu(emulated=name == EMULATED)
            return name
        there = self.all()
        path = name if name.startswith("/") else there.get(name, "")
        if not path and name in DEFAULTS_OF_DOCKER:
            return ""
        if path and os.path.isfile(path) and os.access(path, os.X_OK):
            return path
        known = ", ".join((OWN, *sorted(there)))
        why = f"{path} cannot be executed" if path else f"there is no {name!r} on this host"
        raise SpecError("runtime", f"{why}; there are {known}, or the path of any OCI runtime")
