"""ADD of a URL, and contexts that are elsewhere. Sync: it runs in the build's own process."""

from __future__ import annotations

import hashlib
import os
import posixpath
import re
import shutil
from contextlib import suppress
from pathlib import Path

from swarmlet.build.errors import BuildError

#: Seconds without a byte after which a server is given up.
PATIENCE = 30.0
#: What Git leaves the history out by.
ONE_DEEP = "--depth=1"
#: What Docker calls a file that neither its address nor its target gives a name.
UNNAMED = "__unnamed__"
_CHECKSUM = re.compile(r"sha256:[0-9a-f]{64}")


def _path_of(link: str) -> str:
    return re.split("[?#]", link.partition("://")[2] or link)[0].partition("/")[2]


def is_link(source: str) -> bool:
    """Whether a source of ADD is elsewhere."""
    return "://" in source or source.startswith("git@")


def is_repository(link: str) -> bool:
    """Whether Git is meant and no file."""
    by_name = link.startswith(("git://", "ssh://", "git@", "github.com/"))
    return by_name or _path_of(link).endswith(".git")


def clone(link: str, folder: Path, *, keeps_git: bool = False, checksum: str = "") -> None:
    """Make *folder* of what a repository has: `URL`, `URL#REF` or `URL#REF:FOLDER`.

    *checksum* is what the hash of the commit begins with, or that of an annotated tag.
    Raises BuildError.
    """
    address, _, rest = link.partition("#")
    ref, _, inner = rest.partition(":")
    if address.startswith("github.com/"):
        address = f"https://{address}"
    if (address + (ref or "HEAD")).startswith("-") or ref.startswith("-"):
        raise BuildError(f"{link}: this is not the address of a repository")
    work = folder.with_name(f"{folder.name}.git")
    work.mkdir(mode=0o700)
    for words in (
        ("init", "--quiet"),
        ("fetch", "--quiet", ONE_DEEP, "--", address, ref or "HEAD"),
        ("checkout", "--quiet", "FETCH_HEAD"),
    ):
        _git(link, work, words)
    if checksum:
        hashes = _git(link, work, ("rev-parse", "HEAD", "FETCH_HEAD")).split()
        if not any(one.startswith(checksum.lower()) for one in hashes):
            raise BuildError(f"{link}: checksum mismatch: {checksum} was wanted, {hashes[0]} came")
    _git(link, work, ("submodule", "--quiet", "update", "--init", "--recursive", ONE_DEEP))
    if not keeps_git:
        shutil.rmtree(work / ".git")
    source = (work / inner).resolve()
    if not source.is_dir() or not source.is_relative_to(work.resolve()):
        raise BuildError(f"{link}: the repository has no folder {inner}")
    with suppress(FileNotFoundError):
        folder.rmdir()
    source.rename(folder)
    folder.chmod(0o755)  # a step may mount it for any user
    shutil.rmtree(work, ignore_errors=True)


def _git(link: str, folder: Path, words: tuple[str, ...]) -> str:
    import subprocess  # most builds need no repository

    try:
        done = subprocess.run(  # noqa: TID251 (this process has no Trio)
            ["git", *words],
            cwd=folder,
            env={"PATH": os.defpath, "HOME": str(folder), "GIT_TERMINAL_PROMPT": "0"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
        )
    except FileNotFoundError:
        raise BuildError(f"{link}: this host has no git; install the package git") from None
    if done.returncode and ONE_DEEP in words and "shallow" in done.stderr:
        # A plain web server has the repository as files, and gives it whole.
        return _git(link, folder, tuple(word for word in words if word != ONE_DEEP))
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"git {words[0]} failed"]
        raise BuildError(f"{link}: {lines[-1]}")
    return done.stdout


def download(link: str, folder: Path, checksum: str, target: str) -> str:
    """Write what *link* leads to into *folder*; return its name, the link's own or *target*'s.

    Raises BuildError.
    """
    # They bring TLS with them, and few builds need it.
    import urllib.parse
    from email.utils import parsedate_to_datetime

    from swarmlet.files.fetching import NotFetched, fetch

    if not link.startswith(("http://", "https://")):
        raise BuildError(f"{link}: only http:// and https:// can be added")
    if checksum and not _CHECKSUM.fullmatch(checksum):
        raise BuildError(f"--checksum={checksum} is not sha256: and 64 digits")
    wanted = urllib.parse.unquote(_path_of(link))
    names = map(posixpath.basename, (wanted, target, wanted.rstrip("/")))
    name = next((name for name in names if name not in ("", ".", "..")), UNNAMED)
    total = hashlib.sha256()
    path = folder / name

    def write(piece: bytes) -> None:
        total.update(piece)
        file.write(piece)

    try:
        with path.open("xb") as file:
            modified = fetch(link, write, seconds=PATIENCE).get("Last-Modified", "")
    except FileExistsError:
        raise BuildError(f"{link}: another source has the name {name} as well") from None
    except (NotFetched, OSError, ValueError) as error:
        raise BuildError(f"{link}: {error}") from None
    digest = f"sha256:{total.hexdigest()}"
    if checksum and digest != checksum:
        raise BuildError(f"{link}: digest mismatch: {checksum} was wanted, {digest} came")
    path.chmod(0o600)
    moment = 0.0
    with suppress(ValueError, TypeError, OverflowError):
        moment = parsedate_to_datetime(modified).timestamp()
    os.utime(path, (moment, moment))
    return name
