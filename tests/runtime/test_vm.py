"""A container that is a virtual machine: QEMU's command, both ends of its port, and one whole."""

from __future__ import annotations

import errno
import gzip
import lzma
import os
import secrets
import signal
import socket
import stat
import struct
import subprocess
import sys
import tty
from collections.abc import Iterator
from compression import zstd
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from swarmlet.engine import spec as building
from swarmlet.engine.errors import NOT_EXECUTABLE, NOT_FOUND, command_failure
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.engine.records import ContainerConfig, ContainerRecord, PortRequest
from swarmlet.fields.errors import SpecError
from swarmlet.model import PortConfig, Protocol
from swarmlet.runtime import channels, rootfs
from swarmlet.runtime.child import MASTER
from swarmlet.runtime.external import programs
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.host import Host
from swarmlet.runtime.spec import (
    ContainerSpec,
    Device,
    File,
    Mount,
    Namespaces,
    Process,
    Resources,
    Root,
    User,
)
from swarmlet.runtime.steps import RunMachine, SetDomainname, wire
from swarmlet.runtime.values import changed
from swarmlet.runtime.vm import boot, guest, planning, relay
from swarmlet.runtime.vm import monitor as vm_monitor
from tests.runtime.lab import BUSYBOX, Lab, output, wait_for_output
from tests.runtime.recorder import PLACE

BOOT = planning.Boot("/usr/bin/qemu-system-x86_64", "/state/machines/1", "rdinit=/python", True)
SPEC = ContainerSpec(process=Process(args=("true",)), root=Root(layers=("/layer",)))
#: A kernel package unpacked by hand, for a host that has none of its own.
KERNEL = Path(__file__).parents[2] / "build/machines/kernel"
#: Both ends of a machine's port on this host: `sh` writes, and 20 execs come and go.
ENDS = """
import os, socket, sys
from swarmlet.runtime.host import Host
from swarmlet.runtime.vm import guest, planning, monitor as vm_monitor
from swarmlet.runtime.spec import Process

def plan(command):
    return planning.inner_plan(Process(args=("sh", "-c", command)), Host())

vm_monitor.SOCKET = sys.argv[1]
ours, theirs = socket.socketpair()
if os.fork() == 0:
    ours.close()
    try:
        guest.Guest(theirs.fileno()).serve()
    except ConnectionError:
        os._exit(0)
theirs.close()
monitor, _ = socket.socketpair()
output, _output = os.pipe()

def started():
    if os.fork() == 0:
        for number in range(20):
            assert vm_monitor.ask(plan(f"exit {number}"), lambda: None) == number
        # A file of its own: in a shared pipe its line could come in the middle of a number.
        os.dup2(os.open(f"{sys.argv[1]}.said", os.O_WRONLY | os.O_CREAT), 1)
        vm_monitor.ask(plan("echo exec"), str)
        signals = f"until [ -s {pid} ]; do sleep 0.1; done; kill -USR1 $(cat {pid})"
        vm_monitor.ask(plan(signals), str)
        os._exit(0)

pid = f"{sys.argv[1]}.pid"
command = f"trap 'exit 9' USR1; seq 100000; echo $$ > {pid}"
command += "; while :; do sleep 0.1; done"
relay_end = vm_monitor.Monitor(ours.fileno(), monitor.fileno(), output, "")
setup = {"address": "", "gateway": "", "steps": [], "udp_ports": ()}
setup["sysctls"] = {"net.no_such_setting": "1"}
sys.exit(vm_monitor._serve(relay_end, setup, plan(command), started))
"""


def test_what_qemu_is_told() -> None:
    limits = Resources(memory_bytes=512 << 20, cpu_quota_us=150_000)
    spec = changed(SPEC, resources=limits)
    last = planning.launch(spec, planning.surrounding(spec, BOOT), Host(), PLACE, None, BOOT)[-1]
    assert isinstance(last, RunMachine)
    told = " ".join(last.qemu)
    assert "-accel tcg" in told
    assert f"-m {512 - planning.QEMU_MEMORY} -smp 2" in told
    processor = changed(BOOT, emulated=False)
    assert "-accel kvm -cpu host" in " ".join(planning.qemu(processor, 512, 1))
    around = planning.surrounding(changed(SPEC, resolv_conf="nameserver 127.0.0.11\n"), processor)
    assert (around.devices, around.resolv_conf) == ((planning.KVM,), "nameserver 192.0.0.2\n")


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"namespaces": Namespaces(pid="host")}, "namespaces.pid"),
        ({"namespaces": Namespaces(network="host")}, "namespaces.network"),
        ({"namespaces": Namespaces(user="private")}, "namespaces.user"),
        ({"devices": (Device(path="/dev/x", type="c"),)}, "devices"),
    ],
)
def test_what_a_machine_cannot_have(fields: dict[str, object], path: str) -> None:
    with pytest.raises(SpecError) as refused:
        planning.check(changed(SPEC, **fields))
    assert refused.value.path == path


