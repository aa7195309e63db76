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
from collections.abc import Iterable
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
        super().exec_module(module)
        trim(module)


def trim(module: ModuleType) -> None:
    """Call it when *module* has been executed."""
    module.__doc__ = None
    _drop_annotations(list(vars(module).values()), module.__name__)
    # A dataclass with slots leaves the class behind that it was made from. The collector is off
    # while a thread has descriptors of its own (overlay/fdthread.py), and this may be that thread.
    if gc.isenabled():
        gc.collect(1)
        gc.freeze()  # the rest stays, so no later collection needs to look at it


def _drop_annotations(values: Iterable[Any], module: str) -> None:
    for value in values:
        kind = type(value)
        if kind is FunctionType:
            value.__annotate__ = None
            if (wrapped := getattr(value, "__wrapped__", None)) is not None:
                _drop_annotations([wrapped], module)
        elif kind is property:
            _drop_annotations([value.fget], module)
        elif kind is classmethod or kind is staticmethod:
            _drop_annotations([value.__func__], module)
        elif issubclass(kind, type) and value.__module__ == module:
            members = [one for one in vars(value).values() if not issubclass(type(one), type)]
            _drop_annotations(members, module)
