"""The first process of a virtual machine: boots into the image and starts processes there.

It is to the machine what the zygote is to the host: each process is a fork that does the steps of
its launch (launcher.py), and says in the same words why one failed. monitor.py asks for them.

Stdlib only, and few of its modules: with the interpreter they are all that the machine boots.
"""

from __future__ import annotations

import _socket
import fcntl
import marshal
import os
import select
import struct
import sys
import termios
import time

from swarmlet.runtime import channels, syscalls
from swarmlet.runtime.child import MASTER, Child
from swarmlet.runtime.defaults import MACHINE_IMAGE
from swarmlet.runtime.linux import Linux
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.runtime.vm import relay
from swarmlet.runtime.vm.relay import Relay

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: Of the machine's port, and of the tag of the file system.
PORT, IMAGE = "swarmlet", MACHINE_IMAGE
MODULES = "/modules"
#: More than a request of 9p carries on most kernels; the other side takes what it can.
MOUNT_DATA = "trans=virtio,version=9p2000.L,msize=512000,cache=mmap"
#: Seconds between two looks at which ports are listened on.
LOOK_AGAIN = 0.25
#: Client sockets of UDP are bound like servers, to ports from here on.
EPHEMERAL_MIN = 32768

# <linux/rtnetlink.h>, <linux/if_addr.h>
RTM_NEWLINK, RTM_NEWADDR, RTM_NEWROUTE = 16, 20, 24
REQUEST_ACK, CREATE = 0x5, 0x400
IFA_ADDRESS, IFA_LOCAL = 1, 2
RTA_DST, RTA_OIF, RTA_GATEWAY = 1, 4, 5


class Guest(Relay):
    def __init__(self, wire: int) -> None:
        super().__init__(wire)
        self._pids: dict[int, int] = {}  # by session
        self._terminals: dict[int, int] = {}  # masters, by session
        self._ended: dict[int, int] = {}  # exit codes of those whose output is not all sent
        self._ports = ""
        self._udp_ports: set[int] = set()
        self._listening = False
        self._wake, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self.watch(self._wake, select.POLLIN, self._reap)

    def serve(self) -> None:
        looked = 0.0
        while True:
            self.turn(LOOK_AGAIN if self._listening else None)
            for session, code in list(self._ended.items()):
                self._finish(session, code)
            if self._listening and time.monotonic() - looked >= LOOK_AGAIN:
                looked = time.monotonic()
                self._look_at_ports()

    def take(self, session: int, kind: int, data: bytes) -> None:
        if kind == relay.SETUP:
            self._set_up(marshal.loads(data))
        elif kind == relay.START:
            self._start(session, marshal.loads(data))
        elif kind == relay.SIGNAL and session in self._pids:
            with suppress(ProcessLookupError):
                os.kill(self._pids[session], data[0])
        elif kind == relay.SIZE and session in self._terminals:
            if fcntl.ioctl(self._terminals[session], termios.TIOCGWINSZ, bytes(8)) != data:
                fcntl.ioctl(self._terminals[session], termios.TIOCSWINSZ, data)
            else:  # no new size: somebody sent the signal, as to stop httpd
                self.take(session, relay.SIGNAL, bytes([signal.SIGWINCH]))

    def _set_up(self, wanted: dict[str, Any]) -> None:
        """Have the network and the kernel's file systems; what goes wrong is the machine's end."""
        if wanted["address"]:
            bring_up(wanted["address"], wanted["gateway"])
            self._listening = True
        self._udp_ports = set(wanted["udp_ports"])
        ours, _ = channels.pair()
        child = Child(Linux(), ours)
        for name, parameters in wanted["steps"]:
            getattr(child, name)(*parameters)
        for name, value in wanted["sysctls"].items():
            # The host's kernel took it. This one may lack its module or its interface.
            with suppress(OSError):
                child.set_sysctl(name, value)

    def _start(self, session: int, wanted: dict[str, Any]) -> None:
        ours, theirs = channels.pair()
        pipes = [] if wanted["terminal"] else [os.pipe2(os.O_CLOEXEC) for _ in range(3)]
        streams = [pipes[0][0], pipes[1][1], pipes[2][1]] if pipes else []
        pid = os.fork()  # noqa: TID251 (a machine's first process, with one thread)
        if pid == 0:
            syscalls.reset_signals()
            child = Child(Linux(), theirs, streams=streams)
            child.perform(wanted["steps"])
            os._exit(127)
        self._pids[session] = pid
        theirs.close()
        for fd in streams:
            os.close(fd)
        if pipes:
            self.write_to(session, 0, pipes[0][1])
            self.send_from(session, 1, pipes[1][0])
            self.send_from(session, 2, pipes[2][0])
        self.watch(ours.fileno(), select.POLLIN, lambda _: self._hear(session, ours))

    def _hear(self, session: int, channel: channels.Channel) -> None:
        """Take what a child says before its command is executed, as the zygote does."""
        data, master = channels.recv_fd(channel, channels.REPORT_BYTES_MAX)
        if data == MASTER:
            self._terminals[session] = os.dup(master)  # its streams may end before its process
            self.write_to(session, 0, os.dup(master))
            self.send_from(session, 1, master)
            return
        self.forget(channel.fileno())
        channel.close()
        self.send(session, relay.FAILED if data else relay.STARTED, data)

    def _reap(self, _: int) -> None:
        os.read(self._wake, 4096)
        sessions = {pid: session for session, pid in self._pids.items()}
        with suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                if (session := sessions.get(pid)) is not None:
                    code = os.waitstatus_to_exitcode(status)
                    del self._pids[session]
                    self._ended[session] = 128 - code if code < 0 else code

    def _finish(self, session: int, code: int) -> None:
        """Tell the end of a process when all that it wrote is sent; others may write on."""
        for key, source in self.sources.items():
            if key[0] == session and source.waiting():
                return
        del self._ended[session]
        if session in self._terminals:
            os.close(self._terminals.pop(session))
        self.close(session)
        if session == 0 and os.getpid() == 1:  # never on a host
            with suppress(ProcessLookupError):
                os.kill(-1, signal.SIGKILL)
            os.sync()
        self.send(session, relay.ENDED, bytes([code]))

    def _look_at_ports(self) -> None:
        ports = " ".join(sorted(listened(self._udp_ports)))
        if ports != self._ports:
            self._ports = ports
            self.send(0, relay.PORTS, ports.encode())


