"""The program that mounts a volume's file system, or unmounts it, in a process of its own.

A process that waits for a silent server hangs in the kernel until it is killed, which a thread of
the daemon cannot be. Started by filesystems.py, which tells it by its input what to do, so that no
password is in the table of processes; it says what went wrong as an error's number and a text.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from swarmlet.runtime import syscalls as linux

#: File systems whose server is told to the kernel by its address (nfs(5), mount.cifs(8)).
OF_SERVERS = {"nfs": ":", "nfs4": ":", "cifs": "/", "smb3": "/"}
_PASSWORDS = ("password", "pass", "password2")
#: A bind takes these by a second call only.
_AFTER_BIND = (
    linux.MS_RDONLY | linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC | linux.MS_NOATIME
)


def mount(place: str, fstype: str, device: str, flags: int, data: Sequence[str]) -> None:
    """Mount *device* at *place* and see that it answers. Raises OSError."""
    data = with_address(fstype, device, data)
    try:
        linux.mount(device, place, fstype, flags, ",".join(data))
    except OSError as failure:
        said = refusal(fstype, device, data) if failure.errno == errno.EINVAL else ""
        raise OSError(failure.errno, said or os.strerror(failure.errno or 0)) from None
    if flags & linux.MS_BIND and flags & _AFTER_BIND:
        try:
            linux.mount("", place, "", linux.MS_REMOUNT | linux.MS_BIND | flags & _AFTER_BIND, "")
        except OSError:
            unmount(place)
            raise
    look(place)


def look(place: str) -> None:
    """Return once the file system at *place* has answered."""
    # That it is a file, not there or not for us is an answer as well.
    with (
        suppress(PermissionError, FileNotFoundError, NotADirectoryError),
        os.scandir(place) as entries,
    ):
        next(entries, None)


def reach(place: str) -> None:
    """Return once the server of *place* has answered; it lists nothing for that."""
    os.stat(place)


def unmount(place: str) -> None:
    """Take away all that is mounted at *place*: from here on it is the directory that it was."""
    while True:
        try:
            # Lazily, since a server that is gone would not let go.
            linux.umount(place, linux.MNT_DETACH | linux.UMOUNT_NOFOLLOW)
        except OSError as failure:
            if failure.errno in (errno.EINVAL, errno.ENOENT):  # nothing is mounted there
                return
            raise


def with_address(fstype: str, device: str, data: Sequence[str]) -> list[str]:
    """The options with the server's address, which programs beside mount(8) find for it."""
    separator = OF_SERVERS.get(fstype)
    given = {word.partition("=")[0]: word.partition("=")[2] for word in data}
    name = given.get("addr") or given.get("ip") or _server(device, separator)
    if separator is None or not name:
        return list(data)
    try:
        found = socket.getaddrinfo(name.strip("[]"), None, type=socket.SOCK_STREAM)
    except (socket.gaierror, UnicodeError) as failure:
        reason = getattr(failure, "strerror", None) or failure
        raise OSError(0, f"its server has no address: {reason}") from None
    # As Docker: one of IPv4 if there is any.
    address = min(found, key=lambda one: one[0] != socket.AF_INET)[4][0]
    others = [word for word in data if word.partition("=")[0] not in ("addr", "ip")]
    return [*others, f"addr={address}"]


def _server(device: str, separator: str | None) -> str:
    """Of `server:/path` and of `//server/share`."""
    if separator == ":":
        return device.rpartition(":/")[0]
    return device.removeprefix("//").partition("/")[0] if device.startswith("//") else ""


def refusal(fstype: str, device: str, data: Sequence[str]) -> str:
    """What the kernel has against an option; "" if that is not known."""
    pairs = [_pair(word) for word in data]
    try:
        said = linux.refusal_of(fstype, [("source", device), *pairs])
    except OSError:
        return ""
    keys = [key for key, _ in pairs]
    secret = next((keys.index(key) for key in _PASSWORDS if key in keys), len(keys))
    if any(f"'{key}'" in said for key in keys[secret + 1 :]):
        # It may be the rest of the password, which must not be shown.
        return "an option after the password is not known; a comma in a password is written twice"
    return said


def _pair(word: str) -> tuple[str, str | None]:
    key, separator, value = word.partition("=")
    return key, value.replace(",,", ",") if separator else None


_DOES: dict[str, Callable[..., None]] = {one.__name__: one for one in (mount, look, reach, unmount)}


def main() -> None:
    asked = json.load(sys.stdin)
    answer: list[object] = []
    try:
        _DOES[asked.pop("do")](**asked)
    except OSError as failure:
        answer = [failure.errno or 0, failure.strerror or str(failure)]
    json.dump(answer, sys.stdout)
