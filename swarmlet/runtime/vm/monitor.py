"""The first process of a container that is a virtual machine. It starts QEMU and relays for it.

To the container's keeper of logs, signals and exits it is the command itself. Execs come to its
socket: each hands over its streams, and waits for the end of what the machine runs for it.

It runs in a clone of the zygote, in the place of execve, like a WebAssembly module. What it loads
it has loaded before the container had a root of its own.
"""

from __future__ import annotations

import fcntl
import json
import marshal
import os
import select
import socket
import struct
import termios
import time

from swarmlet.files.memfd import memory_file
from swarmlet.runtime import channels
from swarmlet.runtime.linux import ALL_SIGNALS, EXIT_FAILED, LaunchError
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.runtime.vm import relay
from swarmlet.runtime.vm.relay import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any

#: Where execs are taken, in QEMU's root.
SOCKET = "/run/keeper"
#: How much is kept of what a machine's kernel and QEMU say, to tell why a machine ended.
SAID_BYTES = 16384
#: Arguments of QEMU that name a descriptor: the port, and the monitor.
WIRE, MONITOR = "{wire}", "{monitor}"
#: Seconds until the command runs: by emulation, on a busy host, it may take one or two minutes.
BOOT_SECONDS = 300.0
#: The exit code of a command whose machine is gone: as after SIGKILL.
EXIT_LOST = 137
#: Signals that are not for the command, or that nobody can hear.
OWN_SIGNALS = {signal.SIGCHLD, signal.SIGPIPE, signal.SIGKILL, signal.SIGSTOP}


class Session:
    """A process in the machine and the one that waits for it: `tell` takes what comes of it."""

    def __init__(self, tell: Callable[[int, bytes], None]) -> None:
        self.tell = tell
        self.code: int | None = None


class Monitor(Relay):
    def __init__(self, wire: int, monitor: int, output: int, address: str) -> None:
        super().__init__(wire)
        self.said = b""
        self.launched = False
        self._monitor = monitor
        self._address = address
        self._ports: set[str] = set()
        self._sessions: dict[int, Session] = {}
        self._last = 0
        self.watch(output, select.POLLIN, lambda _: self._hear(output))
        self.watch(monitor, select.POLLIN, lambda _: self._drop(monitor))

    def add(self, plan: bytes, streams: Sequence[int], tell: Callable[[int, bytes], None]) -> int:
        """Start a process in the machine with *streams*, which are closed at its end."""
        number = self._last
        self._last += 1
        self._sessions[number] = Session(tell)
        self.send(number, relay.START, plan)
        self.send_from(number, 0, streams[0])
        self.write_to(number, 1, streams[1])
        self.write_to(number, 2, streams[2])
        return number

    def end(self, number: int) -> None:
        """Kill what nobody waits for any more."""
        if number in self._sessions:
            self.send(number, relay.SIGNAL, bytes([signal.SIGKILL]))

    def take(self, session: int, kind: int, data: bytes) -> None:
        if kind == relay.PORTS:
            self._open(ports_in(data))
        elif (found := self._sessions.get(session)) is None:
            return
        elif kind == relay.ENDED:
            found.code = data[0]
        else:
            found.tell(kind, data)

    def turn(self, timeout: float | None = None) -> None:
        super().turn(timeout)
        for number, session in list(self._sessions.items()):
            if session.code is not None and self.written(number):
                del self._sessions[number]
                self.close(number)
                session.tell(relay.ENDED, bytes([session.code]))

    def reason(self) -> str:
        """Return the last words of the machine, or of QEMU, before the kernel's own."""
        said = self.said.decode(errors="replace").partition("Kernel panic")[0]
        lines = [line.strip() for line in said.splitlines() if line.strip()]
        return " ".join(lines[-3:])[-600:] or "it said nothing"

    def _drop(self, monitor: int) -> None:
        os.read(monitor, 4096)  # the monitor repeats what it is told

    def _hear(self, output: int) -> None:
        data = os.read(output, 4096)
        self.said = (self.said + data)[-SAID_BYTES:]
        if not data:
            raise ConnectionError("QEMU has ended")

    def _open(self, ports: set[str]) -> None:
        """Have QEMU listen, in the container's network, where the machine does."""
        commands = [f"hostfwd_remove net {port.replace(':', '::')}" for port in self._ports - ports]
        for port in ports - self._ports:
            kind, _, number = port.partition(":")
            commands.append(f"hostfwd_add net {kind}::{number}-{self._address}:{number}")
        self._ports = ports
        os.write(self._monitor, "".join(f"{command}\n" for command in commands).encode())