def listened(udp_ports: set[int], folder: str = "/proc/net") -> set[str]:
    """Return `tcp:80` for each port that others can reach (proc_pid_net(5)).

    A socket at one of *udp_ports* is a server's, however high the number.
    """
    found = set()
    for name, state in (("tcp", "0A"), ("tcp6", "0A"), ("udp", "07"), ("udp6", "07")):
        try:
            with open(f"{folder}/{name}") as file:
                lines = file.read().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            address, _, port = fields[1].partition(":")
            # The machine's byte order: 127.0.0.1 is 0100007F, ::1 ends in 01000000.
            alone = address.endswith(("00007F", "000001000000"))
            number = int(port, 16)
            is_client = state == "07" and number >= EPHEMERAL_MIN and number not in udp_ports
            if fields[3] == state and not alone and not is_client:
                found.add(f"{name[:3]}:{number}")
    return found


def bring_up(address: str, gateway: str) -> None:
    """Give the machine's only interface *address*, with all others behind *gateway*."""
    index = _socket.if_nametoindex("eth0")
    own, via = _socket.inet_aton(address), _socket.inet_aton(gateway)
    device = attribute(RTA_OIF, struct.pack("i", index))
    route = struct.Struct("BBBBBBBBI")  # family, bits of target; main table, boot; scope, unicast
    ask(RTM_NEWLINK, struct.pack("BxHiII", 0, 0, index, 1, 1))
    addresses = attribute(IFA_LOCAL, own) + attribute(IFA_ADDRESS, own)
    ask(RTM_NEWADDR, struct.pack("BBBBi", _socket.AF_INET, 32, 0, 0, index) + addresses)
    link = route.pack(_socket.AF_INET, 32, 0, 0, 254, 3, 253, 1, 0)
    ask(RTM_NEWROUTE, link + attribute(RTA_DST, via) + device)
    anywhere = route.pack(_socket.AF_INET, 0, 0, 0, 254, 3, 0, 1, 0)
    ask(RTM_NEWROUTE, anywhere + attribute(RTA_GATEWAY, via) + device)


def attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value


def ask(kind: int, body: bytes) -> None:
    """Have the kernel do one thing (rtnetlink(7)). Raises OSError."""
    message = struct.pack("IHHII", 16 + len(body), kind, REQUEST_ACK | CREATE, 1, 0) + body
    sock = _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW, 0)
    sock.send(message)
    (code,) = struct.unpack_from("i", sock.recv(4096), 16)
    sock.close()
    if code:
        raise OSError(-code, os.strerror(-code))


def find_port() -> str:
    """Return the device of the port to the host, when the kernel has it."""
    folder = "/sys/class/virtio-ports"
    while True:
        with suppress(FileNotFoundError):
            for name in os.listdir(folder):
                with open(f"{folder}/{name}/name") as file:
                    if file.read().strip() == PORT and os.path.exists(f"/dev/{name}"):
                        return f"/dev/{name}"
        time.sleep(0.005)  # noqa: TID251 (a machine's first process)


def main() -> None:
    """Boot: modules, the image's files, and then whatever the host asks for."""
    syscalls.mount("proc", "/proc", "proc", 0, "")
    syscalls.mount("sys", "/sys", "sysfs", 0, "")
    syscalls.mount("dev", "/dev", "devtmpfs", 0, "")
    for name in sorted(os.listdir(MODULES)):
        with open(f"{MODULES}/{name}", "rb") as file:
            syscalls.load_kernel_module(file.fileno())
    wire = os.open(find_port(), os.O_RDWR | os.O_CLOEXEC)
    syscalls.mount(IMAGE, f"/{IMAGE}", "9p", 0, MOUNT_DATA)
    os.chroot(f"/{IMAGE}")
    os.chdir("/")
    os.umask(0)
    sys.stdout.flush()
    Guest(wire).serve()
