"""Control groups: limits, life cycle and statistics on cgroup v2 and on the v1-hybrid layout.

Two drivers with one set of names. Each container has the group `<parent>/<container id>`:

| | v2 | v1-hybrid |
| --- | --- | --- |
| limits | in the one group | in the v1 hierarchies of the controllers that have a limit |
| memory, OOM kills | memory.current, memory.events | the same of v1, which is always joined |
| CPU used | cpu.stat | cpu.stat of the unified tree, which needs no controller |
| bytes read and written | io.stat | what the processes say, as v1 misses most writes |
| kill, freeze, emptiness, pressure, devices | cgroup.kill and so on, eBPF | in the unified tree |

Joining a v1 hierarchy costs each process, so only those with a limit are joined, and those that
programs look for (plan.controllers); into the cgroup2 the child is born (CLONE_INTO_CGROUP).

The planning methods are pure; reading and changing a running group is sync: call it in a thread.
"""

from __future__ import annotations

import errno
import os
import select
import time
from abc import ABC, abstractmethod

from swarmlet.fields.errors import SpecError
from swarmlet.runtime.cgroupfiles import (
    IO_UNLIMITED,
    read_all,
    read_flat,
    read_if_there,
    read_number,
    write_control,
)
from swarmlet.runtime.cgroupvalues import (
    RATES,
    huge_pages,
    lifted_huge_pages,
    limit_huge_pages,
    swap_total,
    throttles,
    weight_of_shares,
    weights,
)
from swarmlet.runtime.host import SYSTEMD, Host
from swarmlet.runtime.ministdlib import suppress
from swarmlet.runtime.spec import Resources
from swarmlet.runtime.statistics import CgroupStats, Pressure
from swarmlet.runtime.steps import MakeCgroup, PruneCgroups, RemoveCgroup, SetLimit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


#: Seconds for the processes of a group to stop.
FREEZE_TIMEOUT = 10.0
#: cgroups(7): what the kernel shows for "no limit" on v1, in pages and in bytes.
V1_UNLIMITED = 1 << 62


#: What a container has without limits, too. Programs size themselves by these files, and Java
#: reads no limit at all unless it finds the first three. With `cpu`, a container of a hundred busy
#: threads gets no more time than its neighbour of one.
USUAL = ("cpu", "cpuacct", "cpuset", "pids")
#: Controllers of cgroup v1 that engines read their figures from, and those that an engine needs
#: which runs in a container. A systemd in there takes the group that it finds itself in for its
#: own, and would move the other processes of its caller's unit.
COUNTED = (*USUAL, "blkio", SYSTEMD)
ALL = (*COUNTED, "devices", "freezer", "hugetlb", "net_cls", "net_prio", "perf_event")


