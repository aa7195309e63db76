"""WebAssembly modules as files: where they are, and what they were compiled to.

The same for both engines: the package (engine.py) and the program (wasmtimecli.py). Stdlib only.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from contextlib import contextmanager, suppress

from swarmlet.files.checksums import sum_of, sum_of_file
from swarmlet.runtime.linux import LaunchError, program_name
from swarmlet.runtime.subpath import part_of
from swarmlet.util.extras import how_to_add

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: What a module begins with, and what a component does.
MODULE, COMPONENT = b"\0asm", b"\0asm\x0d\0\1\0"
MODULE_BYTES_MAX = 1 << 30
#: Compiled modules that a host keeps; the one that was used longest ago goes first.
KEPT_MAX = 100
#: A user and a group that own nothing.
NOBODY = 65534
#: What a module imports that has a port.
ACCEPT = "sock_accept"
#: What a component for the command line exports, and one that answers HTTP requests.
RUN, HANDLER = "wasi:cli/run@", "wasi:http/incoming-handler@"
#: Where a server listens, unless its environment has PORT: as by `wasmtime serve`.
PORT = "8080"
LIBRARY = "the module is a library: it has neither a function `_start` nor `wasi:cli/run`"


def package() -> str:
    """Return how the package is installed that is the engine."""
    return how_to_add("wasm")


def look(layers: Sequence[str], paths: Sequence[str]) -> bytes:
    """Return the file at the first of *paths* in *layers*, the uppermost first; b"" if none is."""
    for path in paths:
        for layer in layers:
            # Where a link leads, one layer alone cannot say.
            with suppress(OSError), part_of(layer, path.lstrip("/"), links_max=0) as found:
                # What is not a file marks one that this layer took away.
                return _read(found) if stat.S_ISREG(os.stat(found).st_mode) else b""
    return b""


def find(paths: Sequence[str]) -> tuple[str, bytes]:
    """Return the first of *paths* that there is in the container, and its module.

    Raises LaunchError.
    """
    text = f'module "{program_name(paths[0])}" not found in the image'
    failure = LaunchError(errno.ENOENT, text, paths[0])
    for path in paths:
        try:
            data = _read(path)
        except FileNotFoundError, NotADirectoryError:
            continue
        except (PermissionError, IsADirectoryError) as error:  # as execvp(3): a later one may do
            text = f'module "{program_name(path)}" cannot be read: {error.strerror}'
            failure = LaunchError(error.errno, text, path)
            continue
        if not data.startswith(MODULE):
            raise LaunchError(errno.ENOEXEC, f"{path} is not a WebAssembly module", path)
        return path, data
    raise failure


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        size = os.fstat(file.fileno()).st_size
        if size > MODULE_BYTES_MAX:
            raise LaunchError(errno.EFBIG, "a module may not have more than 1 GiB", path)
        return file.read(size)  # it asks for that much memory, however little there is to read


def kept_whole(stem: str) -> Iterator[str]:
    """Yield the files that keep_as() has made for *stem*, but for those that have rotted."""
    folder, name = os.path.split(f"{stem}-")
    names: list[str] = []
    with suppress(OSError):
        names = [one for one in os.listdir(folder) if one.startswith(name)]
    for path in (f"{folder}/{one}" for one in names):
        with suppress(OSError):
            if path == f"{stem}-{sum_of_file(path)}":
                yield path


@contextmanager
def one_compiler(stem: str) -> Iterator[None]:
    """Have replicas that start together wait for the first one, and then use what it compiled."""
    os.makedirs(os.path.dirname(stem), 0o700, exist_ok=True)
    with open(f"{stem}.lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            with suppress(FileNotFoundError):  # those that wait have it open already
                os.unlink(lock.name)


def keep_as(stem: str, compiled: bytes) -> str:
    """Keep it, and return where. The name has its sum: an engine runs whatever code it is given."""
    path = f"{stem}-{sum_of(compiled)}"
    keep(path, compiled)
    return path


def keep(path: str, compiled: bytes) -> None:
    """Write what a module was *compiled* to, and forget those that were not used for long."""
    folder = os.path.dirname(path)
    os.makedirs(folder, 0o700, exist_ok=True)
    new = f"{path}.{os.urandom(8).hex()}"  # not the pid: that is 1 in each container
    try:
        with open(new, "wb") as file:
            os.fchmod(file.fileno(), 0o644)  # the directory is closed; a container's user gets this
            file.write(compiled)
            file.flush()
            os.fsync(file.fileno())  # or a power cut leaves machine code with holes, for ever
        os.replace(new, path)
    finally:
        with suppress(FileNotFoundError):
            os.unlink(new)
    for old in oldest_beside(path, KEPT_MAX):
        with suppress(FileNotFoundError):
            os.unlink(old)


def oldest_beside(path: str, count_max: int) -> list[str]:
    """Return what has to go from the directory of *path* so that it has *count_max* entries.

    Never *path*, which seems the oldest on a host whose clock is not set yet.
    """
    found = []
    with os.scandir(os.path.dirname(path)) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):  # another container's, renamed or removed meanwhile
                if entry.path != path:
                    found.append((entry.stat().st_mtime, entry.path))
    return [old for _, old in sorted(found, reverse=True)[count_max - 1 :]]


def refusal(what: str, reason: object) -> LaunchError:
    """Return the failure for a module that cannot be *what*: *reason* may have several lines."""
    text = " ".join(str(reason).split())
    return LaunchError(errno.ENOEXEC, f"the module cannot be {what}: {text}")


def refusal_of_compiler(status: int, said: bytes) -> LaunchError:
    """Return the failure of a compiler that ended with *status* (waitpid) and *said* why."""
    if os.WIFSIGNALED(status):
        text = f"signal {os.WTERMSIG(status)} ended the compiler; is the memory limit too low?"
    else:
        text = said.decode(errors="replace")
    return refusal("compiled", text)