def test_what_is_missing_is_said(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    if os.uname().machine == "x86_64":
        with pytest.raises(SpecError, match="install the package qemu-system-x86"):
            programs.find_qemu(emulated=True)
    with pytest.raises(SpecError, match="no kernel that can use virtio and 9p; install one"):
        boot.find_kernel([tmp_path])


def test_modules_of_the_kernel_are_unpacked(tmp_path: Path) -> None:
    data = bytes(range(256)) * 100
    # As `zstd` writes from a pipe: the size is not in the frame.
    writer = zstd.ZstdCompressor()
    zst = writer.compress(data) + writer.flush()
    packed = {"ko": data, "ko.gz": gzip.compress(data), "ko.xz": lzma.compress(data), "ko.zst": zst}
    for suffix, content in packed.items():
        file = tmp_path / f"9p.{suffix}"
        file.write_bytes(content)
        assert boot.unpacked(file) == data


def test_an_archive_is_one_to_other_programs(tmp_path: Path) -> None:
    entries = [
        boot.Entry("/a/b/file", stat.S_IFREG | 0o640, b"text"),
        boot.Entry("/a/link", stat.S_IFLNK | 0o777, b"b/file"),
    ]
    command = [str(BUSYBOX), "cpio", "-id"]
    subprocess.run(command, input=boot.archive(entries), cwd=tmp_path, check=True)
    assert (tmp_path / "a/link").read_text() == "text"
    assert stat.S_IMODE((tmp_path / "a/b/file").stat().st_mode) == 0o640


def test_what_a_machine_boots_is_on_the_disk_before_it_has_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}")))
    monkeypatch.setattr(boot, "find_kernel", lambda _: (Path(__file__), []))
    monkeypatch.setattr(boot, "listed", lambda: boot.Listing({}, []))
    monkeypatch.setattr(boot, "contents", lambda *_: [])
    boot.made(tmp_path)
    assert synced == [str(tmp_path / name) for name in ("new/kernel", "new/initrd", "new", "")]


@pytest.mark.parametrize("name", [boot.KERNEL, boot.INITRD])
def test_what_a_machine_boots_is_made_again_when_it_has_rotted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(boot, "find_kernel", lambda _: (Path(__file__), []))
    monkeypatch.setattr(boot, "listed", lambda: boot.Listing({}, []))
    monkeypatch.setattr(boot, "contents", lambda *_: [])
    path = boot.made(tmp_path)[0] / name
    whole = path.read_bytes()
    path.write_bytes(whole[:-1] + b"?")
    assert (boot.made(tmp_path)[0] / name).read_bytes() == whole
    monkeypatch.delattr(boot, "contents")  # a whole one is not made again
    boot.made(tmp_path)


def test_ports_that_others_can_reach(tmp_path: Path) -> None:
    lines = [
        "0: 00000000:0050 00000000:0000 0A",
        "1: 0100007F:0051 00000000:0000 0A",
        "2: 00000000:0052 01010101:0052 01",
    ]
    (tmp_path / "tcp").write_text("\n".join(["header", *lines]))
    (tmp_path / "udp").write_text("header\n0: 00000000:0035 0:0 07\n1: 00000000:C000 0:0 07")
    assert guest.listened({53, 47808}, str(tmp_path)) == {"tcp:80", "udp:53"}
    assert guest.listened({0xC000}, str(tmp_path)) == {"tcp:80", "udp:53", "udp:49152"}


def setup_of(spec: ContainerSpec) -> dict[str, Any]:
    last = planning.launch(spec, planning.surrounding(spec, BOOT), Host(), PLACE, None, BOOT)[-1]
    assert isinstance(last, RunMachine)
    return last.setup


def test_a_module_is_refused_before_the_machine_boots() -> None:
    with pytest.raises(SpecError, match="cannot run WebAssembly"):
        setup_of(changed(SPEC, process=Process(args=("/app.wasm",))))


def test_a_machine_is_told_its_published_and_exposed_udp_ports() -> None:
    ports = (PortRequest(target=47808, protocol="udp"), PortRequest(target=40000))
    config = ContainerConfig(
        image="", command=("true",), ports=ports, exposed=("50000-50001/udp", "50002")
    )
    record = ContainerRecord(id="c", name="c", created_at=0, config=config, image="", image_id="")
    around = building.SpecInputs(
        layers=("/layer",),
        netns="private",
        addresses=(),
        resolver="",
        host_name="box",
        host=HostFiles(),
        published=(PortConfig(target=51820, protocol=Protocol.UDP), PortConfig(target=51821)),
    )
    assert building.build(record, around).udp_ports == ()
    spec = building.build(record, replace(around, runtime="vm"))
    assert setup_of(spec)["udp_ports"] == (47808, 50000, 50001, 51820)


