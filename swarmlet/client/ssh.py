"""Reaches a daemon with the user's own `ssh`, which runs `swarmlet system dial-stdio` there.

All connections of a command, and of the commands that follow within a minute, share one login
(ControlMaster in ssh_config(5)). It is made in the foreground, where ssh can ask for a password or
about a host key. The connections have a session of their own, because a Ctrl-C that is meant for a
container would end them.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import socket
import subprocess
import tempfile
import threading
from collections.abc import Mapping
from contextlib import suppress

from swarmlet.client.sync import ClientError, Unreachable

OPTIONS = (
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    "ControlMaster=auto",
    "ControlPersist=60",
    # What an entry of ssh_config may set for logins at a terminal:
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
    "RequestTTY=no",
)
#: Of the directory of the shared socket: unix(7) allows 108 bytes with its name and ssh's suffix.
FOLDER_CHARACTERS_MAX = 64
#: Seconds for an ssh whose connection has ended to say why.
LAST_WORDS_SECONDS = 2.0
#: Neither the user nor the host may begin with a dash, which ssh would take for an option.
_ADDRESS = re.compile(
    r"ssh://(?:(?P<user>\w[\w.@-]*)@)?(?P<host>\w[\w.-]*|\[[0-9a-fA-F:.]+(?:%\w+)?\])"
    r"(?::(?P<port>[0-9]{1,5}))?(?P<path>/.*)?"
)


class SshTransport:
    headers: Mapping[str, str] = frozendict()

    def __init__(self, host: str) -> None:
        """Raises ClientError."""
        if not (found := _ADDRESS.fullmatch(host)):
            raise ClientError("an address for ssh is ssh://[USER@]HOST[:PORT], without a password")
        self._host = host
        self._shared = _shared_socket(host)
        self._words = ["ssh", *(f"-o{option}" for option in OPTIONS), "-S", self._shared or "none"]
        self._words += ["-l", found["user"]] if found["user"] else []
        self._words += ["-p", found["port"]] if found["port"] else []
        self._words += ["--", found["host"].strip("[]")]
        socket_option = ["--host", found["path"]] if found["path"] not in (None, "/") else []
        self._command = shlex.join(["swarmlet", *socket_option, "system", "dial-stdio"])
        self._lock = threading.Lock()
        self._children: list[subprocess.Popen[bytes]] = []
        with tempfile.TemporaryFile() as file:
            self._errors = os.dup(file.fileno())  # where every ssh writes its complaints

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        try:
            with theirs, self._lock:
                self._log_in()
                child = subprocess.Popen(
                    [*self._words, self._command],
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    stderr=self._errors,
                    start_new_session=bool(self._shared),
                )
                self._children = [*(one for one in self._children if one.poll() is None), child]
        except BaseException as exc:
            ours.close()
            if isinstance(exc, OSError):
                text = f"{self._host} needs the program ssh ({exc.strerror}); install OpenSSH's"
                raise Unreachable(f"{text} client") from None
            raise
        return ours

    def _log_in(self) -> None:
        if not self._shared:
            return
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(self._shared) == 0:
                return
        # Without the input, which is the command's. ssh asks its questions at the terminal.
        quiet = subprocess.DEVNULL
        words = [*self._words, "true"]
        if subprocess.call(words, stdin=quiet, stdout=quiet, stderr=self._errors):
            raise Unreachable(f"ssh cannot log in to {self._host}: {self._last_words()}")

    def failure(self) -> str:
        with suppress(subprocess.TimeoutExpired):
            if (code := self._children[-1].wait(LAST_WORDS_SECONDS)) == 127:
                return f"{self._host} has no swarmlet in the PATH of that user; install it there"
            if code:
                return f"{self._host}: {self._last_words().removeprefix('swarmlet: ')}"
        return ""

    def _last_words(self) -> str:
        size = os.fstat(self._errors).st_size
        lines = os.pread(self._errors, 4096, max(0, size - 4096)).decode(errors="replace")
        last = lines.strip().rpartition("\n")[2] or "ssh gave no reason"
        return "".join(filter(str.isprintable, last))


def _shared_socket(host: str) -> str:
    """Where the login to *host* is shared; "" if the user has no private directory for that."""
    folder = os.environ.get("XDG_RUNTIME_DIR") or os.path.expanduser("~/.ssh")
    with suppress(OSError):
        found = os.stat(folder)
        is_private = found.st_uid == os.geteuid() and not found.st_mode & 0o022
        if is_private and re.fullmatch(rf"[\w./-]{{1,{FOLDER_CHARACTERS_MAX}}}", folder, re.ASCII):
            return f"{folder}/swarmlet-{hashlib.sha256(host.encode()).hexdigest()[:16]}"
    return ""
