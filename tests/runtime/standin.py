"""The stand-in for the program `wasmtime`: wasmtime.c, compiled where a test wants it."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
import wasmtime

#: What the program needs beside the C library, in its own folder.
LIBRARY = "_libwasmtime.so"


def build(folder: Path, release: str = "36.0.2") -> Path:
    """Make the program in *folder*, which says that it is *release*."""
    folder.mkdir(exist_ok=True)
    (found,) = Path(wasmtime.__file__).parent.glob(f"*/{LIBRARY}")
    (folder / LIBRARY).unlink(missing_ok=True)
    (folder / LIBRARY).symlink_to(found)
    source = Path(__file__).with_name("wasmtime.c")
    defined = ["-D_GNU_SOURCE", f'-DRELEASE="{release}"']
    linked = [f"-L{folder}", f"-l:{LIBRARY}", f"-Wl,-rpath,{folder}"]
    return compiled(source, folder / "wasmtime", *defined, *linked)


def compiled(source: Path, program: Path, *options: str) -> Path:
    if shutil.which("gcc") is None:
        pytest.skip("no gcc, which makes the stand-in")
    subprocess.run(["gcc", "-o", program, source, *options], check=True)
    return program