def test_the_kernel_of_a_machine_gets_the_sysctls_and_the_domain() -> None:
    own = {"net.core.somaxconn": "99"}
    setup = setup_of(changed(SPEC, sysctls=own, joins_network=True, domainname="plant"))
    assert own.items() <= setup["sysctls"].items()
    assert setup["sysctls"]["net.ipv4.ip_unprivileged_port_start"] == "0"
    assert wire([SetDomainname("plant")])[0] in setup["steps"]


def test_a_tmpfs_is_mounted_in_the_machine() -> None:
    def steps(target: str) -> list[Any]:
        tmpfs = Mount(target=target, type="tmpfs", size_bytes=12345)
        return list(setup_of(changed(SPEC, mounts=(tmpfs,)))["steps"])

    (last,) = [step for step in steps("/dev/shm") if "size=12345" in repr(step)]
    assert "/dev/shm" in repr(last)
    assert "size=12345" in repr(steps("/run"))


@pytest.fixture
def terminal() -> Iterator[tuple[int, int]]:
    """Its master and its slave."""
    ends = os.openpty()
    yield ends
    for fd in ends:
        os.close(fd)


def test_a_terminal_that_nobody_reads_holds_up_nothing_else(terminal: tuple[int, int]) -> None:
    master, slave = terminal
    tty.setraw(slave)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        end = relay.Relay(ours.fileno())
        end.write_to(0, 0, master)
        end.sinks[0, 0].data += bytes(relay.WINDOW)
        # A write that waits for room would be the end of this test, too.
        assert not os.get_blocking(master)
        for _ in range(relay.WINDOW // relay.PIECE_BYTES):
            end._write(0, 0)
        assert not end.written(0)


def test_sigwinch_is_a_signal_unless_the_terminal_has_another_size(
    terminal: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "isatty", lambda _: False)
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb", buffering=0) as heard:
        heard.write(bytes([signal.SIGWINCH]))
        assert list(vm_monitor.signals_in(reader)) == [(relay.SIGNAL, bytes([signal.SIGWINCH]))]
    killed: list[tuple[int, int]] = []
    monkeypatch.setattr(os, "kill", lambda *given: killed.append(given))
    machine = guest.Guest.__new__(guest.Guest)  # a whole one would take this process's signals
    machine._pids, machine._terminals = {0: 7}, {0: terminal[0]}
    size = struct.pack("HHHH", 24, 80, 0, 0)
    machine.take(0, relay.SIZE, size)
    assert (os.get_terminal_size(terminal[1]), killed) == ((80, 24), [])
    machine.take(0, relay.SIZE, size)
    assert killed == [(7, signal.SIGWINCH)]


def test_a_size_may_come_for_a_terminal_that_its_process_has_closed() -> None:
    machine = guest.Guest.__new__(guest.Guest)
    (ours, theirs), (child, channel) = socket.socketpair(), channels.pair()
    with ours, theirs, child:
        relay.Relay.__init__(machine, ours.fileno())
        machine._pids, machine._terminals, machine._ended = {}, {}, {1: 0}
        ends = os.openpty()
        channels.send_fds(child, [MASTER], ends[:1])
        for fd in ends:
            os.close(fd)
        with channel:
            machine._hear(1, channel)
        machine.turn()
        machine.take(1, relay.SIZE, struct.pack("HHHH", 24, 80, 0, 0))
        machine._finish(1, 0)


@pytest.mark.parametrize("sent", [0, 2, 4])
def test_an_exec_that_is_killed_at_its_start_does_not_end_the_machine(sent: int) -> None:
    (wire_, machine), (monitor, output_) = socket.socketpair(), socket.socketpair()
    ours, theirs = channels.pair()
    with wire_, machine, monitor, output_, ours, open(os.devnull, "r+b") as null:
        end = vm_monitor.Monitor(wire_.fileno(), monitor.fileno(), output_.fileno(), "")
        for _ in range(sent):
            channels.send_fds(theirs, [b"fd"], [null.fileno()])
        theirs.shutdown(socket.SHUT_WR)
        vm_monitor._accept(end, ours)
        end.take(0, relay.STARTED, b"")  # which it never reads
        theirs.close()
        end.turn(0)
        end.close(0)
        wire_.close()
        killed = relay.HEADER.pack(0, relay.SIGNAL, 1) + bytes([signal.SIGKILL])
        assert (killed in machine.recv(4096)) == (sent == 4)


def test_qemu_has_as_little_of_proc_as_any_container_whatever_the_machine_may() -> None:
    spec = changed(SPEC, masked_paths=(), readonly_paths=())
    hidden = rootfs.hidden(SPEC.masked_paths, SPEC.readonly_paths)
    assert planning.qemu_root(spec, planning.surrounding(spec, BOOT))[-len(hidden) :] == hidden


def test_a_machine_has_no_words_for_the_monitor() -> None:
    said = b"tcp:80 udp:53 tcp:1;quit quit tcp:81\nquit tcp: \xff:1 tcp:+5"
    assert vm_monitor.ports_in(said) == {"tcp:80", "udp:53", "tcp:81"}


@pytest.mark.level4
def test_both_ends_of_the_port(tmp_path: Path) -> None:
    command = [sys.executable, "-c", ENDS, str(tmp_path / "keeper")]
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 9, done.stderr
    assert (tmp_path / "keeper.said").read_text() == "exec\n"
    assert done.stdout.splitlines() == [str(n) for n in range(1, 100001)]


@pytest.fixture
def networks() -> Iterator[tuple[str, str]]:
    """Two network namespaces with a cable between them: 10.9.0.1 and 10.9.0.2."""
    names = [f"vm{secrets.token_hex(3)}" for _ in range(2)]

    def ip(words: str) -> None:
        subprocess.run(["ip", *words.split()], check=True)

    try:
        for name in names:
            ip(f"netns add {name}")
        ip(f"-n {names[0]} link add eth0 type veth peer name eth0 netns {names[1]}")
        for index, name in enumerate(names, 1):
            ip(f"-n {name} address add 10.9.0.{index}/24 dev eth0")
            ip(f"-n {name} link set eth0 up")
            ip(f"-n {name} link set lo up")
        yield names[0], names[1]
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "delete", name], check=False)


