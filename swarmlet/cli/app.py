"""What every command has, click's or not: the client of the daemon, and the boundary of errors.

Imports next to nothing: `swarmlet run` is a container's start and should feel like one.
"""

from __future__ import annotations

import errno
import os
import sys

lazy from swarmlet.client.sync import Client

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing takes 3 ms to load
    from collections.abc import Callable


#: The same as swarmlet.client.sync.DEFAULT_HOST, which is not imported for `--help`.
DEFAULT_HOST = "unix:///run/swarmlet/swarmlet.sock"
#: What `run` and `exec` exit with when there is no command in a container to say anything.
RUN_FAILED = 125
#: What any write may meet, also that of `swarmlet save > file`.
OF_DISKS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


class Failure(Exception):
    """Why a command failed: one line that says what, why and what to do; and its exit code."""

    def __init__(self, text: str, code: int = 1) -> None:
        super().__init__(text)
        self.code = code


class Misuse(Exception):
    """Flags or arguments that are wrong as they stand: a usage error."""


class App:
    """What every command gets: where the daemon is, and the client of its API."""

    def __init__(self, host: str = "") -> None:
        self.host = host or os.environ.get("SWARMLET_HOST") or DEFAULT_HOST
        self._client: Client | None = None
        self._warnings: set[str] = set()  # each is said once

    @property
    def client(self) -> Client:
        if self._client is None:
            self._client = Client(self.host, warn=self._warn)
        return self._client

    def _warn(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            complain(f"swarmlet: {text}")

    def close(self) -> None:
        if self._client is not None:
            self._client.close()


def prepare_streams() -> None:
    """Make the standard streams usable, however the caller has left them."""
    for fd, (name, mode) in enumerate((("stdin", "r"), ("stdout", "w"), ("stderr", "w"))):
        if getattr(sys, name) is None:  # closed: else the daemon's socket would get its number
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115
            os.set_inheritable(fd, True)  # `swarmlet daemon` becomes another program
        elif not os.get_blocking(fd):
            # Python's files would take a pause of the input for its end, and fail at a full pipe.
            os.set_blocking(fd, True)
    if sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]


def guard(act: Callable[[], object], path: str = "swarmlet") -> int:
    """Return the exit code of *act*; what went wrong becomes one line. *path* is the command's.

    0 done, 1 refused or failed, 2 wrong usage, 130 interrupted, and what a Failure says.
    """
    try:
        code = act()
        sys.stdout.flush()
        return code if isinstance(code, int) else 0
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        _drop_output()  # the reader has what it wanted (| head)
        return 0
    except Failure as exc:
        if str(exc):
            complain(f"swarmlet: {exc}")
        return exc.code
    except Misuse as exc:
        return misused(path, str(exc))
    except Exception as exc:
        if not (reason := _reason_of(exc)):
            raise
        complain(f"swarmlet: {reason}")
        return 1


def misused(path: str, text: str) -> int:
    """Say what is wrong with the usage of the command *path*; return the exit code."""
    text = " ".join(text.split()).removesuffix(".")
    complain(f"{path}: {text} (see `{path} --help`)")
    # 2 may be what the command in the container says.
    return RUN_FAILED if path.endswith((" run", " exec")) else 2


def _reason_of(exc: Exception) -> str:
    """What to tell the user of *exc*; "" if it is a bug."""
    module = sys.modules.get("swarmlet.client.sync")  # without a call it was never imported
    if module is not None and isinstance(exc, module.ClientError):
        return str(exc)
    if isinstance(exc, OSError) and exc.errno in OF_DISKS:
        return f"{exc.filename}: {exc.strerror}" if exc.filename else str(exc.strerror)
    if isinstance(exc, FileNotFoundError):
        try:
            os.getcwd()
        except FileNotFoundError:
            return "the current directory has been removed; change to another"
    return ""


def _drop_output() -> None:
    """Let what is left in the buffer go nowhere."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def complain(text: str) -> None:
    try:
        sys.stdout.flush()
    except OSError:
        _drop_output()
    progress(text)


def progress(text: str) -> None:
    sys.stderr.write(_printable(text) + "\n")
    sys.stderr.flush()


def emit(line: str) -> None:
    sys.stdout.write(_printable(line) + "\n")


def _printable(text: str) -> str:
    """*text* with what is not UTF-8 as question marks: an argument may hold any bytes."""
    return text if text.isprintable() else text.encode(errors="replace").decode()
