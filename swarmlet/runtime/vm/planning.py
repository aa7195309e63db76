"""Plans a container that is a virtual machine, and QEMU's command line."""

from __future__ import annotations

import logging
import marshal
import re
from pathlib import Path

import trio

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import defaults, rootfs
from swarmlet.runtime import plan as own
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.defaults import EMULATED
from swarmlet.runtime.external.programs import find_qemu
from swarmlet.runtime.host import Host
from swarmlet.runtime.makers import Own, Zygote
from swarmlet.runtime.mounts import CGROUPS, SAFE, Groups, attributes_of, mounted
from swarmlet.runtime.plan import Plan
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import (
    ContainerSpec,
    Device,
    Namespaces,
    Process,
    Seccomp,
    validate,
    validate_process,
)
from swarmlet.runtime.steps import (
    AskMachine,
    BirthStep,
    CloneTree,
    EnsureDirectory,
    JoinCgroup,
    LaunchStep,
    LoadMonitor,
    LoopbackUp,
    MakeFolder,
    MakeLink,
    MakeRootReadonly,
    Mount,
    NewSession,
    OpenTerminal,
    PivotRoot,
    PlaceTree,
    RunMachine,
    SetDomainname,
    SetHostname,
    SetOomScore,
    SetSysctl,
    SetTree,
    Unshare,
    WriteSecret,
    wire,
)
from swarmlet.runtime.validation import is_system_of_host
from swarmlet.runtime.values import changed, value
from swarmlet.runtime.vm.boot import INITRD, KERNEL, made
from swarmlet.runtime.vm.guest import IMAGE, PORT
from swarmlet.runtime.vm.monitor import MONITOR, SOCKET, WIRE

logger = logging.getLogger(__name__)

#: The net between the machine and QEMU, of which nobody else sees anything (RFC 7335).
NET, GATEWAY, RESOLVER = "192.0.0.0/29", "192.0.0.1", "192.0.0.2"
#: MiB of a machine without a limit; what of a limit is QEMU's own; the least that is left.
MEMORY, QEMU_MEMORY, MEMORY_MIN = 512, 96, 128
KVM = Device(path="/dev/kvm", type="c", major=10, minor=232, mode=0o600)
#: What QEMU's root has of the host's, besides /usr: the usual links into it.
LINKS = ("bin", "lib", "lib64", "sbin")


@value
class Boot:
    """What a machine boots: made by boot.py in *folder*, with *arguments* for the kernel."""

    program: str  # QEMU
    folder: str
    arguments: str
    emulated: bool


def plan(
    spec: ContainerSpec, host: Host, driver: Driver, place: Place, filter_: bytes | None, boot: Boot
) -> Plan:
    """Return the plan for *spec*; *filter_* is the default one, for QEMU. Raises SpecError."""
    validate(spec)
    check(spec)
    around = surrounding(spec, boot)
    return Plan(
        prepare=tuple(own.prepare(around, driver, place)),
        clone=own.clone(around, place),
        birth=tuple(birth(spec, around, host, driver, place, boot)),
        launch=tuple(launch(spec, around, host, place, filter_, boot)),
    )


def check(spec: ContainerSpec) -> None:
    """Raise SpecError for what a machine cannot have."""
    if spec.own_users:
        raise SpecError("namespaces.user", "a virtual machine has its own users; use host")
    for name in ("pid", "ipc", "uts"):
        if getattr(spec.namespaces, name) != "private":
            raise SpecError(f"namespaces.{name}", "a virtual machine can only have its own")
    if spec.namespaces.network == "host":
        raise SpecError("namespaces.network", "a virtual machine cannot have the host's")
    if spec.devices:
        text = "a virtual machine has none of the host's; leave out --device, --gpus, --privileged"
        raise SpecError("devices", text)
    if any(map(is_system_of_host, spec.mounts)):
        raise SpecError("mounts", "a virtual machine has its own /dev, /sys and /proc")


