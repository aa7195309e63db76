"""What a container used: frozen values. Pure."""

from __future__ import annotations

from swarmlet.runtime.values import named_value, value


@value
class Pressure:
    """Percent of the last 10 s in which some, or all, processes waited (PSI)."""

    some_percent: float = 0.0
    full_percent: float = 0.0

    @classmethod
    def parse(cls, text: str) -> Pressure:
        """Read a *.pressure file (Documentation/accounting/psi.rst); "": no pressure."""
        # "some avg10=0.12 avg60=…"
        lines = (line.split() for line in text.splitlines())
        found = {kind: float(last.partition("=")[2]) for kind, last, *_ in lines}
        return cls(found.get("some", 0.0), found.get("full", 0.0))


@named_value
class CgroupStats:
    """Counters of one group since it was made; limits are None where there is none."""

    cpu_usage_us: int
    cpu_user_us: int
    cpu_system_us: int
    cpu_periods: int = 0  # in which it had a limit
    throttled_periods: int
    throttled_us: int
    memory_usage_bytes: int  # with page cache
    memory_peak_bytes: int | None = None  # the most of that; cgroup v2 knows it since Linux 5.19
    memory_inactive_file_bytes: int  # page cache that goes first
    memory_anonymous_bytes: int = 0  # of no file: heaps and stacks
    page_faults: int = 0
    major_page_faults: int = 0  # for which the disk was read
    memory_counters: tuple[tuple[str, int], ...] = ()  # all of memory.stat, by the kernel's names
    memory_limit_bytes: int | None
    oom_kills: int
    pids: int  # threads, as the pids controller counts
    pids_limit: int | None
    read_bytes: int
    written_bytes: int
    cpu_pressure: Pressure
    memory_pressure: Pressure
    io_pressure: Pressure
    #: by processor; none outside a group of cpuacct, which cgroup v2 does not have
    cpu_usages_ns: tuple[int, ...] = ()

    @property
    def memory_bytes(self) -> int:
        """What docker stats shows: usage without the page cache that is easily given back."""
        return max(0, self.memory_usage_bytes - self.memory_inactive_file_bytes)


@value
class InterfaceStats:
    """Counters of a network interface in the container's own namespace."""

    name: str
    received_bytes: int
    received_packets: int
    received_errors: int
    received_dropped: int
    sent_bytes: int
    sent_packets: int
    sent_errors: int
    sent_dropped: int


@value
class ContainerStats:
    """One reading of one container; *read_at* is Unix time.

    *host_cpu_ns* is what all processors of the host have worked since the boot.
    """

    id: str
    read_at: float
    group: CgroupStats
    interfaces: tuple[InterfaceStats, ...]
    host_cpu_ns: int = 0


@value
class ContainerUsage:
    """The few figures that a scrape needs of each container, which cost a fraction of all."""

    id: str
    cpu_usage_us: int
    memory_bytes: int  # as CgroupStats.memory_bytes
    interfaces: tuple[InterfaceStats, ...]


def parse_processors(text: str, ticks_per_second: int) -> int:
    """Return all processors' time by /proc/stat (proc_stat(5)); what guests took is in user's."""
    ticks = [int(part) for part in text.partition("\n")[0].split()[1:9]]
    return sum(ticks) * 1_000_000_000 // ticks_per_second


def parse_interfaces(text: str) -> tuple[InterfaceStats, ...]:
    """Read /proc/PID/net/dev (proc_pid_net(5)); the loopback is left out."""
    interfaces = []
    for line in text.splitlines()[2:]:
        name, _, numbers = line.partition(":")
        values = [int(number) for number in numbers.split()]
        if name.strip() != "lo" and len(values) >= 12:
            interfaces.append(InterfaceStats(name.strip(), *values[0:4], *values[8:12]))
    return tuple(interfaces)
