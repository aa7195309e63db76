"""Loads the daemon's modules, and frees what they hold only for readers and type checkers.

Python keeps the annotations of each function as a second function. A manager has 12,000 of those,
which take 7 MB, and nothing in the daemon reads them. Annotations of classes stay, since records
are encoded by them.

The memory is freed after each module, so that the next one uses it. Freed all at once, it would be
in gaps that cannot be returned to the kernel.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib import machinery
from types import FunctionType, ModuleType
from typing import Any

#: Modules that a library imports at once and the daemon never uses, by their importer.
UNUSED = {
    "trio": {"trio._dtls"},
    "cryptography.hazmat.primitives.serialization": {
        "cryptography.hazmat.primitives.serialization.ssh"
    },
}


def install() -> None:
    """Load all further source files with TrimmingLoader."""
    hook = machinery.FileFinder.path_hook(
        (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
        (TrimmingLoader, machinery.SOURCE_SUFFIXES),
        (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
    )
    sys.path_hooks.insert(0, hook)
    sys.path_importer_cache.clear()


class TrimmingLoader(machinery.SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in UNUSED:
            vars(module)["__lazy_modules__"] = UNUSED[module.__name__]
        with trimmed(module):
            super().exec_module(module)


@contextmanager
def trimmed(module: ModuleType) -> Iterator[None]:
    """Wrap the execution of *module*."""
    # What a module defines stays, so the garbage collector looks at it once and never again.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
        module.__doc__ = None
        _drop_annotations(list(vars(module).values()), module.__name__)
        gc.collect(0)  # a dataclass with slots replaces the class that it was made from
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


def _drop_annotations(values: Iterable[Any], module: str) -> None:
    for value in values:
        kind = type(value)
        if kind is FunctionType:
            value.__annotate__ = None
            # Asking for `__dict__` would give each function an empty one.
            if (wrapped := getattr(value, "__wrapped__", None)) is not None:
                _drop_annotations([wrapped], module)
        elif kind is property:
            _drop_annotations([value.fget], module)
        elif kind is classmethod or kind is staticmethod:
            _drop_annotations([value.__func__], module)
        elif issubclass(kind, type) and value.__module__ == module:
            members = [one for one in vars(value).values() if not issubclass(type(one), type)]
            _drop_annotations(members, module)