def surrounding(spec: ContainerSpec, boot: Boot) -> ContainerSpec:
    """Return the container around the machine: as confined as any, whatever the machine may do."""
    process = spec.process
    return changed(
        spec,
        process=Process(
            args=(boot.program,),
            terminal=process.terminal,
            console_rows=process.console_rows,
            console_columns=process.console_columns,
            stdin=process.stdin,
            oom_score_adj=process.oom_score_adj,
        ),
        resolv_conf=spec.resolv_conf and inner_resolver(spec.resolv_conf),
        devices=() if boot.emulated else (KVM,),
        device_rules=(),
        seccomp=Seccomp(),
        writable_system=False,
    )


def inner_resolver(text: str) -> str:
    """Return resolv.conf for the machine, to which this network's 127.0.0.11 is RESOLVER."""
    return re.sub(r"(?m)^nameserver\s+127\..*", f"nameserver {RESOLVER}", text)


def birth(
    spec: ContainerSpec,
    around: ContainerSpec,
    host: Host,
    driver: Driver,
    place: Place,
    boot: Boot,
) -> list[BirthStep]:
    """As plan.birth; but what lies in the image's root is only what the machine may see."""
    joined = tuple(driver.joins(place.id, spec.resources))
    steps: list[BirthStep] = [JoinCgroup(path) for path in joined]
    steps += [LoadMonitor(), Unshare(linux.CLONE_NEWCGROUP), NewSession(host.keyrings)]
    steps += [
        rootfs.stdio(spec, place),
        SetOomScore(spec.process.oom_score_adj),
    ]
    groups = Groups(host, joined, True, False)
    steps += rootfs.host_trees(around, place, groups)
    for slot, path in (("usr", "/usr"), ("boot", boot.folder)):
        steps.append(CloneTree(slot, path, recursive=False))
        readonly = linux.MOUNT_ATTR_RDONLY | attributes_of(linux.MS_NOSUID | linux.MS_NODEV)
        steps.append(SetTree(slot, readonly, linux.MS_PRIVATE, recursive=False))
    steps += rootfs.secrets(around, place)
    steps += [SetSysctl(name, text) for name, text in own.sysctls_of(around).items()]
    mount_root, root = rootfs.root(around, place)
    steps += [mount_root, PivotRoot(root)]
    for mount in rootfs.user_mounts(around, place):
        steps += mounted(mount, groups)
    steps += rootfs.inner_settings(spec.process, spec.namespaces, spec.hostname, spec.domainname)
    # The machine mounts on them, and cannot make them if the root is read-only.
    steps += [EnsureDirectory(f"/{name}", 0o755) for name in ("proc", "sys", "dev")]
    if spec.root.readonly:
        steps.append(MakeRootReadonly())
    return steps + qemu_root(spec, around)


def qemu_root(spec: ContainerSpec, around: ContainerSpec) -> list[BirthStep]:
    """Put a root for QEMU around the image's, which is /image there. It is made on /dev."""
    steps: list[BirthStep] = [
        CloneTree(IMAGE, "/", recursive=True),
        Mount("tmpfs", "/dev", "tmpfs", linux.MS_NOSUID, "mode=755,size=4m"),
    ]
    for name in (IMAGE, "usr", "boot"):
        steps += [MakeFolder(f"/dev/{name}", 0o755), PlaceTree(name, f"/dev/{name}")]
    steps += [MakeFolder(f"/dev/{name}", 0o755) for name in ("proc", "dev", "etc", "run", "tmp")]
    steps += [MakeLink(f"/dev/{name}", f"usr/{name}") for name in LINKS]
    steps.append(PivotRoot("/dev"))
    steps += [Mount("proc", "/proc", "proc", SAFE), MakeFolder("/dev/pts", 0o755)]
    flags = linux.MS_NOSUID | linux.MS_NOEXEC
    steps.append(Mount("devpts", "/dev/pts", "devpts", flags, "newinstance,ptmxmode=0666"))
    steps += rootfs.devices(around.devices, own_users=False)
    if spec.resolv_conf:
        # QEMU asks the servers that it finds there for the machine.
        steps.append(WriteSecret("/etc/resolv.conf", spec.resolv_conf.encode(), 0, 0, 0o644))
    if spec.process.terminal:
        rows, columns = spec.process.console_rows, spec.process.console_columns
        steps.append(OpenTerminal(rows, columns, console=False))
    return steps + rootfs.hidden(defaults.MASKED_PATHS, defaults.READONLY_PATHS)