def ports_in(data: bytes) -> set[str]:
    """Return the ports in *data*, and no other words: the monitor of QEMU takes any command."""
    found = set()
    for word in data.decode(errors="replace").split():
        kind, _, number = word.partition(":")
        if kind in ("tcp", "udp") and number.isascii() and number.isdecimal():
            found.add(f"{kind}:{int(number[:5])}")
    return found


def own_address() -> str:
    """Return the first IPv4 address of this network that others can reach, "" if there is none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                request = struct.pack("256s", name.encode())
                found = fcntl.ioctl(sock.fileno(), 0x8915, request)  # SIOCGIFADDR
                if name != "lo":
                    return socket.inet_ntoa(found[20:24])
    return ""


def run(
    qemu: Sequence[str],
    network: Sequence[str],
    setup: dict[str, Any],
    plan: bytes,
    started: Callable[[], None],
) -> int:
    """Be the container's command, and return its exit code. Raises LaunchError if it cannot start.

    *network* are QEMU's arguments for an interface, if the container has an address. *started* is
    called when the command runs.
    """
    setup["address"] = own_address()
    wire, their_wire = socket.socketpair()
    monitor, their_monitor = socket.socketpair()
    output, their_output = os.pipe()
    arguments = [*qemu, *(network if setup["address"] else ())]
    numbers = {WIRE: str(their_wire.fileno()), MONITOR: str(their_monitor.fileno())}
    for name, number in numbers.items():
        arguments = [argument.replace(name, number) for argument in arguments]
    pid = os.fork()  # noqa: TID251 (a clone of the zygote, which has one thread)
    if pid == 0:
        try:
            null = os.open("/dev/null", os.O_RDWR)
            for fd, target in ((null, 0), (their_output, 1), (their_output, 2)):
                os.dup2(fd, target)
            for end in (their_wire, their_monitor):
                end.set_inheritable(True)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.execv(arguments[0], arguments)
        finally:
            os._exit(EXIT_FAILED)
    for end in (their_wire, their_monitor):
        end.close()
    os.close(their_output)
    keeper = Monitor(wire.fileno(), monitor.fileno(), output, setup["address"])
    try:
        return _serve(keeper, setup, plan, started)
    except ConnectionError:
        text = f"the virtual machine has ended: {keeper.reason()}"
        if not keeper.launched:
            raise LaunchError(0, text) from None
        os.set_blocking(2, True)  # Relay.write_to
        os.write(2, f"{text}\n".encode())
        return EXIT_LOST
    finally:
        os.kill(pid, signal.SIGKILL)


def _serve(keeper: Monitor, setup: dict[str, Any], plan: bytes, started: Callable[[], None]) -> int:
    ended: list[int] = []

    def tell(kind: int, data: bytes) -> None:
        if kind == relay.STARTED:
            keeper.launched = True
            started()
        elif kind == relay.FAILED:
            raise failure_of(data)
        elif kind == relay.ENDED:
            ended.append(data[0])

    keeper.send(0, relay.SETUP, marshal.dumps(setup))
    keeper.add(plan, [os.dup(fd) for fd in range(3)], tell)
    make_raw()
    reader = hear_signals()

    def forward(_: int) -> None:
        for kind, data in signals_in(reader):
            keeper.send(0, kind, data)

    keeper.watch(reader, select.POLLIN, forward)
    listener = channels.Channel()
    listener.bind(SOCKET)
    listener.listen(16)
    keeper.watch(listener.fileno(), select.POLLIN, lambda _: _accept(keeper, listener.accept()))
    deadline = time.monotonic() + BOOT_SECONDS
    while not ended:
        keeper.turn(None if keeper.launched else BOOT_SECONDS)
        if not keeper.launched and time.monotonic() >= deadline:
            text = f"the virtual machine has not booted within {BOOT_SECONDS:g} s"
            raise LaunchError(0, f"{text}: {keeper.reason()}")
    return ended[0]


def hear_signals() -> int:
    """Return a descriptor that tells each signal of this process from now on (signals_in)."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in ALL_SIGNALS - OWN_SIGNALS:
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reader


