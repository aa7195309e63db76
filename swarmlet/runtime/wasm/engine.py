"""WebAssembly modules as commands: an engine in the place of execve.

The kernel cannot execute a module. So the child of the zygote that is to become the command loads
the engine (the package `wasmtime`) while it still sees the host's files, and in the end runs the
module itself: in the container's namespaces and groups, as its user and below its filter, like any
other command. Only such a child imports this file.

To compile a module takes a second for 10 MB. What comes of it is kept in a directory of the host,
by the module's digest. A process without rights does it, since the module is the image's.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import resource
from contextlib import suppress
from functools import partial

import wasmtime

from swarmlet.files.memfd import memory_file
from swarmlet.runtime import syscalls
from swarmlet.runtime.linux import EXIT_FAILED, LaunchError, Linux
from swarmlet.runtime.wasm.modules import (
    ACCEPT,
    COMPONENT,
    HANDLER,
    LIBRARY,
    MODULE,
    NOBODY,
    RUN,
    find,
    keep_as,
    kept_whole,
    look,
    one_compiler,
    refusal,
    refusal_of_compiler,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from wasmtime import component

#: As after SIGABRT: wasmtime's own command ends so after a trap.
EXIT_TRAP = 134
#: What modules import of their host, and what components do.
WASI_1, WASI_2 = "wasi_snapshot_preview1", re.compile(r"wasi:.*@0\.2\.")


class Code:
    """A compiled module or component, and the digest of what it was made of."""

    def __init__(self, data: bytes, kept: str = "") -> None:
        """*kept* is a file with what `compile_apart` made of *data*."""
        self.digest = hashlib.sha256(data).digest()
        config = wasmtime.Config()
        # It would take the memory's first content from the file of the host's: that is closed then.
        config.memory_init_cow = False
        self.engine = wasmtime.Engine(config)
        self.is_component = data.startswith(COMPONENT)
        kind: Any = wasmtime.Module
        if self.is_component:
            from wasmtime.component import Component  # a fifth of the engine's import

            kind = Component
        self.made = kind.deserialize_file(self.engine, kept) if kept else kind(self.engine, data)


# Before the container has a root of its own.


def prepare(kernel: Linux, folder: str, layers: Sequence[str], paths: Sequence[str]) -> Code | None:
    """Return the module that is at the first of *paths* in *layers*, the uppermost layer first.

    None if there is none: it may lie in a volume. *folder* has those that were compiled before.
    """
    data = look(layers, paths)
    if not data.startswith(MODULE):
        _import_server()
        return None
    if data.startswith(COMPONENT) or ACCEPT.encode() in data:
        _import_server()
    stem = f"{folder}/{hashlib.sha256(data).hexdigest()}"
    if code := _compiled_before(data, stem):
        return code
    with one_compiler(stem):
        return _compiled_before(data, stem) or Code(
            data, keep_as(stem, compile_apart(kernel, data))
        )


def _compiled_before(data: bytes, stem: str) -> Code | None:
    for kept in kept_whole(stem):
        # The engine refuses what another release of it has made, or was made for another CPU.
        with suppress(OSError, wasmtime.WasmtimeError):
            code = Code(data, kept)
            os.utime(kept)
            return code
    return None


def _import_server() -> None:
    """Load what a component may need, while there are libraries to load from."""
    from swarmlet.runtime.wasm import sockets, wasihttp  # noqa: F401


def compile_apart(kernel: Linux, data: bytes) -> bytes:
    """Compile *data* in a process that has no rights and can change nothing but its answer.

    Raises LaunchError with the compiler's words.
    """
    answer = memory_file("module")
    pid = kernel.fork()
    if pid == 0:
        try:
            kernel.prctl(syscalls.PR_SET_NO_NEW_PRIVS, 1)
            kernel.setgroups([])
            kernel.setresgid(NOBODY, NOBODY, NOBODY)
            kernel.setresuid(NOBODY, NOBODY, NOBODY)
            kernel.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
            os.write(answer, Code(data).made.serialize())
            os._exit(0)
        except BaseException as error:
            os.write(answer, str(error).encode())
        finally:
            os._exit(EXIT_FAILED)
    _, status = os.waitpid(pid, 0)
    with open(answer, "rb") as file:
        file.seek(0)
        said = file.read()
    if status == 0:
        return said
    raise refusal_of_compiler(status, said)


# In the container.


def _why_not(code: Code, error: wasmtime.WasmtimeError) -> object:
    """Return the reason for *error*: most often that *code* is made for another host than this."""
    if code.is_component:
        names = code.made.type.imports(code.engine)
        other = next((name for name in names if not WASI_2.match(name)), "")
    else:
        other = next((one.module for one in code.made.imports if one.module != WASI_1), "")
    if not other:
        return error
    return f"it needs `{other}`; here are WASI 0.1 (`{WASI_1}`), and WASI 0.2 for components"


def load(code: Code | None, paths: Sequence[str]) -> Code:
    """Return the module at the first of *paths* that there is; *code* is used if it is the same.

    Raises LaunchError.
    """
    _, data = find(paths)
    if code is not None and code.digest == hashlib.sha256(data).digest():
        return code
    try:
        return Code(data)
    except wasmtime.WasmtimeError as error:
        raise refusal("compiled", error) from None


def begin(code: Code, args: Sequence[str], env: dict[str, str]) -> Callable[[], int]:
    """Return what runs *code* to its end and returns its exit code. Raises LaunchError."""
    if code.is_component:
        from swarmlet.runtime.wasm import wasihttp

        if any(name.startswith(HANDLER) for name in code.made.type.exports(code.engine)):
            try:
                handler = wasihttp.Handler(code.engine, code.made, env)
            except wasmtime.WasmtimeError as error:
                raise refusal("started", _why_not(code, error)) from None
            return partial(wasihttp.serve, handler, wasihttp.listen(env.get("PORT", "")))
    store = wasmtime.Store(code.engine)
    wasi = wasmtime.WasiConfig()
    wasi.argv = list(args)
    wasi.env = env.items()
    wasi.inherit_stdin()
    wasi.inherit_stdout()
    wasi.inherit_stderr()
    wasi.preopen_dir("/", "/")
    try:
        if code.is_component:
            start: object = _start_of_component(code.engine, store, wasi, code.made)
        else:
            start = _instantiate(code, store, wasi, env).exports(store).get("_start")
    except wasmtime.WasmtimeError as error:
        raise refusal("started", _why_not(code, error)) from None
    if not callable(start):
        raise LaunchError(errno.ENOEXEC, LIBRARY)

    def run() -> int:
        try:
            failed = start(store)
        except wasmtime.ExitTrap as end:
            return end.code
        except (wasmtime.Trap, wasmtime.WasmtimeError) as error:
            os.write(2, f"{error}\n".encode())
            return EXIT_TRAP
        return 1 if failed is not None else 0

    return run


def _instantiate(
    code: Code, store: wasmtime.Store, wasi: wasmtime.WasiConfig, env: dict[str, str]
) -> wasmtime.Instance:
    """With a listening socket as descriptor 3 for a module that accepts connections."""
    linker = wasmtime.Linker(code.engine)
    linker.define_wasi()
    if not any(one.name == ACCEPT for one in code.made.imports):
        store.set_wasi(wasi)
        return linker.instantiate(store, code.made)
    from swarmlet.runtime.wasm import sockets, wasihttp

    wasi.preopen_dir("/", "/")  # the engine counts on: its first one is hidden by the socket
    wasi.env = {"LISTEN_FDS": "1", **env}.items()
    store.set_wasi(wasi)
    listener = wasihttp.listen(env.get("PORT", ""))
    return sockets.Sockets(code.engine, store, listener).instantiate(linker, code.made)


def _start_of_component(
    engine: wasmtime.Engine,
    store: wasmtime.Store,
    wasi: wasmtime.WasiConfig,
    made: component.Component,
) -> component.Func | None:
    # The package has no methods for these two.
    wasmtime._ffi.wasi_config_inherit_network(wasi.ptr())
    wasmtime._ffi.wasi_config_allow_ip_name_lookup(wasi.ptr(), True)
    store.set_wasi(wasi)
    store.set_wasi_http()
    from wasmtime.component import Linker

    linker = Linker(engine)
    linker.add_wasip2()
    linker.add_wasi_http()
    instance = linker.instantiate(store, made)
    for name in made.type.exports(engine):
        if name.startswith(RUN):
            command = instance.get_export_index(store, name)
            function = instance.get_export_index(store, "run", command)
            return None if function is None else instance.get_func(store, function)
    return None
