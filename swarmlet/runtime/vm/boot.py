"""What a virtual machine boots: a kernel of this host, and guest.py with its interpreter.

`made` puts both into a directory that is kept, named by what they are made of. No program of a
distribution goes in: the files are those that Python itself has open once guest.py is loaded.
"""

from __future__ import annotations

import gzip
import hashlib
import importlib
import importlib.util
import json
import lzma
import marshal
import os
import shutil
import stat
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from swarmlet.fields.errors import SpecError
from swarmlet.files import trees
from swarmlet.files.checksums import is_whole, note_sums
from swarmlet.files.durable import sync_file, sync_folder

KERNEL, INITRD = "kernel", "initrd"
#: Modules of the kernel, if they are not in it already.
MODULES = ("virtio_pci", "virtio_console", "virtio_net", "9pnet_virtio", "9p")
#: How elf(5) programs of x86_64 name the loader.
LOADER = "/lib64/ld-linux-x86-64.so.2"
#: Loads what a machine needs, and tells which files that took.
LISTING = """
import sys
sys.path.append(sys.argv[1])
import swarmlet.runtime.vm.guest, json
modules = {n: getattr(m, "__file__", None) or "" for n, m in list(sys.modules.items())}
maps = [line.split(None, 5) for line in open("/proc/self/maps")]
files = sorted({fields[5].strip() for fields in maps if len(fields) == 6 and fields[5][0] == "/"})
print(json.dumps({"modules": modules, "files": files}))
"""
MAIN = "from swarmlet.runtime.vm.guest import main\nmain()\n"


#: Containers that start together need one directory.
_making = threading.Lock()


class Listing(NamedTuple):
    """What a process has loaded: Python's modules with their files, and files of any kind."""

    modules: dict[str, str]
    files: list[str]


class Entry(NamedTuple):
    path: str
    mode: int
    content: bytes = b""
    device: tuple[int, int] = (0, 0)


def made(state: Path) -> tuple[Path, str]:
    """Return the directory with a machine's kernel and initrd, and the arguments of the kernel.

    *state* may have a kernel of its own for machines, in `kernel/boot` and `kernel/lib/modules`,
    as a package has them. Raises SpecError that says what is missing.
    """
    kernel, modules = find_kernel([state / "kernel", Path("/")])
    listing = listed()
    python = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
    folders = sorted({os.path.dirname(path) for path in listing.files if ".so" in path})
    arguments = f"LD_LIBRARY_PATH={':'.join(folders)} rdinit={python} -- -ISB /main.py"
    parts = [__file__, str(kernel), *listing.files, *listing.modules.values()]
    times = [(str(path), os.stat(path).st_mtime_ns) for path in parts if os.path.exists(path)]
    digest = hashlib.sha256(json.dumps(times).encode()).hexdigest()[:16]
    folder = state / digest
    with _making:
        if not is_whole(folder):
            state.mkdir(0o755, parents=True, exist_ok=True)
            for old in state.iterdir():  # running machines have theirs in memory
                if old.name != "kernel":
                    trees.remove_all(old)
            new = state / "new"
            new.mkdir(0o755)
            shutil.copy(kernel, new / KERNEL)
            (new / INITRD).write_bytes(archive(contents(listing, modules)))
            note_sums(new)
            for name in (KERNEL, INITRD):
                sync_file(new / name)
            sync_folder(new)
            new.rename(folder)
            sync_folder(state)
    return folder, arguments


def find_kernel(roots: list[Path]) -> tuple[Path, list[Path]]:
    """Return the newest kernel that can be a machine's, and the modules to load, in their order."""
    for root in roots:
        found = sorted(root.glob("boot/vmlinuz-*"), key=lambda path: path.stat().st_mtime)
        for kernel in reversed(found):
            version = kernel.name.partition("-")[2]
            for base in (root / "lib/modules", root / "usr/lib/modules"):
                if (modules := needed(base / version)) is not None:
                    return kernel, modules
    text = "this host has no kernel that can use virtio and 9p; install one, as linux-image-amd64"
    raise SpecError("runtime", f"{text}, or unpack it into {roots[0]}")


