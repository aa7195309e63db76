"""What every command has, click's or not: the client of the daemon, and the boundary of errors.

Imports next to nothing: `swarmlet run` is a container's start and should feel like one.
"""

from __future__ import annotations

import errno
import os
import sys

lazy from swarmlet.client import contexts
lazy from swarmlet.client.remote import transport_for
lazy from swarmlet.client.site import NodeTransport, SiteTransport
lazy from swarmlet.client.sync import Client

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing takes 3 ms to load
    from collections.abc import Callable, Mapping

    from swarmlet.client.sync import Transport


#: The same as swarmlet.client.sync.DEFAULT_HOST, which is not imported for `--help`.
DEFAULT_HOST = "unix:///run/swarmlet/swarmlet.sock"
REMOTE_SCHEMES = ("ssh://", "https://")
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

    def __init__(self, host: str = "", context: str = "", site: str = "", node: str = "") -> None:
        """The values of the flags. A *node* is reached through the *site*, and that by its hub."""
        self._flags, self.site, self.node = (host, context), site, node
        self._target: dict[str, str] | None = None
        self._transport: Transport | None = None
        self._client: Client | None = None
        self._warnings: set[str] = set()  # each is said once

    @property
    def host(self) -> str:
        """Raises ClientError for a context that cannot be used."""
        if self.node:
            return f"node {self.node}"
        if self.site:
            return f"site {self.site}"
        if self._target is None:
            self._target = _find_target(*self._flags)
        return self._target["Host"]

    @property
    def is_remote(self) -> bool:
        """Whether the daemon is on another machine, and so has other files than this one."""
        return bool(self.site or self.node) or self.host.startswith(REMOTE_SCHEMES)

    @property
    def has_flags(self) -> bool:
        """Whether the command line itself says where the daemon is."""
        return any((*self._flags, self.site, self.node))

    @property
    def transport(self) -> Transport | None:
        if self._transport is None and self.node:
            manager = App(*self._flags, self.site)
            self._transport = NodeTransport(lambda: manager.for_thread().client, self.node)
        elif self._transport is None and self.site:
            hub = App(*self._flags)
            self._transport = SiteTransport(lambda: hub.for_thread().client, self.site)
        elif self._transport is None and self.is_remote:
            credentials = self._target or {}
            if "Token" not in credentials and self.host.startswith("https://"):
                credentials = contexts.credentials_from_environment()
            self._transport = transport_for(self.host, credentials)
        return self._transport

    @property
    def client(self) -> Client:
        if self._client is None:
            self._client = Client(self.host, warn=self._warn, transport=self.transport)
        return self._client

    def for_thread(self) -> App:
        """The same daemon with a client of its own."""
        other = App(*self._flags, self.site, self.node)
        other._transport, other._target = self.transport, self._target
        return other

    def require_local(self, what: str, advice: str = "") -> None:
        """Raises Failure if the daemon is on another machine."""
        if self.is_remote:
            flag = "--node" if self.node else "--site" if self.site else ""
            local = f"leave out {flag}" if flag else "add `--context default`"
            advice = advice or f"run it there, or {local} for this machine"
            raise Failure(
                f"{what} works only on the daemon's machine, not via {self.host}; {advice}"
            )

    def check_values(self, values: Mapping[str, object]) -> None:
        """Gets what click has read, before the command runs. Only `--sites` has rules for it."""

    def _warn(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            complain(f"swarmlet: {text}")

    def close(self) -> None:
        if self._client is not None:
            self._client.close()


def _find_target(host: str, context: str) -> dict[str, str]:
    """Flags come before the environment, and that before `context use`. Raises Failure."""
    if host and context:
        raise Failure("--host and --context exclude each other", 2)
    if host := host or ("" if context else os.environ.get("SWARMLET_HOST", "")):
        return {"Host": host}
    name = context or contexts.current()
    return {"Host": DEFAULT_HOST} if name == contexts.DEFAULT else contexts.load(name)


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
