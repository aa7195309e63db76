"""A kernel that only records, and plans made for it."""

from __future__ import annotations

import contextlib
import marshal
import os
import stat
from types import SimpleNamespace
from typing import Any

from swarmlet.runtime import cgroups, child
from swarmlet.runtime.host import Hierarchy, Host
from swarmlet.runtime.linux import Linux
from swarmlet.runtime.plan import Plan, plan
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.steps import OpenStdio, Step, wire, wire_name

UNIFIED = Host()
HYBRID = Host(
    unified="/cg/unified",
    unified_controllers=("hugetlb",),
    hierarchies=tuple(
        Hierarchy(f"/cg/{name}", tuple(name.split(",")))
        for name in ("memory", "cpu,cpuacct", "cpuset", "pids", "blkio")
    ),
)
PLACE = Place("c", "/state/containers/c", "/run/containers/c")
FILTER = b"\x06\0\0\0\0\0\xff\x7f"


def make(spec: ContainerSpec, host: Host = UNIFIED, seccomp: bytes | None = FILTER) -> Plan:
    return plan(spec, host, cgroups.driver(host, "swarmlet"), PLACE, seccomp)


def spec_of(**changes: Any) -> ContainerSpec:
    return ContainerSpec(process=Process(args=("true",)), root=Root(layers=("/a", "/b")), **changes)


def kinds(plan_steps: tuple[Step, ...]) -> list[str]:
    return [wire_name(type(step)) for step in plan_steps]


OWN_NAMES = ("calls", "files", "open_now", "next_fd", "names")


class Recorder(Linux):
    """A kernel that notes what is asked of it and agrees; files are as *files* say."""

    def __init__(self, files: dict[str, bytes] | None = None) -> None:
        self.calls: list[tuple[str, tuple[Any, ...]]] = []
        self.files = files or {}
        self.open_now: dict[int, str] = {}
        self.next_fd = 10

    def __getattribute__(self, name: str) -> Any:
        if name.startswith("_") or name in OWN_NAMES:
            return super().__getattribute__(name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            self.calls.append((name, (*arguments, *keywords.items())))
            answer = getattr(Answers, name, None)
            return answer(self, *arguments) if answer else None

        return call

    def names(self) -> list[str]:
        return [name for name, _ in self.calls]


class Answers:
    """What the recorder answers where a step looks at the answer."""

    @staticmethod
    def open(kernel: Recorder, path: str, *_: Any) -> int:
        kernel.next_fd += 1
        kernel.open_now[kernel.next_fd] = path
        return kernel.next_fd

    @staticmethod
    def open_tree(kernel: Recorder, path: str, *_: Any) -> int:
        return Answers.open(kernel, path)

    @staticmethod
    def make_file_system(kernel: Recorder, fstype: str, *_: Any) -> int:
        return Answers.open(kernel, f"new {fstype}")

    @staticmethod
    def close(kernel: Recorder, fd: int) -> None:
        del kernel.open_now[fd]

    @staticmethod
    def read(kernel: Recorder, fd: int, size: int) -> bytes:
        content = kernel.files.get(kernel.open_now[fd], b"")
        kernel.files[kernel.open_now[fd]] = content[size:]
        return content[:size]

    @staticmethod
    def write(kernel: Recorder, fd: int, data: bytes) -> int:
        return len(data)

    @staticmethod
    def stat(kernel: Recorder, path: str | int) -> SimpleNamespace:
        name = kernel.open_now.get(path, "") if isinstance(path, int) else path
        if name in kernel.files or name == "/bin/true":
            size = len(kernel.files.get(name, b""))
            return SimpleNamespace(st_mode=stat.S_IFREG | 0o755, st_size=size)
        if name in ("/dev/null", "null"):
            return SimpleNamespace(st_mode=stat.S_IFCHR | 0o666, st_rdev=os.makedev(1, 3))
        return SimpleNamespace(st_mode=stat.S_IFDIR | 0o755)

    @staticmethod
    def is_proc(kernel: Recorder, fd: int) -> bool:
        return kernel.open_now[fd].startswith("/proc/")

    @staticmethod
    def realpath(kernel: Recorder, path: str) -> str:
        return path

    @staticmethod
    def getcwd(kernel: Recorder) -> str:
        return "/"

    @staticmethod
    def access(kernel: Recorder, *_: Any) -> bool:
        return True

    @staticmethod
    def ioctl(kernel: Recorder, fd: int, request: int, argument: bytes) -> bytes:
        return argument

    @staticmethod
    def channel(kernel: Recorder) -> contextlib.AbstractContextManager[SimpleNamespace]:
        return contextlib.nullcontext(SimpleNamespace(fileno=lambda: 9))


class Reports(Exception):
    pass


def perform(made: Plan, recorder: Recorder) -> child.Child:
    """Do birth and launch of *made* on *recorder*, through the form that crosses the wire."""
    slots = [entry[0] for entry in (*made.clone.trees, *made.clone.views)]
    trees = {slot: Answers.open(recorder, f"tree {slot}") for slot in slots}
    channel = SimpleNamespace()
    has_pipe = any(isinstance(step, OpenStdio) and not step.stdin for step in made.birth)
    given = [Answers.open(recorder, "input")] if has_pipe else []
    process = child.Child(recorder, channel, streams=given, trees=trees)

    def report(step: int, code: int, text: str, path: str) -> None:
        raise Reports(step, code, text, path)

    process.report = report
    wired = marshal.loads(marshal.dumps([wire(made.birth), wire(made.launch)], 4))
    process.perform(wired[0])
    process.perform(wired[1])
    return process
