"""Python from conda-forge, pruned to what swarmlet needs, with the libraries from PyPI."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import rattler

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / "build/package"
PYTHON = "3.15"
LIBRARY = Path(f"lib/python{PYTHON}")
SITE = LIBRARY / "site-packages"
#: By Debian's name of each architecture: that of uname, and conda's.
MACHINES = {"amd64": ("x86_64", "linux-64"), "arm64": ("aarch64", "linux-aarch64")}
HOST = next(name for name, (machine, _) in MACHINES.items() if machine == os.uname().machine)
#: The minor version of Debian 12's C library.
GLIBC = 36
#: OpenSSL has PREFIX/ssl compiled in. With this prefix it trusts the host's CAs, in /etc/ssl/certs.
PREFIX = "/etc"
#: Parts of the standard library for people at a terminal, for tests and for building extensions.
UNUSED = """__pycache__ site-packages config-* test idlelib tkinter turtle* curses ensurepip venv
    pydoc_data _pyrepl profiling *.orig _sysconfigdata_*conda* _test* _ctypes_test* _xxtest* xx*
    _tkinter* _curses* readline* _remote_debugging* _uuid*""".split()  # noqa: SIM905
#: The zygote executes Python from a mount without a path, so this one must be the host's.
FROM_HOST = {"libgcc_s.so.1"}
#: What swarmlet loads by ctypes and a host may lack, by conda-forge's package. An upgrade installs
#: no dependencies. The loader finds them by the search path of Python's own binaries.
LOADED = {"libnghttp2": "libnghttp2.so.14"}


def say(text: str) -> None:
    print(f"== {text}", file=sys.stderr)


def run(*words: str | Path, env: dict[str, str] | None = None) -> str:
    """Return what a command prints, and end with its complaints if it fails."""
    done = subprocess.run(words, capture_output=True, text=True, env=os.environ | (env or {}))
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}package: {words[0]} failed: see above")
    return done.stdout


def fetch(target: Path, architecture: str, *others: str, prefix: str | None = None) -> None:
    """Install conda-forge's Python in *target*, with *others* of its packages."""
    say(f"fetching Python {PYTHON} for {architecture}")
    subdir = rattler.Subdir(MACHINES[architecture][1])
    system = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in (("__glibc", f"2.{GLIBC}"), ("__linux", "5.14"), ("__unix", "0"))
    ]

    async def install() -> None:
        records = await rattler.solve(
            ["conda-forge"],
            [f"python={PYTHON}", *others],
            platforms=[subdir, "noarch"],
            virtual_packages=system,
        )
        await rattler.install(
            records,
            target,
            cache_dir=CACHE / "downloads",
            platform=subdir,
            show_progress=False,
            alternative_target_prefix=prefix,
        )

    shutil.rmtree(target, ignore_errors=True)
    asyncio.run(install())


def make_base(tree: Path, architecture: str, python: Path, requirements: Sequence[str]) -> None:
    """Fill *tree* with all of a package but swarmlet. *python* is one that runs on this machine."""
    with tempfile.TemporaryDirectory(dir=tree.parent) as scratch:
        forge = Path(scratch, "forge")
        fetch(forge, architecture, *LOADED, prefix=PREFIX)
        _copy_python(forge, tree)
    say("installing the libraries")
    machine = MACHINES[architecture][0]
    platforms = [f"--platform=manylinux_2_{minor}_{machine}" for minor in range(GLIBC, 16, -1)]
    platforms.append(f"--platform=manylinux2014_{machine}")
    pip_install(python, tree, "--only-binary=:all:", *platforms, *requirements)
    for tests in ("trio/_tests", "trio/_core/_tests", "jsonschema/tests", "referencing/tests"):
        shutil.rmtree(tree / SITE / tests, ignore_errors=True)
    strip = "strip" if architecture == HOST else f"{machine}-linux-gnu-strip"
    # Libraries that auditwheel has patched do not survive it.
    run(strip, "--strip-unneeded", *(one for one in _programs(tree) if ".libs" not in str(one)))
    _list_licenses(tree)
    compile_all(python, tree, tree / LIBRARY)


def pip_install(python: Path, tree: Path, *words: str, env: dict[str, str] | None = None) -> None:
    options = "--no-compile", "--disable-pip-version-check", "--target", tree / SITE
    run(python, "-Im", "pip", "install", *options, *words, env=env)
    shutil.rmtree(tree / SITE / "bin", ignore_errors=True)


def compile_all(python: Path, tree: Path, *folders: Path) -> None:
    mode = "--invalidation-mode=timestamp"
    run(python, "-Im", "compileall", "-q", "-j0", mode, "-s", tree, *folders)


def _copy_python(forge: Path, tree: Path) -> None:
    (tree / "bin").mkdir(parents=True)
    shutil.copy2(forge / f"bin/python{PYTHON}", tree / "bin/python3")
    shutil.copytree(forge / LIBRARY, tree / LIBRARY, ignore=shutil.ignore_patterns(*UNUSED))
    for settings in (tree / LIBRARY).glob("_sysconfigdata*.py"):
        text = re.sub(r"'TZPATH': .*", "'TZPATH': '/usr/share/zoneinfo',", settings.read_text())
        settings.write_text(text)
    copied = {f"bin/python{PYTHON}"}
    for name in LOADED.values():
        shutil.copy2(forge / "lib" / name, tree / "lib" / name)
        copied.add(f"lib/{name}")
    waiting = list(_programs(tree))
    while waiting:
        for name in re.findall(r"\(NEEDED\).*\[(.+)\]", run("readelf", "-d", waiting.pop())):
            source, target = forge / "lib" / name, tree / "lib" / name
            if source.exists() and not target.exists() and name not in FROM_HOST:
                waiting.append(Path(shutil.copy2(source, target)))
                copied.add(f"lib/{name}")
    for path in sorted(forge.glob("conda-meta/*.json")):
        record = json.loads(path.read_text())
        if copied & set(record["files"]):
            target = tree / "share/licenses" / record["name"]
            if (texts := Path(record["extracted_package_dir"], "info/licenses")).exists():
                shutil.copytree(texts, target)
            _note_license(tree, record["name"], record["version"], record["license"])


def _programs(tree: Path) -> Iterator[Path]:
    yield tree / "bin/python3"
    yield from (path for path in tree.rglob("*.so*") if re.search(r"\.so[.0-9]*$", path.name))


def _list_licenses(tree: Path) -> None:
    for metadata in sorted((tree / SITE).glob("*.dist-info/METADATA")):
        text = metadata.read_text()
        name, _, version = metadata.parent.stem.partition("-")
        keys = "License-Expression:", "Classifier: License :: OSI Approved ::", "License:"
        found = (re.search(rf"^{key} (.+)", text, re.MULTILINE) for key in keys)
        _note_license(tree, name, version, next((one[1] for one in found if one), "see its text"))


def _note_license(tree: Path, name: str, version: str, license_: str) -> None:
    index = tree / "share/licenses/INDEX"
    index.parent.mkdir(parents=True, exist_ok=True)
    with index.open("a") as file:
        file.write(f"{name} {version}: {license_}\n")
