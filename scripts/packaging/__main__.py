"""Adds swarmlet to the interpreter, and packs the tree as a .deb and as a plain archive."""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import runpy
import shutil
import tempfile
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from scripts.packaging import interpreter
from scripts.packaging.interpreter import CACHE, HOST, MACHINES, ROOT, SITE, run, say

HERE = Path(__file__).resolve().parent
#: Extras that are packed only on request, since they add a third, and those that never are.
OPTIONAL, FOR_DEVELOPERS = ("scan", "wasm"), ("dev", "docs")
#: It resolves all links, so that a process and those that it starts stay with their own version.
LAUNCHER = """#!/bin/sh
own=$(readlink -f "$0")
exec "${{own%/*}}/python3" -Ic 'import sys, {module} as m; del sys.argv[0]; m.main()' "$0" "$@"
"""
LEVELS = "from swarmlet.manager.levels import OLDEST, SCHEMA; print(SCHEMA, OLDEST)"
COMPLETIONS = {
    "bash": "bash-completion/completions/swarmlet",
    "zsh": "zsh/site-functions/_swarmlet",
    "fish": "fish/vendor_completions.d/swarmlet.fish",
}
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def cached(name: str, inputs: object, make: Callable[[Path], None], *, reuse: bool) -> Path:
    """Return a directory that *make* has filled, from the same *inputs* if it is reused."""
    folder, stamp = CACHE / name, CACHE / f"{name}.inputs"
    if not (reuse and stamp.exists() and stamp.read_text() == repr(inputs)):
        stamp.unlink(missing_ok=True)
        shutil.rmtree(folder, ignore_errors=True)
        make(folder)
        stamp.write_text(repr(inputs))
    return folder


def build_tree(architecture: str, version: str, asked: list[str], *, reuse: bool) -> Path:
    """Return the directory with all that is installed."""

    def builder(folder: Path) -> None:
        interpreter.fetch(folder, HOST, "pip")

    python = cached("python", interpreter.PYTHON, builder, reuse=reuse) / "bin/python3"
    extras = PROJECT["optional-dependencies"]
    left_out = {*OPTIONAL, *FOR_DEVELOPERS} - {*asked}
    wanted = PROJECT["dependencies"] + [
        one for name in extras if name not in left_out for one in extras[name]
    ]
    recipe = Path(interpreter.__file__).read_text()

    def base_for(name: str) -> Path:
        make = partial(interpreter.make_base, architecture=name, python=python, requirements=wanted)
        return cached(f"base-{name}", (wanted, recipe), make, reuse=reuse or name != architecture)

    bases = {name: base_for(name) for name in sorted({HOST, architecture})}

    def make(tree: Path) -> None:
        shutil.copytree(bases[architecture], tree)
        add_swarmlet(tree, python)
        # Only this machine's libraries can be imported here.
        path = {"PYTHONPATH": f"{bases[HOST] / SITE}:{tree / SITE}"}
        describe(tree, architecture, version, partial(run, python, "-BP", env=path))

    inputs = version, wanted, [path.read_text() for path in sorted(HERE.glob("*.py"))]
    return cached(f"tree-{architecture}", inputs, make, reuse=reuse)


def add_swarmlet(tree: Path, python: Path) -> None:
    say("installing swarmlet")
    before = set((tree / SITE).iterdir())
    with tempfile.TemporaryDirectory() as scratch:
        # setuptools would take files that were deleted since from its last build in the source.
        settings = Path(scratch, "setup.cfg")
        settings.write_text(f"[build]\nbuild_base={scratch}\n[egg_info]\negg_base={scratch}\n")
        env = {"DIST_EXTRA_CONFIG": str(settings)}
        interpreter.pip_install(python, tree, "--no-deps", str(ROOT), env=env)
    next((tree / SITE).glob("swarmlet-*/direct_url.json")).unlink()  # it names this machine's path
    interpreter.compile_all(python, tree, *set((tree / SITE).iterdir()) - before)
    for name, entry in PROJECT["scripts"].items():
        write(tree / "bin" / name, LAUNCHER.format(module=entry.partition(":")[0]), 0o755)
    shutil.copy(ROOT / "LICENSE", tree / "share/licenses")


