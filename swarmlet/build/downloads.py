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
from swarmlet.quickclass import dataclass

#: Seconds without a byte after which a server is given up.
PATIENCE = 30.0
#: What Git leaves the history out by.
ONE_DEEP = "--depth=1"
#: What Docker calls a file that neither its address nor its target gives a name.
UNNAMED = "__unnamed__"
_REFS = {"branch": "refs/heads/", "tag": "refs/tags/"}
_OPTIONS = ("ref", *_REFS, "subdir", "checksum", "commit", "keep-git-dir", "submodules")
_ON = ("", "1", "t", "true")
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


@dataclass(frozen=True, slots=True)
class _Wanted:
    """What the link to a repository says."""

    address: str
    ref: str
    inner: str
    checksum: str
    keeps_git: bool
    has_submodules: bool


def _read_link(link: str) -> _Wanted:
    from urllib.parse import parse_qsl

    address, _, rest = link.partition("#")
    address, _, query = address.partition("?")
    said = dict(zip(("ref", "subdir"), rest.split(":", 1), strict=False))
    for key, value in parse_qsl(query, keep_blank_values=True):
        if key not in _OPTIONS:
            raise BuildError(f"{link}: {key} is not one of {', '.join(_OPTIONS)}")
        if key in _REFS:
            key, value = "ref", _REFS[key] + value.removeprefix(_REFS[key])
        key = "checksum" if key == "commit" else key
        if said.get(key, "") not in ("", value):
            raise BuildError(f"{link}: {said[key]} and {value} contradict each other")
        said[key] = value
    if address.startswith("github.com/"):
        address = f"https://{address}"
    ref = said.get("ref") or "HEAD"
    if address.startswith("-") or ref.startswith("-"):
        raise BuildError(f"{link}: this is not the address of a repository")
    return _Wanted(
        address,
        ref,
        said.get("subdir", "").lstrip("/"),
        said.get("checksum", ""),
        said.get("keep-git-dir", "0").lower() in _ON,
        said.get("submodules", "1").lower() in _ON,
    )


def clone(link: str, folder: Path, *, keeps_git: bool = False, checksum: str = "") -> None:
    """Make *folder* of what a repository has: `URL`, `URL#REF`, `URL#REF:FOLDER` or `URL?tag=TAG`.

    *checksum* is what the hash of the commit begins with, or that of an annotated tag.
    Raises BuildError.
    """
    wanted = _read_link(link)
    work = folder.with_name(f"{folder.name}.git")
    work.mkdir(mode=0o700)
    for words in (
        ("init", "--quiet"),
        ("remote", "add", "origin", wanted.address),  # addresses of submodules may begin there
        ("fetch", "--quiet", "--no-tags", ONE_DEEP, "--", "origin", wanted.ref),
        ("checkout", "--quiet", "FETCH_HEAD"),
    ):
        _git(link, work, words)
    for start in filter(None, (checksum, wanted.checksum)):
        hashes = _git(link, work, ("rev-parse", "HEAD", "FETCH_HEAD")).split()
        if not any(one.startswith(start.lower()) for one in hashes):
            raise BuildError(f"{link}: checksum mismatch: {start} was wanted, {hashes[0]} came")
    if wanted.has_submodules:
        _git(link, work, ("submodule", "--quiet", "update", "--init", "--recursive", ONE_DEEP))
    if keeps_git or wanted.keeps_git:
        _tidy(link, work, wanted.address)
    else:
        shutil.rmtree(work / ".git")
    source = (work / wanted.inner).resolve()
    if not source.is_dir() or not source.is_relative_to(work.resolve()):
        raise BuildError(f"{link}: the repository has no folder {wanted.inner}")
    with suppress(FileNotFoundError):
        folder.rmdir()
    source.rename(folder)
    folder.chmod(0o755)  # a step may mount it for any user
    shutil.rmtree(work, ignore_errors=True)


def _tidy(link: str, folder: Path, address: str) -> None:
    """Make .git fit for an image: with its tag, without a password, and the same each time."""
    fetched = (folder / ".git/FETCH_HEAD").read_text(errors="replace")
    if tag := re.match(r"(\w+)\t\ttag '(\S+)' of ", fetched):
        _git(link, folder, ("update-ref", f"refs/tags/{tag[2]}", tag[1]))
    for words in (
        ("remote", "set-url", "origin", re.sub(r"^(https?://)[^/]*@", r"\1", address)),
        ("submodule", "--quiet", "sync", "--recursive"),
        # The index of a checkout has inodes and times: no step after it would be known again.
        ("read-tree", "HEAD"),
        ("submodule", "--quiet", "foreach", "--recursive", "git read-tree HEAD"),
    ):
        _git(link, folder, words)


def _git(link: str, folder: Path, words: tuple[str, ...]) -> str:
    import subprocess  # most builds need no repository

    try:
        done = subprocess.run(  # noqa: TID251 (this process has no Trio)
            ["git", "-c", "core.logAllRefUpdates=false", *words],
            cwd=folder,
            umask=0o022,
            # No HOME: a .gitconfig there can name commands, which would run on the host.
            env={"PATH": os.defpath, "GIT_TERMINAL_PROMPT": "0"},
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