def launch(
    spec: ContainerSpec,
    around: ContainerSpec,
    host: Host,
    place: Place,
    filter_: bytes | None,
    boot: Boot,
) -> list[LaunchStep]:
    limits = spec.resources
    memory = MEMORY
    if limits.memory_bytes is not None:
        memory = (limits.memory_bytes >> 20) - QEMU_MEMORY
        if memory < MEMORY_MIN:
            text = f"a virtual machine needs {MEMORY_MIN + QEMU_MEMORY} MiB or more"
            raise SpecError("resources.memory_bytes", text)
    cpus = -(-(limits.cpu_quota_us or limits.cpu_period_us) // limits.cpu_period_us)
    setup = {
        "gateway": GATEWAY,
        "steps": wire(inner_birth(spec, host, place)),
        # The machine's kernel is its own, whoever else is in the network around it.
        "sysctls": own.sysctls_of(changed(spec, joins_network=False)),
        "udp_ports": spec.udp_ports,
    }
    last = RunMachine(
        qemu(boot, memory, cpus), network(), setup, inner_plan(spec.process, host), filter_
    )
    return [*own.launch(around.process, host, filter_)[:-1], last]


def exec_plan(
    process: Process,
    spec: ContainerSpec,
    host: Host,
    driver: Driver,
    place: Place,
    filter_: bytes | None,
) -> tuple[list[BirthStep], list[LaunchStep]]:
    """Return birth and launch of what has the machine of *spec* run *process*."""
    validate_process(process)
    around = Process(
        args=(SOCKET,),
        terminal=process.terminal,
        console_rows=process.console_rows,
        console_columns=process.console_columns,
    )
    joins = driver.joins(place.id, spec.resources)
    birth = [LoadMonitor(), *own.entry(around, spec.namespaces, host, joins)]
    last = AskMachine(inner_plan(process, host), filter_)
    return birth, [*own.launch(around, host, filter_)[:-1], last]


# In the machine.


def inner_birth(spec: ContainerSpec, host: Host, place: Place) -> list[BirthStep]:
    """Return what the kernel of the machine has for every container."""
    groups = Groups(host, (), True, False)
    steps: list[BirthStep] = []
    for mount in rootfs.system_mounts(changed(spec, namespaces=Namespaces(), shm_of="")):
        if mount.fstype not in CGROUPS:
            steps += mounted(mount, groups)
    steps += inner_mounts(spec, place, groups)
    steps += rootfs.devices((), own_users=False)
    steps += [SetHostname(spec.hostname)] if spec.hostname else []
    steps += [SetDomainname(spec.domainname)] if spec.domainname else []
    return [*steps, LoopbackUp()]


def inner_mounts(spec: ContainerSpec, place: Place, groups: Groups) -> list[BirthStep]:
    """Give the machine each tmpfs as its own: over 9p QEMU refuses sockets and named pipes.

    That may cover other mounts, so all are put in their places again, but for those below the
    machine's own /dev, /proc and /sys.
    """
    asked = rootfs.user_mounts(spec, place)
    if all(mount.bind for mount in asked):
        return []
    system = "/dev/", "/proc/", "/sys/"
    asked = [mount for mount in asked if not (mount.bind and mount.target.startswith(system))]
    steps: list[BirthStep] = [CloneTree(m.slot, m.target, recursive=False) for m in asked if m.bind]
    for mount in asked:
        steps += mounted(mount, groups)
    return [*steps, EnsureDirectory(spec.process.cwd, 0o755)]


def inner_plan(process: Process, host: Host) -> bytes:
    """Return the launch of *process* as guest.py takes it; the machine is its confinement."""
    if own.module_paths(process):
        raise SpecError("runtime", "a virtual machine cannot run WebAssembly; leave out --runtime")
    inner = changed(process, init=False, apparmor=defaults.UNCONFINED, landlock=())
    steps: list[BirthStep | LaunchStep] = [NewSession(False)]
    if process.terminal:
        steps.append(OpenTerminal(process.console_rows, process.console_columns, console=False))
    steps += own.launch(inner, host, None)
    return marshal.dumps({"steps": wire(steps), "terminal": process.terminal})


# QEMU.


def qemu(boot: Boot, memory: int, cpus: int) -> tuple[str, ...]:
    """Return the command for a machine with *memory* MiB."""
    devices = (
        f"virtio-9p-pci,fsdev=image,mount_tag={IMAGE}",
        "virtio-serial-pci",
        f"virtserialport,chardev=wire,name={PORT}",
    )
    return (
        boot.program,
        *("-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"),
        *("-accel", "tcg,tb-size=32" if boot.emulated else "kvm"),
        *("-cpu", "max" if boot.emulated else "host"),
        *("-machine", "pc", "-m", str(memory), "-smp", str(cpus)),
        *("-kernel", f"/boot/{KERNEL}", "-initrd", f"/boot/{INITRD}"),
        *("-append", f"console=ttyS0 quiet panic=-1 {boot.arguments}"),
        *("-chardev", "stdio,id=console,signal=off", "-serial", "chardev:console"),
        # Owners and rights of files are those that they have on the disk.
        *("-fsdev", f"local,id=image,path=/{IMAGE},security_model=passthrough,multidevs=remap"),
        *("-chardev", f"socket,id=wire,fd={WIRE}"),
        *("-chardev", f"socket,id=monitor,fd={MONITOR}", "-mon", "chardev=monitor,mode=readline"),
        *(word for device in devices for word in ("-device", device)),
        *("-sandbox", "on,spawn=deny"),
    )


def network() -> tuple[str, ...]:
    """Return what is added for a card: the machine's connections are QEMU's, in its network."""
    net = f"user,id=net,net={NET},host={GATEWAY},dns={RESOLVER},dhcpstart=192.0.0.3"
    return ("-netdev", net, "-device", "virtio-net-pci,netdev=net,romfile=")


# The `Maker` of containers that are virtual machines: swarmlet's own way, with other plans.


class Machines(Own):
    def __init__(self, zygote: Zygote, name: str) -> None:
        super().__init__(zygote)
        self._emulated = name == EMULATED

    async def plan(self, spec: ContainerSpec, place: Place) -> Plan:
        program = find_qemu(emulated=self._emulated)
        if self._emulated:
            logger.warning("virtual machine without KVM: it is emulated, and slow id=%s", place.id)
        state = Path(place.state).parent.parent / "machines"
        folder, arguments = await trio.to_thread.run_sync(made, state)
        boot = Boot(program, str(folder), arguments, self._emulated)
        host, driver = self._zygote.host, self._zygote.driver
        return plan(spec, host, driver, place, await self._default_filter(spec), boot)

    async def _default_filter(self, spec: ContainerSpec) -> bytes | None:
        """Return the filter around QEMU; in the machine there is none."""
        return await self._filter(changed(spec, seccomp=Seccomp()), Process(args=("qemu",)))

    async def _exec_steps(
        self, spec: ContainerSpec, process: Process, place: Place
    ) -> tuple[list[BirthStep], list[LaunchStep]]:
        host, driver = self._zygote.host, self._zygote.driver
        filter_ = await self._default_filter(spec)
        return exec_plan(process, spec, host, driver, place, filter_)
