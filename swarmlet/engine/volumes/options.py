"""Parses the options of Docker's volume driver `local`, which name a file system to mount.

Pure. `type`, `device` and `o` are what mount(8) is told; `size` limits a directory. A service's
volume is read here when the service is made, and on the node by the same code.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
lazy import hashlib

from swarmlet.docker.units import parse_size
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.runtime import syscalls as linux
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import BadVolume

DRIVER = "local"
OPTIONS = ("type", "device", "o", "size", "copies", "failover")
#: The options of CIFS that hold a password.
PASSWORDS = ("password", "password2", "pass")
_MASKED = re.compile(r"\w+=<hidden:[0-9a-f]{5}>")
#: Those of mount(8) that are flags of mount(2): (flag, whether the word sets it).
_FLAGS = {
    "ro": (linux.MS_RDONLY, True),
    "rw": (linux.MS_RDONLY, False),
    "nosuid": (linux.MS_NOSUID, True),
    "suid": (linux.MS_NOSUID, False),
    "nodev": (linux.MS_NODEV, True),
    "dev": (linux.MS_NODEV, False),
    "noexec": (linux.MS_NOEXEC, True),
    "exec": (linux.MS_NOEXEC, False),
    "sync": (linux.MS_SYNCHRONOUS, True),
    "async": (linux.MS_SYNCHRONOUS, False),
    "dirsync": (linux.MS_DIRSYNC, True),
    "noatime": (linux.MS_NOATIME, True),
    "atime": (linux.MS_NOATIME, False),
    "nodiratime": (linux.MS_NODIRATIME, True),
    "diratime": (linux.MS_NODIRATIME, False),
    "relatime": (linux.MS_RELATIME, True),
    "norelatime": (linux.MS_RELATIME, False),
    "strictatime": (linux.MS_STRICTATIME, True),
    "bind": (linux.MS_BIND, True),
    "rbind": (linux.MS_BIND | linux.MS_REC, True),
}
#: Of mount(8) alone: they change nothing here.
_WORDS_OF_MOUNT = ("defaults", "auto", "noauto", "nofail", "_netdev", "user", "nouser")
_TYPE = re.compile(r"[a-z0-9][a-z0-9_.-]{0,31}\Z")
SIZE_MIN = 1 << 20


@dataclass(frozen=True, slots=True)
class FileSystem:
    """What is mounted at the volume's place while it is in use."""

    type: str  # "" for a bind
    device: str
    flags: int
    data: tuple[str, ...]


#: That of a replicated volume, which agent/storage/ mounts.
REPLICATED = FileSystem("ext4", "", 0, ())


def check_driver(name: str, path: str = "driver") -> None:
    if name not in ("", DRIVER):
        raise BadVolume(f"{path}: {name[:60]!r} is not supported; the only driver is local")


def read_options(options: Mapping[str, str]) -> FileSystem | None:
    """Return the file system that *options* name; None for a directory of the node's.

    Raises BadVolume.
    """
    for name in options:
        if name not in OPTIONS:
            known = ", ".join(OPTIONS)
            raise BadVolume(f"volume option {name[:40]!r} is not known; there are {known}")
    read_size(options)
    type_, device, words = (options.get(name, "") for name in ("type", "device", "o"))
    if asks_for_copies(options):
        if type_ or device or words:
            raise BadVolume("volume option copies: does not go with type, device or o")
        return REPLICATED
    if "failover" in options:
        raise BadVolume("volume option failover: needs the option copies")
    if not (type_ or device or words):
        return None
    if not type_ and "type" in options:
        type_ = "none"  # Compose files have `type: ""` for a bind, where the kernel reads no type
    for name, value in (("type", type_), ("device", device)):
        if not value:
            raise BadVolume(f"volume option {name}: is missing, as type=none,o=bind,device=/path")
    if options.get("size"):
        raise BadVolume("volume option size: goes with a directory only; a tmpfs has o=size=64m")
    if not _TYPE.match(type_):
        raise BadVolume(f"volume option type: {type_[:40]!r} is not a type of file system")
    if "\0" in device + words or "\n" in device + words:
        raise BadVolume("volume options device and o: must be one line")
    flags, data = 0, []
    for word in _split(words, type_):
        flag, sets = _FLAGS.get(word, (0, True))
        if flag:
            flags = flags | flag if sets else flags & ~flag
        elif word not in _WORDS_OF_MOUNT:
            data.append(word)
    if flags & linux.MS_BIND:
        if not device.startswith("/") or ".." in device.split("/"):
            raise BadVolume("volume option device: is not an absolute path")
        if data:
            raise BadVolume(
                f"volume option o: {data[0].partition('=')[0][:40]!r} does not go with bind"
            )
        return FileSystem("", device, flags, ())
    if type_ == "none":
        raise BadVolume("volume option o: type=none needs o=bind")
    return FileSystem(type_, device, flags, tuple(data))


def _split(words: str, type_: str) -> list[str]:
    """The options in *words*. For CIFS a comma that is written twice is one of a password."""
    if type_ not in ("cifs", "smb3"):
        return [word for word in words.split(",") if word]
    return [word.replace("\0", ",,") for word in words.replace(",,", "\0").split(",") if word]


def masked(options: Mapping[str, str]) -> dict[str, str]:
    """Return *options* as the API shows them: without the password of a CIFS share."""
    if "o" not in options:
        return dict(options)
    words = _split(options["o"], "cifs")
    shown = [_mask(word, options.get("device", "")) for word in words]
    return {**options, "o": ",".join(shown)} if shown != words else dict(options)


def is_masked(options: Mapping[str, str]) -> bool:
    return any(map(_MASKED.fullmatch, _split(options.get("o", ""), "cifs")))


def _mask(word: str, device: str) -> str:
    key, _, password = word.partition("=")
    if key not in PASSWORDS or not password or _MASKED.fullmatch(word):
        return word
    return f"{key}=<hidden:{_fingerprint(password, device)}>"


@lru_cache(maxsize=256)
def _fingerprint(password: str, device: str) -> str:
    """Lets a deployment see that a password has changed. Slow and short, to give little away."""
    secret, salt = (text.encode(errors="replace") for text in (password, device))
    return hashlib.pbkdf2_hmac("sha256", secret, salt, 10_000).hex()[:5]


def read_size(options: Mapping[str, str]) -> int:
    """Return the most bytes that the volume's directory may hold; 0: no limit. Raises BadVolume."""
    text = options.get("size", "")
    if not text:
        return 0
    try:
        size = parse_size(text)
    except ValueError:
        size = 0
    if size < SIZE_MIN:
        raise BadVolume(f"volume option size: {text[:40]!r} is not a size from 1m on, such as 10G")
    return size