class Driver(ABC):
    """The groups of one host's containers, below *parent* but for those that are put elsewhere."""

    def __init__(self, host: Host, parent: str) -> None:
        self.host = host
        self.parent = parent.strip("/")
        self._elsewhere: dict[str, str] = {}

    def put_below(self, container_id: str, parent: str) -> None:
        """From now on the container's groups are below *parent*; "": as usual."""
        self._elsewhere.pop(container_id, None)
        if parent:
            self._elsewhere[container_id] = parent.strip("/")

    # Planning: pure.

    def name(self, container_id: str) -> str:
        return f"{self._elsewhere.get(container_id, self.parent)}/{container_id}"

    def unified(self, container_id: str) -> str:
        """Return the container's cgroup2, in which its processes are born."""
        return f"{self.host.unified}/{self.name(container_id)}"

    @abstractmethod
    def groups(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[MakeCgroup]:
        """Return the groups that *resources* need, and on cgroup v1 those of *more* controllers.

        *whole* stands for all that are COUNTED.
        """

    @abstractmethod
    def joins(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[str]:
        """Return the groups that a process must join after its birth."""

    @abstractmethod
    def limits(self, container_id: str, resources: Resources) -> list[SetLimit]:
        """Return what to write where, in order; a limit that is None is not written."""

    @abstractmethod
    def all_paths(self, container_id: str) -> list[str]:
        """Return every group that the container may have on this host."""

    @abstractmethod
    def resets(self, container_id: str, old: Resources, new: Resources) -> list[SetLimit]:
        """Return what lifts the limits that *old* has and *new* has not."""

    def prunes(self) -> list[PruneCgroups]:
        """Return what removes the parent groups when they are empty."""
        hierarchies = (item.path for item in self.host.hierarchies)
        roots = dict.fromkeys([self.host.unified, *hierarchies, *self.host.named_hierarchies])
        return [PruneCgroups(root, self.parent) for root in roots]

    def others(self, container_id: str) -> list[RemoveCgroup]:
        """Return what removes the groups that only another runtime makes."""
        return [
            RemoveCgroup(f"{root}/{self.name(container_id)}")
            for root in self.host.named_hierarchies
        ]

    # Acting: sync, in a thread.

    def kill(self, container_id: str) -> None:
        """SIGKILL every process of the group, also the frozen ones. Gone is fine."""
        with suppress(FileNotFoundError, OSError):
            write_control(f"{self.unified(container_id)}/cgroup.kill", "1")

    def freeze(self, container_id: str, *, frozen: bool) -> None:
        """Freeze or thaw every process of the group, and wait until they are.

        Raises OSError; what could not be frozen as a whole goes on as a whole.
        """
        group = self.unified(container_id)
        events = os.open(f"{group}/cgroup.events", os.O_RDONLY | os.O_CLOEXEC)
        try:
            write_control(f"{group}/cgroup.freeze", "1" if frozen else "0")
            if not _wait_for_event(events, b"frozen 1" if frozen else b"frozen 0"):
                if frozen:
                    write_control(f"{group}/cgroup.freeze", "0")
                raise OSError(errno.EBUSY, "a process does not stop (in the kernel?)", group)
        finally:
            os.close(events)

    def is_frozen(self, container_id: str) -> bool:
        """Whether the group was frozen, as the kernel says: no daemon's memory is needed."""
        return read_number(f"{self.unified(container_id)}/cgroup.freeze") == 1

    def processes(self, container_id: str) -> list[int]:
        """Return the pids in the container's group; none when it is gone."""
        return [int(pid) for pid in read_all(self.unified(container_id), "cgroup.procs")]

    def unified_of(self, container_id: str, pid: int) -> str:
        """Return the cgroup2 in which the container's first process, *pid*, is now.

        Further ones are born there, as with runc: once systemd has given controllers to groups of
        its own, the kernel takes no process in the one above them (cgroups(7), "no internal
        processes").
        """
        _, found, path = read_if_there(f"/proc/{pid}/cgroup").rpartition("0::")
        return f"{self.host.unified}{path.strip()}" if found else self.unified(container_id)

    @abstractmethod
    def oom_kills(self, container_id: str) -> int:
        """Return how many processes the memory limit has killed."""

    @abstractmethod
    def read_stats(self, container_id: str) -> CgroupStats:
        """Return what the group used; raise FileNotFoundError when it is gone."""

    @abstractmethod
    def read_memory(self, container_id: str) -> int:
        """Return CgroupStats.memory_bytes alone."""

    def read_cpu_us(self, container_id: str) -> int:
        """Return CgroupStats.cpu_usage_us alone; raise FileNotFoundError when it is gone."""
        return read_flat(f"{self.unified(container_id)}/cpu.stat").get("usage_usec", 0)

    def _missing(self, field: str, controller: str) -> SpecError:
        return SpecError(
            f"resources.{field}", f"this host's kernel has no {controller} cgroup controller"
        )

    def _pressure(self, container_id: str) -> tuple[Pressure, Pressure, Pressure]:
        group = self.unified(container_id)
        cpu, memory, io = (
            Pressure.parse(read_if_there(f"{group}/{name}.pressure"))
            for name in ("cpu", "memory", "io")
        )
        return cpu, memory, io


def driver(host: Host, parent: str) -> Driver:
    return HybridDriver(host, parent) if host.hybrid else UnifiedDriver(host, parent)


class UnifiedDriver(Driver):
    """cgroup v2 (Documentation/admin-guide/cgroup-v2.rst)."""

    CONTROLLERS = ("cpuset", "cpu", "io", "memory", "pids", "hugetlb")

    def groups(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[MakeCgroup]:
        needed = {
            "cpu_quota_us": "cpu",
            "cpu_shares": "cpu",
            "cpuset_cpus": "cpuset",
            "cpuset_mems": "cpuset",
            "memory_bytes": "memory",
            "pids_max": "pids",
        }
        for field, controller in needed.items():
            if getattr(resources, field) is not None:
                self._require(field, controller)
        for field, controller in (("io", "io"), ("hugetlb", "hugetlb")):
            if getattr(resources, field):
                self._require(field, controller)
        enabled = tuple(c for c in self.CONTROLLERS if c in self.host.unified_controllers)
        return [MakeCgroup(self.host.unified, self.name(container_id), controllers=enabled)]

    def _require(self, field: str, controller: str) -> None:
        if controller not in self.host.unified_controllers:
            raise self._missing(field, controller)

    def joins(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[str]:
        return []

    def limits(self, container_id: str, resources: Resources) -> list[SetLimit]:
        values: list[tuple[str, str]] = []
        if resources.memory_bytes is not None:
            values.append(("memory.max", str(resources.memory_bytes)))
        swap = swap_total(resources)
        if swap is not None and self.host.swap_accounting:
            # v2 counts swap alone, the OCI's number is memory and swap together.
            only = "max" if swap == -1 else str(swap - (resources.memory_bytes or 0))
            values.append(("memory.swap.max", only))
        if resources.memory_reservation_bytes is not None:
            values.append(("memory.low", str(resources.memory_reservation_bytes)))
        if resources.cpu_quota_us is not None:
            values.append(("cpu.max", f"{resources.cpu_quota_us} {resources.cpu_period_us}"))
        if resources.cpu_shares is not None:
            values.append(("cpu.weight", str(weight_of_shares(resources.cpu_shares))))
        if resources.cpuset_cpus is not None:
            values.append(("cpuset.cpus", resources.cpuset_cpus))
        if resources.cpuset_mems is not None:
            values.append(("cpuset.mems", resources.cpuset_mems))
        if resources.pids_max is not None:
            values.append(("pids.max", str(resources.pids_max)))
        for limit in resources.io:
            pairs = {name: getattr(limit, field) for field, (_, name) in RATES.items()}
            if any(pairs.values()):
                text = " ".join(f"{key}={value or 'max'}" for key, value in pairs.items())
                values.append(("io.max", f"{limit.device} {text}"))
        values += weights(resources, self.host.controls)
        group = self.unified(container_id)
        limits = [SetLimit(f"{group}/{name}", value) for name, value in values]
        return limits + limit_huge_pages(group, huge_pages(resources))

    def resets(self, container_id: str, old: Resources, new: Resources) -> list[SetLimit]:
        unlimited = {
            "memory_bytes": [("memory.max", "max"), ("memory.swap.max", "max")],
            "memory_reservation_bytes": [("memory.low", "0")],
            "cpu_quota_us": [("cpu.max", "max 100000")],
            "cpu_shares": [("cpu.weight", "100")],
            # Not "": the kernel refuses to empty the set of a group that has processes.
            "cpuset_cpus": [("cpuset.cpus", self.host.possible_cpus)],
            "cpuset_mems": [("cpuset.mems", self.host.possible_mems)],
            "pids_max": [("pids.max", "max")],
        }
        group = self.unified(container_id)
        lifted = [
            SetLimit(f"{group}/{name}", value)
            for field, writes in unlimited.items()
            if getattr(old, field) is not None and getattr(new, field) is None
            for name, value in writes
            if name != "memory.swap.max" or self.host.swap_accounting
        ]
        kept = {limit.device for limit in new.io}
        freed = (limit.device for limit in old.io if limit.device not in kept)
        lifted += [SetLimit(f"{group}/io.max", f"{device} {IO_UNLIMITED}") for device in freed]
        return lifted + limit_huge_pages(group, lifted_huge_pages(old, new))

    def all_paths(self, container_id: str) -> list[str]:
        return [self.unified(container_id)]

    def oom_kills(self, container_id: str) -> int:
        events = read_flat(f"{self.unified(container_id)}/memory.events", missing_ok=True)
        return events.get("oom_kill", 0)

    def read_memory(self, container_id: str) -> int:
        return _working_set(self.unified(container_id), "memory.current", "inactive_file")

    def read_stats(self, container_id: str) -> CgroupStats:
        group = self.unified(container_id)
        cpu = read_flat(f"{group}/cpu.stat")
        memory = read_flat(f"{group}/memory.stat", missing_ok=True)
        usage = read_number(f"{group}/memory.current")
        pressure = self._pressure(container_id)
        read, written = _io_totals(read_if_there(f"{group}/io.stat"))
        return CgroupStats(
            cpu_usage_us=cpu.get("usage_usec", 0),
            cpu_user_us=cpu.get("user_usec", 0),
            cpu_system_us=cpu.get("system_usec", 0),
            cpu_periods=cpu.get("nr_periods", 0),
            throttled_periods=cpu.get("nr_throttled", 0),
            throttled_us=cpu.get("throttled_usec", 0),
            memory_usage_bytes=usage or 0,
            memory_peak_bytes=read_number(f"{group}/memory.peak"),
            memory_inactive_file_bytes=memory.get("inactive_file", 0),
            memory_anonymous_bytes=memory.get("anon", 0),
            page_faults=memory.get("pgfault", 0),
            major_page_faults=memory.get("pgmajfault", 0),
            memory_counters=tuple(memory.items()),
            memory_limit_bytes=read_number(f"{group}/memory.max"),
            oom_kills=self.oom_kills(container_id),
            pids=read_number(f"{group}/pids.current") or 0,
            pids_limit=read_number(f"{group}/pids.max"),
            read_bytes=read,
            written_bytes=written,
            cpu_pressure=pressure[0],
            memory_pressure=pressure[1],
            io_pressure=pressure[2],
        )


class HybridDriver(Driver):
    """Limits in cgroup v1 (Documentation/admin-guide/cgroup-v1/), life cycle in cgroup2."""

    def _controllers(self, resources: Resources, *, more: Sequence[str] = ()) -> list[str]:
        wanted = {"memory": "memory_bytes"}
        wanted |= {name: name for name in more if self.host.hierarchy(name)}
        if any(n is not None for n in (resources.cpu_quota_us, resources.cpu_shares)):
            wanted["cpu"] = "cpu_quota_us"
        if resources.realtime_us is not None and "cpu.rt_runtime_us" in self.host.controls:
            wanted["cpu"] = "realtime_us"
        if resources.cpuset_cpus is not None or resources.cpuset_mems is not None:
            wanted["cpuset"] = "cpuset_cpus"
        if resources.pids_max is not None:
            wanted["pids"] = "pids_max"
        if resources.io or weights(resources, self.host.controls):
            wanted["blkio"] = "io"
        if resources.hugetlb and "hugetlb" not in self.host.unified_controllers:
            wanted["hugetlb"] = "hugetlb"
        for controller, field in wanted.items():
            if self.host.hierarchy(controller) is None:
                raise self._missing(field, controller)
        return list(wanted)

    def path(self, controller: str, container_id: str) -> str:
        """Return the container's group in the hierarchy of *controller*."""
        hierarchy = self.host.hierarchy(controller)
        assert hierarchy is not None, controller
        return f"{hierarchy.path}/{self.name(container_id)}"

    def groups(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[MakeCgroup]:
        # Of all controllers this one may be left to cgroup2, if no hierarchy of v1 has it.
        unified = "hugetlb" in self.host.unified_controllers and resources.hugetlb
        enabled = ("hugetlb",) if unified else ()
        made = [MakeCgroup(self.host.unified, self.name(container_id), controllers=enabled)]
        roots: list[str] = []
        for controller in self._controllers(resources, more=COUNTED if whole else more):
            hierarchy = self.host.hierarchy(controller)
            assert hierarchy is not None
            if hierarchy.path not in roots:
                roots.append(hierarchy.path)
                # cpuset(7): a new group has no CPUs and no process can join it.
                cpuset = "cpuset" in hierarchy.controllers
                inherit = ("cpuset.cpus", "cpuset.mems") if cpuset else ()
                made.append(MakeCgroup(hierarchy.path, self.name(container_id), inherit=inherit))
        return made

    def joins(
        self,
        container_id: str,
        resources: Resources,
        *,
        whole: bool = False,
        more: Sequence[str] = (),
    ) -> list[str]:
        paths = [
            self.path(c, container_id)
            for c in self._controllers(resources, more=COUNTED if whole else more)
        ]
        return list(dict.fromkeys(paths))

    def limits(self, container_id: str, resources: Resources) -> list[SetLimit]:
        values: list[tuple[str, str, str]] = []
        if resources.memory_bytes is not None:
            values.append(("memory", "memory.limit_in_bytes", str(resources.memory_bytes)))
        swap = swap_total(resources)
        if swap is not None and self.host.swap_accounting:
            values.append(("memory", "memory.memsw.limit_in_bytes", str(swap)))
        if resources.memory_reservation_bytes is not None:
            reservation = str(resources.memory_reservation_bytes)
            values.append(("memory", "memory.soft_limit_in_bytes", reservation))
        if resources.cpu_quota_us is not None:
            values.append(("cpu", "cpu.cfs_period_us", str(resources.cpu_period_us)))
            values.append(("cpu", "cpu.cfs_quota_us", str(resources.cpu_quota_us)))
        if resources.cpu_shares is not None:
            values.append(("cpu", "cpu.shares", str(resources.cpu_shares)))
        if resources.cpuset_cpus is not None:
            values.append(("cpuset", "cpuset.cpus", resources.cpuset_cpus))
        if resources.cpuset_mems is not None:
            values.append(("cpuset", "cpuset.mems", resources.cpuset_mems))
        if resources.pids_max is not None:
            values.append(("pids", "pids.max", str(resources.pids_max)))
        for (device, file), number in throttles(resources).items():
            values.append(("blkio", file, f"{device} {number}"))
        values += [("blkio", file, text) for file, text in weights(resources, self.host.controls)]
        if resources.swappiness is not None and "memory.swappiness" in self.host.controls:
            values.append(("memory", "memory.swappiness", str(resources.swappiness)))
        if resources.oom_kill_disable:
            values.append(("memory", "memory.oom_control", "1"))
        limits = [SetLimit(f"{self.path(c, container_id)}/{f}", value) for c, f, value in values]
        limits += self._realtime(container_id, resources)
        return limits + self._huge_pages(container_id, huge_pages(resources))

    def _realtime(self, container_id: str, resources: Resources) -> list[SetLimit]:
        if resources.realtime_us is None or "cpu.rt_runtime_us" not in self.host.controls:
            return []
        numbers = {"period": resources.realtime_period_us, "runtime": resources.realtime_us}
        group = self.path("cpu", container_id)
        return [
            SetLimit(f"{group}/cpu.rt_{kind}_us", str(number))
            for kind, number in numbers.items()
            if number is not None
        ]

    def _huge_pages(self, container_id: str, limits: Mapping[str, str]) -> list[SetLimit]:
        """Return the writes of *limits* (page size -> bytes or "max") where the controller is."""
        if "hugetlb" in self.host.unified_controllers:
            return limit_huge_pages(self.unified(container_id), limits)
        return [
            SetLimit(
                f"{self.path('hugetlb', container_id)}/hugetlb.{size}.limit_in_bytes",
                "-1" if text == "max" else text,
            )
            for size, text in limits.items()
        ]

    def resets(self, container_id: str, old: Resources, new: Resources) -> list[SetLimit]:
        unlimited = {
            "memory_bytes": [
                ("memory", "memory.memsw.limit_in_bytes", "-1"),
                ("memory", "memory.limit_in_bytes", "-1"),
            ],
            "memory_reservation_bytes": [("memory", "memory.soft_limit_in_bytes", "-1")],
            "cpu_quota_us": [("cpu", "cpu.cfs_quota_us", "-1")],
            "cpu_shares": [("cpu", "cpu.shares", "1024")],
            "pids_max": [("pids", "pids.max", "max")],
        }
        lifted = [
            SetLimit(f"{self.path(controller, container_id)}/{name}", value)
            for field, writes in unlimited.items()
            if getattr(old, field) is not None and getattr(new, field) is None
            for controller, name, value in writes
            if "memsw" not in name or self.host.swap_accounting
        ]
        # A file for each kind of limit: one may be lifted while the device keeps the others.
        kept = throttles(new)
        lifted += [
            SetLimit(f"{self.path('blkio', container_id)}/{file}", f"{device} 0")
            for device, file in throttles(old)
            if (device, file) not in kept
        ]
        return lifted + self._huge_pages(container_id, lifted_huge_pages(old, new))

    def all_paths(self, container_id: str) -> list[str]:
        paths = [f"{item.path}/{self.name(container_id)}" for item in self.host.hierarchies]
        return [self.unified(container_id), *paths]

    def oom_kills(self, container_id: str) -> int:
        file = f"{self.path('memory', container_id)}/memory.oom_control"
        return read_flat(file, missing_ok=True).get("oom_kill", 0)

    def read_memory(self, container_id: str) -> int:
        group = self.path("memory", container_id)
        return _working_set(group, "memory.usage_in_bytes", "total_inactive_file")

    def read_stats(self, container_id: str) -> CgroupStats:
        unified = self.unified(container_id)
        cpu = read_flat(f"{unified}/cpu.stat")
        memory_group = self.path("memory", container_id)
        memory = read_flat(f"{memory_group}/memory.stat", missing_ok=True)
        throttling: dict[str, int] = {}
        if self.host.hierarchy("cpu"):
            file = f"{self.path('cpu', container_id)}/cpu.stat"
            throttling = read_flat(file, missing_ok=True)
        limit = read_number(f"{memory_group}/memory.limit_in_bytes")
        pids_limit = None
        if self.host.hierarchy("pids"):
            pids_limit = read_number(f"{self.path('pids', container_id)}/pids.max")
        usages = ""
        if self.host.hierarchy("cpuacct"):
            usages = read_if_there(f"{self.path('cpuacct', container_id)}/cpuacct.usage_percpu")
        read, written = _io_of_processes(self.processes(container_id))
        pressure = self._pressure(container_id)
        return CgroupStats(
            cpu_usage_us=cpu.get("usage_usec", 0),
            cpu_user_us=cpu.get("user_usec", 0),
            cpu_system_us=cpu.get("system_usec", 0),
            cpu_usages_ns=tuple(map(int, usages.split())),
            cpu_periods=throttling.get("nr_periods", 0),
            throttled_periods=throttling.get("nr_throttled", 0),
            throttled_us=throttling.get("throttled_time", 0) // 1000,
            memory_usage_bytes=read_number(f"{memory_group}/memory.usage_in_bytes") or 0,
            memory_peak_bytes=read_number(f"{memory_group}/memory.max_usage_in_bytes"),
            memory_inactive_file_bytes=memory.get("total_inactive_file", 0),
            memory_anonymous_bytes=memory.get("total_rss", 0),
            page_faults=memory.get("total_pgfault", 0),
            major_page_faults=memory.get("total_pgmajfault", 0),
            memory_counters=tuple(memory.items()),
            memory_limit_bytes=None if limit is None or limit >= V1_UNLIMITED else limit,
            oom_kills=self.oom_kills(container_id),
            pids=len(read_all(unified, "cgroup.threads")),
            pids_limit=pids_limit,
            read_bytes=read,
            written_bytes=written,
            cpu_pressure=pressure[0],
            memory_pressure=pressure[1],
            io_pressure=pressure[2],
        )


def _working_set(group: str, usage_file: str, inactive_key: str) -> int:
    inactive = read_flat(f"{group}/memory.stat", missing_ok=True).get(inactive_key, 0)
    return max(0, (read_number(f"{group}/{usage_file}") or 0) - inactive)


def _wait_for_event(events: int, wanted: bytes) -> bool:
    """Wait until the open cgroup.events says *wanted*; False if it does not in time."""
    poll = select.poll()
    poll.register(events, select.POLLPRI)
    deadline = time.monotonic() + FREEZE_TIMEOUT
    while wanted not in os.pread(events, 256, 0):
        left = deadline - time.monotonic()
        if left <= 0:
            return False
        poll.poll(left * 1000)
    return True


def _io_totals(text: str) -> tuple[int, int]:
    totals = {"rbytes": 0, "wbytes": 0}
    for line in text.splitlines():
        for item in line.split()[1:]:
            key, _, value = item.partition("=")
            if key in totals:
                totals[key] += int(value)
    return totals["rbytes"], totals["wbytes"]


def _io_of_processes(pids: Sequence[int]) -> tuple[int, int]:
    """Sum proc_pid_io(5), since v1 counts no write by way of the page cache.

    A process has what its ended children had, once it has waited for them; what a `docker exec`
    did goes away with it.
    """
    totals = {"read_bytes:": 0, "write_bytes:": 0}
    for pid in pids:
        for line in read_if_there(f"/proc/{pid}/io").splitlines():
            name, number = line.split()
            if name in totals:
                totals[name] += int(number)
    return totals["read_bytes:"], totals["write_bytes:"]