def needed(folder: Path) -> list[Path] | None:
    """Return the files of MODULES and of what they need, each after those; None: not all there."""
    try:
        lines = (folder / "modules.dep").read_text().splitlines()
        builtin = {_name(line) for line in (folder / "modules.builtin").read_text().splitlines()}
    except FileNotFoundError:
        return None
    paths = {
        _name(path): (path, rest.split()) for path, _, rest in (x.partition(":") for x in lines)
    }
    order: dict[str, None] = {}
    for name in MODULES:
        if name in builtin:
            continue
        if name not in paths:
            return None
        path, rest = paths[name]
        order |= dict.fromkeys([*reversed(rest), path])
    return [folder / path for path in order]


def _name(path: str) -> str:
    return path.rpartition("/")[2].partition(".")[0].replace("-", "_")


@cache
def listed() -> Listing:
    """Return the Python modules and the files of a process that has loaded guest.py."""
    root = str(Path(__file__).parents[3])
    command = [sys.executable, "-ISB", "-c", LISTING, root]
    # In a thread of the daemon's, once for each release of it.
    done = subprocess.run(command, capture_output=True, check=True)  # noqa: TID251
    return Listing(**json.loads(done.stdout))


def contents(listing: Listing, modules: list[Path]) -> Iterator[Entry]:
    """Yield all that a machine has before it sees the image."""
    for name in ("proc", "sys", "dev", "image", "modules"):
        yield Entry(f"/{name}", stat.S_IFDIR | 0o755, b"")
    yield Entry("/dev/console", stat.S_IFCHR | 0o600, device=(5, 1))
    yield Entry("/main.py", stat.S_IFREG | 0o644, MAIN.encode())
    for index, path in enumerate(modules):
        yield Entry(f"/modules/{index:03d}", stat.S_IFREG | 0o644, unpacked(path))
    library = os.path.dirname(os.__file__)
    for name, file in listing.modules.items():
        if not file or name in ("__main__", "os.path"):
            continue
        if not file.endswith(".py"):
            yield Entry(file, stat.S_IFREG | 0o755, _read(file))
            continue
        place = f"{library}/{name.replace('.', '/')}"
        place += "/__init__.pyc" if file.endswith("/__init__.py") else ".pyc"
        yield Entry(place, stat.S_IFREG | 0o644, compiled(file))
    for file in listing.files:
        if not file.startswith(library):
            yield Entry(file, stat.S_IFREG | 0o755, _read(file))
            if ".so." in file:
                # By this name others need it: libffi.so.8 is a link to libffi.so.8.1.2.
                folder, _, name = file.rpartition("/")
                for link in Path(folder).glob(f"{name.partition('.so.')[0]}.so.*"):
                    if link.is_symlink() and os.path.realpath(link) == file:
                        yield Entry(str(link), stat.S_IFLNK | 0o777, name.encode())
    yield Entry(LOADER, stat.S_IFREG | 0o755, _read(LOADER))


def compiled(path: str) -> bytes:
    """Return the module at *path* as one without a source: to compile it there takes longer."""
    code = compile(_read(path), path, "exec", dont_inherit=True)
    return importlib.util.MAGIC_NUMBER + bytes(12) + marshal.dumps(code)


def unpacked(path: Path) -> bytes:
    """Return a module of the kernel, which distributions compress in different ways."""
    data = path.read_bytes()
    match path.suffix:
        case ".xz":
            return lzma.decompress(data)
        case ".gz":
            return gzip.decompress(data)
        case ".zst":
            from compression import zstd  # not every Python is built with it

            return zstd.decompress(data)
    return data


def _read(path: str) -> bytes:
    return Path(path).read_bytes()


def archive(entries: Iterable[Entry]) -> bytes:
    """Return *entries*, and the folders around them, as the kernel unpacks them (cpio, newc)."""
    out = bytearray()
    known: set[str] = set()
    for entry in entries:
        parts = entry.path.strip("/").split("/")
        folders = ("/".join(parts[:length]) for length in range(1, len(parts)))
        for one in (*(Entry(path, stat.S_IFDIR | 0o755) for path in folders), entry):
            name = one.path.strip("/")
            if name not in known:
                known.add(name)
                out += _packed(len(known), name, one)
    return bytes(out + _packed(0, "TRAILER!!!", Entry("", 0)))


def _packed(number: int, name: str, entry: Entry) -> bytes:
    path = name.encode() + b"\0"
    links = 2 if stat.S_ISDIR(entry.mode) else 1
    size = len(entry.content)
    fields = (number, entry.mode, 0, 0, links, 0, size, 0, 0, *entry.device, len(path), 0)
    head = b"070701" + b"".join(b"%08X" % field for field in fields) + path
    return head + bytes(-len(head) % 4) + entry.content + bytes(-size % 4)