@pytest.mark.parametrize(
    ("text", "code"),
    [("unable to find user anna", NOT_EXECUTABLE), ('command "no" not found', NOT_FOUND)],
)
def test_what_a_machine_misses_is_not_always_the_command(text: str, code: int) -> None:
    said, found = command_failure(RuntimeFailure("c", text, "execute", errno.ENOENT))
    assert (found, "executable file" in said) == (code, code == NOT_FOUND)


@pytest.mark.level6
async def test_a_machine_is_a_container(lab: Lab, networks: tuple[str, str]) -> None:
    """Boots a kernel by emulation: half a minute. CI has no such kernel."""
    state = lab.state_dir / "machines"
    state.mkdir(parents=True)
    (state / "kernel").symlink_to(KERNEL)
    try:
        boot.find_kernel([state / "kernel", Path("/")])
    except SpecError:
        pytest.skip(f"unpack a package linux-image-… with `dpkg -x` into {KERNEL}, and run depmod")
    command = """trap 'echo bye; exit 9' WINCH; cat /run/secret
        mkfifo /run/pipe && touch /run/data/made
        nc -l -p 80 -e echo served & echo ready; while :; do sleep 0.1; done"""
    inside, outside = networks
    spec = lab.spec(
        *("sh", "-c", command),
        runtime="vm-emulated",
        stop_signal="SIGWINCH",
        sysctls={"net.core.somaxconn": "99"},
        files=(File(path="/run/secret", content=b"secret\n"),),
        mounts=(
            Mount(target="/dev/shm", type="tmpfs", size_bytes=12 << 20),
            Mount(target="/run", type="tmpfs"),
            Mount(target="/run/data", source=str(lab.base / "data"), type="volume"),
        ),
        namespaces=Namespaces(network=f"/run/netns/{inside}"),
        resources=Resources(memory_bytes=300 << 20),
    )
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", spec, start=True)
        await wait_for_output(supervisor, "c", "ready")
        assert (lab.base / "data/made").exists()
        asked = ["ip", "netns", "exec", outside, "busybox", "nc", "10.9.0.1", "80"]
        with trio.fail_after(60):
            while True:  # it is open for others a moment after the machine listens
                said = await trio.run_process(asked, capture_stdout=True, check=False)
                if said.stdout:
                    break
        assert said.stdout == b"served\n"
        script = "echo $(id -un; cd /proc/sys/net; cat core/somaxconn ipv4/ip_unpriv*"
        script += "; stat -fc %b /dev/shm); exit 3"
        process = lab.spec("sh", "-c", script, user=User(user="app")).process
        session = await supervisor.exec("c", process)
        assert session.stdout is not None
        assert (await session.wait()).code == 3
        assert (await session.stdout.receive_some()).splitlines()[0] == b"app 99 0 3072"
        assert (await supervisor.stop("c", grace=30)).code == 9
        assert await output(supervisor, "c") == "secret\nready\nbye\n"
        await supervisor.remove("c")