def describe(tree: Path, architecture: str, version: str, python: Callable[..., str]) -> None:
    """Write the man page, the completions and the manifest; *python* can import the new code."""
    write(tree / "share/man/man1/swarmlet.1", python(HERE / "manpage.py"))
    for shell, name in COMPLETIONS.items():
        main = "from swarmlet.cli.entry import main; main()"
        write(tree / "share" / name, python("-c", main, "completion", shell))
    level, oldest = map(int, python("-c", LEVELS).split())
    size = sum(path.stat().st_size for path in tree.rglob("*") if path.is_file())
    manifest = {"version": version, "architecture": architecture, "size": size}
    manifest |= {"level": level, "oldest_level": oldest}
    write(tree / "MANIFEST.json", json.dumps(manifest, indent=1) + "\n")
    run("chmod", "-R", "u+w,go-w,a+rX", tree)


def write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)


def pack_archive(tree: Path, target: Path, version: str, *, quick: bool) -> None:
    # By name, so that MANIFEST.json comes first.
    options = "--sort=name", "--owner=0", "--group=0", "--hard-dereference"
    rename = f"--transform=s|^\\.|swarmlet-{version}|S"
    compress = "zstd -1" if quick else "xz -T0 -6"
    run("tar", "-I", compress, *options, rename, "-cf", target, "-C", tree, ".")


def pack_deb(tree: Path, target: Path, version: str, *, quick: bool) -> None:
    manifest = json.loads((tree / "MANIFEST.json").read_text())
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        top = Path(scratch, "top")
        shutil.copytree(tree, top / "usr/lib/swarmlet", copy_function=os.link)
        for script in ("postinst", "prerm", "postrm"):
            write(top / "DEBIAN" / script, (HERE / "debian" / script).read_text(), 0o755)
        control = (HERE / "debian/control").read_text()
        fields = manifest | {
            "version": version.replace(".dev", "~dev"),  # dpkg sorts a tilde before the release
            "kibibytes": 2 * manifest["size"] >> 10,  # with the copy in /opt/swarmlet
        }
        write(top / "DEBIAN/control", control.format(**fields))
        notice = (HERE / "debian/copyright").read_text()
        index = (tree / "share/licenses/INDEX").read_text()
        write(top / "usr/share/doc/swarmlet/copyright", notice + index)
        compress = ("-Zzstd", "-z1") if quick else ("-Zxz", "-z6")
        run("dpkg-deb", "--root-owner-group", *compress, "--build", top, target)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/package")
    parser.add_argument("--architecture", choices=MACHINES, default=HOST)
    parser.add_argument("--output", type=Path, default=ROOT / "dist")
    parser.add_argument("--format", choices=("deb", "archive"))
    parser.add_argument("--extra", choices=OPTIONAL, action="append", default=[])
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--reuse", action="store_true")
    options = parser.parse_args()
    os.umask(0o022)
    version = runpy.run_path(str(ROOT / "setup.py"))["stamp"](ROOT)
    options.output.mkdir(parents=True, exist_ok=True)
    name = options.output.resolve() / f"swarmlet_{version}_{options.architecture}"
    packers = {
        "deb": (pack_deb, ".deb"),
        "archive": (pack_archive, ".tar.zst" if options.quick else ".tar.xz"),
    }
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        tree = build_tree(options.architecture, version, options.extra, reuse=options.reuse)
        for kind in [options.format] if options.format else packers:
            pack, suffix = packers[kind]
            target = Path(f"{name}{suffix}")
            say(f"packing {target.name}")
            pack(tree, target, version, quick=options.quick)
            print(target, flush=True)


if __name__ == "__main__":
    main()
