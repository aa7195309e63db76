"""WebAssembly modules as commands, run by the program `wasmtime` of the host.

For hosts without the package (engine.py). The program is executed in the container like any other,
and the module is its argument. Most builds need libraries of the host, which the image does not
have. So program, loader and libraries are copied into one directory of the host, once for a
release. A container gets that directory as a read-only mount that has no place in its file system:
the engine has it as a descriptor, and the loader finds everything there by /proc/self/fd.

A module is compiled once (`wasmtime compile`), by a process without rights that sees no file but
these. The container gets what comes of it as a further descriptor.

The options are those of wasmtime 25 to 46, and of later releases but for modules that accept
connections: src/commands/{run,serve,compile}.rs and src/common.rs of its repository.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import mmap
import os
import re
import shutil
import socket
import struct
import subprocess
from contextlib import suppress

from swarmlet.files.bootid import boot_id
from swarmlet.files.checksums import SUMS, is_whole, note_sums
from swarmlet.files.memfd import memory_file
from swarmlet.runtime import channels, syscalls
from swarmlet.runtime.linux import EXIT_FAILED, LaunchError, Linux, other_machine
from swarmlet.runtime.wasm.modules import (
    ACCEPT,
    COMPONENT,
    HANDLER,
    LIBRARY,
    MODULE,
    NOBODY,
    PORT,
    RUN,
    find,
    keep_as,
    kept_whole,
    look,
    oldest_beside,
    one_compiler,
    package,
    refusal_of_compiler,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: Releases: the first with all options below, the first whose `serve` can leave its prefixes out of
#: the log, and the first that has no sockets for modules of WASI 0.1 (`-S preview2=n`) any more.
FIRST, PLAIN_LOG, NO_SOCKETS = 25, 30, 47
#: Copies of the program that a host keeps: containers that were made before may need an old one.
COPIES_MAX = 2
#: In a copy: the program, its loader, a file with its release, and an empty directory to mount on.
PROGRAM, LOADER, RELEASE, WORK = "wasmtime", "loader", "release", "work"
#: Also there: the boot in which its sums were last compared.
CHECKED = ".checked"
#: What the C library loads to look up names, and does not list.
LOADED_LATE = ("libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2")
#: `libm.so.6 => /lib/x86_64-linux-gnu/libm.so.6 (0x00007f5c0bd20000)`, as the loader lists them.
LISTED = re.compile(r"^\s*(\S+) => (/.*) \(0x[0-9a-f]+\)$", re.MULTILINE)
#: Variables that the loader or the engine would take for its own.
OF_ENGINE = ("LD_", "GLIBC_", "MALLOC_", "RUST_", "WASMTIME_")
#: Of the sections of a module, and of a component: what it imports, what it exports.
IMPORTS, EXPORTS, COMPONENT_EXPORTS = 2, 7, 11
#: The function of a command, behind the length of its name: other names end so, too.
START = b"\x06_start"
#: Seconds for the program to say its release.
TIMEOUT = 60.0
CPUINFO = "/proc/cpuinfo"
#: What the extensions of the instruction set are called there: on x86, Arm, RISC-V and s390.
FEATURES = (b"flags", b"Features", b"isa", b"facilities")
PT_INTERP = 3  # <elf.h>


class Program:
    """The engine as a container gets it, with the module that was compiled for it."""

    def __init__(self, copy: str, tree: int, pools: Mapping[str, str] = {}) -> None:
        """*tree* is a mount of the folder *copy*; *pools* are variables that limit its threads."""
        self.copy, self.tree, self.pools = copy, tree, dict(pools)
        self.has_loader = os.path.exists(f"{copy}/{LOADER}")
        with open(f"{copy}/{RELEASE}", encoding="ascii") as file:
            self.release = int(file.read())
        self.compiled = -1
        self.digest = b""  # of the module that `compiled` was made of

    @property
    def descriptors(self) -> list[int]:
        return [fd for fd in (self.tree, self.compiled) if fd >= 0]

    def rules(self) -> list[tuple[int, int]]:
        """Return what Landlock has to allow for these descriptors."""
        read = syscalls.LANDLOCK_READ_FILE
        folder = read | syscalls.LANDLOCK_READ_DIR | syscalls.LANDLOCK_EXECUTE
        return [(fd, folder if fd == self.tree else read) for fd in self.descriptors]

    def start(self, folder: str) -> list[str]:
        """Return the words that start it where its files are in *folder*."""
        program = f"{folder}/{PROGRAM}"
        if not self.has_loader:
            return [program]
        return [f"{folder}/{LOADER}", "--library-path", folder or "/", program]

    def command(
        self, paths: Sequence[str], args: Sequence[str], env: dict[str, str]
    ) -> tuple[list[str], dict[str, str]]:
        """Return words and environment that run the module at the first of *paths* there is.

        Raises LaunchError.
        """
        path, data = find(paths)
        options = options_for(
            data, self.release, args[0], env, has_ipv6=socket.has_dualstack_ipv6()
        )
        if self.digest == hashlib.sha256(data).digest():
            options.append("--allow-precompiled")
            path = f"/proc/self/fd/{self.compiled}"
        rest = args[1:] if options[0] == "run" else ()
        inherited = {name: value for name, value in env.items() if not name.startswith(OF_ENGINE)}
        inherited = self.pools | inherited
        return [*self.start(f"/proc/self/fd/{self.tree}"), *options, path, *rest], inherited


def options_for(
    data: bytes, release: int, name: str, env: dict[str, str], *, has_ipv6: bool
) -> list[str]:
    """Return the command of wasmtime and its options for the module *data*. Pure.

    Raises LaunchError for what the program cannot do.
    """
    port = env.get("PORT", "")
    address = f"{'[::]' if has_ipv6 else '0.0.0.0'}:{port if port.isdecimal() else PORT}"
    network = ["-S", "inherit-network", "-S", "allow-ip-name-lookup"]
    # Without its own cache, which would be a directory of the container's.
    options = ["run", "-C", "cache=n", f"--argv0={name}"]
    if data.startswith(COMPONENT):
        exports = section(data, COMPONENT_EXPORTS)
        if HANDLER.encode() in exports:
            # Without the pool: what was compiled is for memory that is taken when it is needed.
            options = ["serve", "-C", "cache=n", f"--addr={address}", "-O", "pooling-allocator=n"]
            options += ["-S", "cli", *network]
            options += ["--no-logging-prefix"] if release >= PLAIN_LOG else []
        elif RUN.encode() in exports:
            options += ["-S", "http", *network]
        else:
            raise LaunchError(errno.ENOEXEC, LIBRARY)
    elif START not in section(data, EXPORTS):
        raise LaunchError(errno.ENOEXEC, LIBRARY)
    elif ACCEPT.encode() in section(data, IMPORTS):
        if release >= NO_SOCKETS:
            text = (
                f"the program wasmtime {release} gives modules no socket to accept connections on"
            )
            raise LaunchError(errno.ENOTSUP, f"{text}; use the package: {package()}")
        options += ["-S", "preview2=n", "-S", f"tcplisten={address}"]
        env = {"LISTEN_FDS": "1", **env}
    # By their names alone: everyone on the host can read a command line.
    options += [
        f"--env={key}={value}" if key.startswith((*OF_ENGINE, "LISTEN_FDS")) else f"--env={key}"
        for key, value in env.items()
    ]
    return [*options, "--dir=/"]


def section(data: bytes, wanted: int) -> bytes:
    """Return what the sections of the kind *wanted* hold, as far as *data* is a module. Pure."""
    found, place = b"", len(MODULE) + 4
    with suppress(IndexError):
        while place < len(data):
            kind, size, shift = data[place], 0, 0
            while True:  # a number in LEB128
                place += 1
                size |= (data[place] & 0x7F) << shift
                shift += 7
                if data[place] < 0x80:
                    break
            place += 1
            if kind == wanted:
                found += data[place : place + size]
            place += size
    return found


# Before the container has a root of its own.


def prepare(
    kernel: Linux,
    program: str,
    search: str,
    folder: str,
    layers: Sequence[str],
    paths: Sequence[str],
    pools: Mapping[str, str] = {},
) -> Program:
    """Return the engine, with the module that is at the first of *paths* in *layers*.

    Without one it is looked for later: it may lie in a volume. *folder* has those that were
    compiled before. Raises LaunchError.
    """
    path = shutil.which(program, path=search)
    if path is None:
        text = f"there is no program {program}, which the daemon's setting `wasmtime` names"
        if "/" not in program:
            text = (
                "this node has no engine for WebAssembly modules; install the package, "
                f"{package()}, or the program wasmtime in a directory of the daemon's PATH"
            )
        raise LaunchError(errno.ENOENT, text, paths[0])
    copy = copy_of(os.path.realpath(path), f"{os.path.dirname(folder)}/wasmtime")
    engine = Program(copy, _show(kernel, copy), pools)
    data = look(layers, paths)
    if not data.startswith(MODULE):
        return engine
    # The program refuses code for features that this processor lacks, and disks move between hosts.
    made_by = os.path.basename(copy).encode() + _features()
    stem = f"{folder}/{hashlib.sha256(made_by + data).hexdigest()}"
    if kept := next(kept_whole(stem), ""):
        os.utime(kept)
    else:
        with one_compiler(stem):
            kept = next(kept_whole(stem), "") or keep_as(stem, compile_apart(kernel, engine, data))
    engine.compiled = _show(kernel, kept)
    engine.digest = hashlib.sha256(data).digest()
    return engine


def _features() -> bytes:
    """Return the line that says what the first processor can do; b"" if there is none."""
    with suppress(OSError), open(CPUINFO, "rb") as file:
        return next((line for line in file if line.partition(b":")[0].strip() in FEATURES), b"")
    return b""


def _show(kernel: Linux, path: str) -> int:
    """Return a mount of *path* that nobody can write to: the container's root is the host's."""
    tree = kernel.open_tree(path, syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC)
    kernel.mount_setattr(tree, "", attr_set=syscalls.MOUNT_ATTR_RDONLY)
    return tree


def copy_of(program: str, folder: str) -> str:
    """Return the directory in *folder* that has a copy of *program* and all that it needs.

    Raises LaunchError if it does not work here.
    """
    facts = os.stat(program)
    # ldconfig writes its cache when a package brings another release of a library.
    libraries = 0
    with suppress(FileNotFoundError):
        libraries = os.stat("/etc/ld.so.cache").st_mtime_ns
    # With SUMS, so that a copy of a release before 1.0.0, which has none, stays for its containers.
    known = f"{SUMS} {program} {facts.st_ino} {facts.st_size} {facts.st_mtime_ns} {libraries}"
    copy = f"{folder}/{hashlib.sha256(known.encode()).hexdigest()[:32]}"
    if _was_checked(copy):
        return copy
    os.makedirs(folder, 0o700, exist_ok=True)
    lock = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (_was_checked(copy) or is_whole(copy)):
            new = f"{folder}/new"
            shutil.rmtree(new, ignore_errors=True)
            _copy(program, new)
            note_sums(new)
            shutil.rmtree(copy, ignore_errors=True)
            os.rename(new, copy)
            for old in oldest_beside(copy, COPIES_MAX):
                shutil.rmtree(old, ignore_errors=True)
        with suppress(OSError), open(f"{copy}/{CHECKED}", "wb") as file:  # else the next does again
            file.write(boot_id().encode())
    finally:
        os.close(lock)
    return copy


def _was_checked(copy: str) -> bool:
    """Whether it was found whole in this boot: it is too large to be read for each container."""
    with suppress(OSError), open(f"{copy}/{CHECKED}", "rb") as file:
        return file.read() == boot_id().encode()
    return False


def _copy(program: str, folder: str) -> None:
    with open(program, "rb") as file:
        head = file.read(4096)
    if not head.startswith(b"\x7fELF"):
        raise _unusable(program, "is a script or no program; name the program itself")
    if other := other_machine(head):
        raise _unusable(program, f"is {other}")
    try:
        loader = interpreter(program)
    except struct.error:
        raise _unusable(program, "is cut short") from None
    if loader and not os.path.exists(loader):
        raise _unusable(program, f"needs {loader}, which this host does not have")
    said = _ask(program, program, "--version")
    release = re.match(r"wasmtime\S* (\d+)\.", said)
    if release is None or int(release[1]) < FIRST:
        raise _unusable(program, f"is not wasmtime {FIRST} or newer: {said.strip()[:100]}")
    files = {PROGRAM: program}
    if loader:
        files[LOADER] = loader
        files |= dict(LISTED.findall(_ask(program, loader, "--list", program)))
        beside = os.path.dirname(files.get("libc.so.6", ""))
        late = {name: f"{beside}/{name}" for name in LOADED_LATE}
        files |= {name: path for name, path in late.items() if os.path.exists(path)}
    os.mkdir(folder)
    os.mkdir(f"{folder}/{WORK}")
    with open(f"{folder}/{RELEASE}", "w", encoding="ascii") as file_:
        file_.write(release[1])
    for name, path in files.items():
        shutil.copyfile(path, f"{folder}/{name}")
    for entry in (*os.scandir(folder), folder):
        os.chmod(entry, 0o755)  # whatever the umask: users of containers read them
        fd = os.open(entry, os.O_RDONLY | os.O_CLOEXEC)
        os.fsync(fd)  # or a power cut leaves a copy that does not work, for ever
        os.close(fd)


def _unusable(program: str, reason: str) -> LaunchError:
    text = f"{program} cannot run WebAssembly modules: it {reason}; or use the package: {package()}"
    return LaunchError(errno.ENOEXEC, text, program)


def interpreter(program: str) -> str:
    """Return the loader that *program* needs; "" for a static one. Raises struct.error."""
    # Its name may stand anywhere: patchelf moves it to the end.
    with open(program, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        start, size, count = struct.unpack_from("<32xQ14xHH", data)  # Elf64_Ehdr
        for place in range(start, start + size * count, size):
            kind, offset, length = struct.unpack_from("<I4xQ16xQ", data, place)  # Elf64_Phdr
            if kind == PT_INTERP:
                return data[offset : offset + length].rstrip(b"\0").decode()
    return ""


def _ask(program: str, *command: str) -> str:
    """Return what *command* prints, which is about *program*. Raises LaunchError."""
    try:
        done = subprocess.run(  # noqa: TID251 (a child of the zygote, which has no Trio)
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=TIMEOUT,
        )
    except (OSError, subprocess.SubprocessError) as failure:
        raise _unusable(program, f"does not start: {failure}") from None
    if done.returncode:
        said = " ".join(done.stderr.split()) or f"exit code {done.returncode}"
        raise _unusable(program, f"does not start: {said}")
    return done.stdout


def compile_apart(kernel: Linux, engine: Program, data: bytes) -> bytes:
    """Compile *data* in a process without rights, whose only files are the engine's and these.

    Raises LaunchError with the compiler's words.
    """
    said = memory_file("said")
    nothing = os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC)
    ours, theirs = channels.pair()
    pid = kernel.fork()
    if pid == 0:
        try:
            # While this is the host's root, which alone comes through the directories above.
            kernel.chdir(engine.copy)
            # The root of its user namespace, if there is one, whose file systems take no other's.
            kernel.setgroups([])
            kernel.setresgid(0, 0, 0)
            kernel.setresuid(0, 0, 0)
            kernel.unshare(syscalls.CLONE_NEWNS | syscalls.CLONE_NEWNET | syscalls.CLONE_NEWIPC)
            kernel.mount("", "/", "", syscalls.MS_REC | syscalls.MS_PRIVATE, "")
            memory = kernel.make_file_system("tmpfs", 0)
            kernel.umask(0o022)
            with open(f"/proc/self/fd/{memory}/module", "wb") as file:
                file.write(data)
            kernel.move_mount(memory, WORK)
            kernel.send_fds(theirs, [b"made"], [memory])
            kernel.chroot(".")
            for number, fd in enumerate((nothing, said, said)):
                kernel.dup2(fd, number, inheritable=True)
            kernel.close_range(3, 0xFFFFFFFF, syscalls.CLOSE_RANGE_CLOEXEC)
            kernel.prctl(syscalls.PR_SET_NO_NEW_PRIVS, 1)
            kernel.setresgid(NOBODY, NOBODY, NOBODY)
            kernel.setresuid(NOBODY, NOBODY, NOBODY)
            words = [*engine.start(""), "compile", "-C", "cache=n"]
            words += ["-o", f"/{WORK}/compiled", f"/{WORK}/module"]
            kernel.execve(words[0], words, engine.pools)
        except BaseException as error:
            os.write(said, str(error).encode())
        finally:
            os._exit(EXIT_FAILED)
    theirs.close()
    _, memory = channels.recv_fd(ours, 16)
    _, status = os.waitpid(pid, 0)
    try:
        if status:
            os.lseek(said, 0, os.SEEK_SET)
            raise refusal_of_compiler(status, os.read(said, 4096))
        # A link would be followed with our rights, among the host's files.
        made = os.open("compiled", os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=memory)
        with open(made, "rb") as file:
            return file.read()
    finally:
        ours.close()
        for fd in (memory, said, nothing):
            if fd >= 0:
                os.close(fd)
