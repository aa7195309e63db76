"""Modules that are loaded when first needed, as they were when this daemon started.

An upgrade replaces the files of a daemon that still runs. What it loads after that would be the
next release's, which does not fit to the rest of it: `cp` and `image pull` ended with an
ImportError until the restart. So it keeps their compiled files mapped: those live on, whatever gets
their names, and take no memory of the process until they are read.
"""

from __future__ import annotations

import ctypes
import marshal
import mmap
import os
import pkgutil
import struct
import sys
import zlib
from collections.abc import Iterator, Sequence
from importlib.abc import InspectLoader, Loader, MetaPathFinder
from importlib.machinery import FileFinder, ModuleSpec
from importlib.util import MAGIC_NUMBER, find_spec
from types import CodeType, ModuleType
from typing import NamedTuple, Protocol

from swarmlet.daemon.loader import trim

#: Where late modules are, and what there belongs to other programs.
PACKAGES = ("raft", "overlay", "swarmlet")
NOT_OURS = (
    "swarmlet.adopt",
    "swarmlet.client",
    "swarmlet.cli",
    "swarmlet.addons",
    "swarmlet.runtime.audit",
    "swarmlet.runtime.oci",
    "swarmlet.setup",
    "swarmlet.sitefile.loading",
    "swarmlet.stack",
    "swarmlet.upgrade.__main__",
    "swarmlet.upgrade.trial",
)
#: Bytes before the code in a compiled file (PEP 552): magic, flags, and the source's time and size.
HEAD = struct.Struct("<4sIII")


class _Code(Protocol):
    def read(self) -> CodeType: ...


class _Kept(NamedTuple):
    code: _Code
    path: str
    is_package: bool


def keep_late_modules() -> None:
    """Load what is not loaded yet from where it is now from now on."""
    sys.meta_path.insert(0, LateModules())


class LateModules(MetaPathFinder, Loader):
    """A finder and loader of the modules that were not loaded when it was made."""

    def __init__(self) -> None:
        self._kept = {
            name: kept
            for package in PACKAGES
            if (spec := find_spec(package)) is not None
            for name, kept in _find(spec)
        }

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        kept = self._kept.get(fullname)
        if kept is None:
            return None
        spec = ModuleSpec(fullname, self, origin=kept.path, is_package=kept.is_package)
        spec.has_location = True
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """Let the import system make the module."""

    def exec_module(self, module: ModuleType) -> None:
        exec(self._kept.pop(module.__name__).code.read(), module.__dict__)
        trim(module)


def _find(spec: ModuleSpec) -> Iterator[tuple[str, _Kept]]:
    """Yield the module of *spec* and those below it, if they are not loaded."""
    folders = spec.submodule_search_locations
    if spec.name not in sys.modules:
        yield spec.name, _Kept(_keep(spec), spec.origin or "", folders is not None)
    for finder, name, _ in pkgutil.iter_modules(folders or (), f"{spec.name}."):
        if name in NOT_OURS:
            continue
        assert isinstance(finder, FileFinder)
        below = finder.find_spec(name)
        assert below is not None
        yield from _find(below)


def _keep(spec: ModuleSpec) -> _Code:
    if (mapped := _Mapped.of(spec)) is not None:
        return mapped
    assert isinstance(spec.loader, InspectLoader)
    code = spec.loader.get_code(spec.name)  # which Python stores in a file, if it can
    return _Mapped.of(spec) or _Packed(code)


class _Mapped:
    """A compiled file, mapped into memory. mmap.mmap would hold a descriptor for each as well."""

    def __init__(self, address: int, size: int) -> None:
        self._address, self._size = address, size

    @classmethod
    def of(cls, spec: ModuleSpec) -> _Mapped | None:
        """Return None without a compiled file that is as new as its source."""
        try:
            source = os.stat(spec.origin or "")
            with open(spec.cached or "", "rb", buffering=0) as file:
                wanted = (MAGIC_NUMBER, 0, int(source.st_mtime) & 0xFFFFFFFF, source.st_size)
                if file.read(HEAD.size) != HEAD.pack(*wanted):
                    return None
                size = os.fstat(file.fileno()).st_size
                address = _mmap(None, size, mmap.PROT_READ, mmap.MAP_PRIVATE, file.fileno(), 0)
        except OSError:
            return None
        return cls(address, size) if address != _FAILED else None

    def read(self) -> CodeType:
        """By the kernel: to look at a file that was cut short since would end the process."""
        with open("/proc/self/mem", "rb", buffering=0) as memory:
            data = os.pread(memory.fileno(), self._size, self._address)
        _munmap(self._address, self._size)
        code: CodeType = marshal.loads(data[HEAD.size :])
        return code


class _Packed:
    """The code itself, where Python could not store it in a file."""

    def __init__(self, code: CodeType | None) -> None:
        self._data = zlib.compress(marshal.dumps(code), 1)

    def read(self) -> CodeType:
        code: CodeType = marshal.loads(zlib.decompress(self._data))
        return code


_libc = ctypes.CDLL(None)
_mmap, _munmap = _libc.mmap, _libc.munmap
_mmap.restype = ctypes.c_void_p
_mmap.argtypes = (
    ctypes.c_void_p,
    ctypes.c_size_t,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_long,
)
_munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
_FAILED = ctypes.c_void_p(-1).value
