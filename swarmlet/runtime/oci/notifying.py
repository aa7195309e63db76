"""sd_notify(3) from a container to the systemd that called us. Imported only with NOTIFY_SOCKET.

Sync. systemd listens only to the processes of the unit, and the container is in another cgroup. So
the container gets a socket of ours, at runc's path, and we repeat what it says there. Only `run` in
the foreground does: if `start` waited for it, callers that merely inherit the variable would hang.
"""

from __future__ import annotations

import _socket
import os
import select

from swarmlet.runtime.channels import Channel
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.oci.bundleplan import own_users
from swarmlet.runtime.oci.lifecycle import short_path, warning
from swarmlet.runtime.oci.records import NOTIFY
from swarmlet.runtime.spec import host_id
from swarmlet.runtime.syscalls import MS_RDONLY

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.runtime.oci.config import Config

INSIDE, SOCKET = "/run/notify", "notify.sock"
#: What systemd takes.
MESSAGE_BYTES_MAX = 4096
#: What a container may say. With MAINPID it could have systemd kill a process of the host.
PASSED = frozenset(
    (
        b"READY",
        b"RELOADING",
        b"STOPPING",
        b"STATUS",
        b"ERRNO",
        b"WATCHDOG",
        b"MONOTONIC_USEC",
        b"EXTEND_TIMEOUT_USEC",
    )
)
#: Seconds for systemd to take a message.
TIMEOUT = 5.0


def add_socket(document: Any, config: Config, folder: str) -> bool:
    """Add mount and variable to *document*, read as *config*; False if it is to get no socket."""
    if not config.process or any(one.startswith("NOTIFY_SOCKET=") for one in config.process.env):
        return False
    if not _has_mount_point(config):
        return False
    mount = {
        "destination": INSIDE,
        "source": os.path.abspath(f"{folder}/{NOTIFY}"),
        "options": ["bind", "ro", "nosuid", "nodev", "noexec"],
    }
    document["mounts"] = [*(document.get("mounts") or ()), mount]
    document["process"]["env"] = [*config.process.env, f"NOTIFY_SOCKET={INSIDE}/{SOCKET}"]
    return True


def _has_mount_point(config: Config) -> bool:
    """Whether INSIDE is there or can be made."""
    for mount in reversed(config.mounts):
        if f"{INSIDE}/".startswith(f"{mount.target.rstrip('/')}/"):
            return mount.fstype == "tmpfs" and not mount.flags & MS_RDONLY
    place = config.root + INSIDE
    if os.path.exists(place):
        return os.path.isdir(place)
    run = os.path.dirname(place)
    parent = run if os.path.exists(run) and not os.path.islink(run) else config.root
    if not (os.path.isdir(parent) and os.access(parent, os.W_OK)):
        return False
    # The container's root makes it, and cannot write to directories of the host's root.
    return not own_users(config) or os.stat(parent).st_uid == host_id(config.uid_mappings, 0)


def open_relay(folder: str, address: str) -> Relay | None:
    """None unless the container of *folder* was created with a socket."""
    return Relay(folder, address) if os.path.exists(f"{folder}/{NOTIFY}") else None


class Relay:
    """From the container of *folder* to the socket at *address*, until this process ends."""

    def __init__(self, folder: str, address: str) -> None:
        self._id = os.path.basename(folder)
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._inner = Channel(_socket.SOCK_DGRAM)
        with short_path(f"{folder}/{NOTIFY}") as path:
            self._inner.bind(f"{path}/{SOCKET}")
            os.chmod(f"{path}/{SOCKET}", 0o666)  # the command may run as any user

    def fileno(self) -> int:
        return self._inner.fileno()

    def pass_one(self) -> None:
        """Repeat the message that waits."""
        said = self._inner.recv(MESSAGE_BYTES_MAX).replace(b"\0", b"\n").splitlines()
        if lines := [line for line in said if line.partition(b"=")[0] in PASSED]:
            self._send(b"\n".join(lines))

    def follow(self, pidfd: int) -> None:
        """Repeat messages until the process has ended."""
        while self.fileno() in (ready := _readable(self.fileno(), pidfd)):
            if pidfd in ready:  # only what waits already: its children may talk on
                self._inner.shutdown(_socket.SHUT_RD)
                self._inner.setblocking(False)
            try:
                self.pass_one()
            except BlockingIOError:
                return

    def _send(self, message: bytes) -> None:
        with warning(self._id), Channel(_socket.SOCK_DGRAM) as outer:
            try:
                outer.settimeout(TIMEOUT)
                outer.connect(self._address)
                outer.send(message)
            except OSError as failure:
                text = f"NOTIFY_SOCKET: {failure.strerror or failure}"
                raise RuntimeFailure(self._id, text) from None


def _readable(*descriptors: int) -> list[int]:
    poll = select.poll()
    for fd in descriptors:
        poll.register(fd, select.POLLIN)
    return [fd for fd, _ in poll.poll()]