def signals_in(reader: int) -> Iterator[tuple[int, bytes]]:
    """Yield (kind, data) of the frame for each signal: that of a terminal is its new size."""
    for number in os.read(reader, 64):
        if number == signal.SIGWINCH and os.isatty(0):
            yield relay.SIZE, fcntl.ioctl(0, termios.TIOCGWINSZ, bytes(8))
        else:
            yield relay.SIGNAL, bytes([number])


def make_raw() -> None:
    """Have our terminal, if we have one, pass everything on: the machine has one of its own."""
    if os.isatty(0):
        iflag, _, cflag, lflag, *rest = termios.tcgetattr(0)
        iflag &= ~(termios.ICRNL | termios.INLCR | termios.IGNCR | termios.IXON | termios.ISTRIP)
        lflag &= ~(termios.ECHO | termios.ICANON | termios.ISIG | termios.IEXTEN)
        termios.tcsetattr(0, termios.TCSANOW, [iflag, 0, cflag, lflag, *rest])


def failure_of(data: bytes) -> LaunchError:
    said = json.loads(data)
    return LaunchError(said["errno"], said["text"], said["path"])


# Execs.


def _accept(keeper: Monitor, channel: channels.Channel) -> None:
    """Take an exec: its streams and its plan, then signals and sizes."""
    received: list[int] = []
    for _ in range(4):
        _, fd = channels.recv_fd(channel, 16)
        if fd < 0:  # it was killed
            for fd in received:
                os.close(fd)
            channel.close()
            return
        received.append(fd)
    plan_fd, *streams = received
    with open(plan_fd, "rb") as file:
        file.seek(0)
        plan = file.read()

    def tell(kind: int, data: bytes) -> None:
        with suppress(OSError):
            channel.send(bytes([kind]) + data)
        if kind != relay.STARTED:
            keeper.forget(channel.fileno())
            channel.close()

    number = keeper.add(plan, streams, tell)

    def hear(_: int) -> None:
        data = b""
        with suppress(ConnectionResetError):  # killed before it had read what it was told
            data = channel.recv(64)
        if data:
            keeper.send(number, data[0], data[1:])
        else:
            keeper.end(number)
            keeper.forget(channel.fileno())

    keeper.watch(channel.fileno(), select.POLLIN, hear)


def ask(plan: bytes, started: Callable[[], None]) -> int:
    """Have the machine of this container run one more process, with our streams, to its end."""
    channel = channels.Channel()
    channel.connect(SOCKET)
    plan_fd = memory_file("plan")
    with open(plan_fd, "wb", closefd=False) as file:
        file.write(plan)
    for fd in (plan_fd, 0, 1, 2):
        channels.send_fds(channel, [b"fd"], [fd])
    reader = hear_signals()
    make_raw()
    events = select.poll()
    events.register(channel.fileno(), select.POLLIN)
    events.register(reader, select.POLLIN)
    while True:
        for fd, _ in events.poll():
            if fd == reader:
                for kind, data in signals_in(reader):
                    channel.send(bytes([kind]) + data)
                continue
            data = channel.recv(channels.REPORT_BYTES_MAX)
            if not data:
                raise LaunchError(0, "the virtual machine has ended")
            if data[0] == relay.ENDED:
                return data[1]
            if data[0] == relay.FAILED:
                raise failure_of(data[1:])
            started()
