"""ADD of a URL, and contexts that are elsewhere. Sync: it runs in the build's own process."""

from __future__ import annotations

import hashlib
import os
import posixpath
import re
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
lazy import subprocess
lazy import urllib.parse
lazy from email.utils import parsedate_to_datetime
lazy from urllib.parse import parse_qsl, unquote

from swarmlet.build.errors import BuildError
from swarmlet.files.urls import hide_logins
from swarmlet.images.errors import RegistryError
from swarmlet.util.records import dataclass
lazy from swarmlet.images.downloading import fetch
lazy from swarmlet.images.proxies import settings

#: Seconds without a byte after which a server is given up.
READ_TIMEOUT = 120.0
#: What Git leaves the history out by.
ONE_DEEP = "--depth=1"
#: What Docker calls a file that neither its address nor its target gives a name.
UNNAMED = "__unnamed__"
#: The user of a link whose password is the whole value of the header Authorization.
AS_HEADER = "x-authorization-header"
#: The secrets with a login for Git, in BuildKit's order, and the user that each is sent as.
GIT_SECRETS = {"GIT_AUTH_HEADER": AS_HEADER, "GIT_AUTH_TOKEN": "x-access-token"}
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


def clone(link: str, folder: Path, *, keeps_git: bool = False, checksum: str = "") -> int:
    """Make *folder* of what a repository has: `URL`, `URL#REF`, `URL#REF:FOLDER` or `URL?tag=TAG`.

    *checksum* is what the hash of the commit begins with, or that of an annotated tag.
    Returns the time of the commit. Raises BuildError.
    """
    wanted = _read_link(link)
    address, environment = _without_login(wanted.address)
    link, work = hide_logins(link), folder.with_name(f"{folder.name}.git")
    git = partial(_git, link, work, environment | _proxies_for_git())
    work.mkdir(mode=0o700)
    for words in (
        ("init", "--quiet"),
        ("remote", "add", "origin", address),  # addresses of submodules may begin there
        ("fetch", "--quiet", "--no-tags", ONE_DEEP, "--", "origin", wanted.ref),
        ("checkout", "--quiet", "FETCH_HEAD"),
    ):
        git(words)
    for start in filter(None, (checksum, wanted.checksum)):
        hashes = git(("rev-parse", "HEAD", "FETCH_HEAD")).split()
        if not any(one.startswith(start.lower()) for one in hashes):
            raise BuildError(f"{link}: checksum mismatch: {start} was wanted, {hashes[0]} came")
    committed = int(git(("log", "-1", "--format=%ct")).strip() or 0)
    if wanted.has_submodules:
        git(("submodule", "--quiet", "update", "--init", "--recursive", ONE_DEEP))
    if keeps_git or wanted.keeps_git:
        _tidy(git, work)
    else:
        shutil.rmtree(work / ".git")
    source = (work / wanted.inner).resolve()
    if not source.is_dir() or not source.is_relative_to(work.resolve()):
        raise BuildError(f"{link}: the repository has no directory {wanted.inner}")
    with suppress(FileNotFoundError):
        folder.rmdir()
    source.rename(folder)
    folder.chmod(0o755)  # a step may mount it for any user
    shutil.rmtree(work, ignore_errors=True)
    return committed


def _without_login(address: str) -> tuple[str, dict[str, str]]:
    """Return it, and variables by which Git gets the login: any user can see a command's words."""
    found = re.match(r"(https?://)([^/]*)@([^/]*)", address)
    if found is None:
        return address, {}
    user, _, password = (unquote(one, errors="surrogateescape") for one in found[2].partition(":"))
    server = found[1] + found[3]
    plain = server + address[found.end() :]
    if user == AS_HEADER:
        if not password.isprintable():
            raise BuildError("the secret GIT_AUTH_HEADER must be one line, such as `Bearer TOKEN`")
        return plain, {
            "GIT_CONFIG_COUNT": "2",
            "GIT_CONFIG_KEY_0": f"http.{server}.extraHeader",
            "GIT_CONFIG_VALUE_0": f"Authorization: {password}",
            # Git would send the header on to whichever host a redirect names.
            "GIT_CONFIG_KEY_1": f"http.{server}.followRedirects",
            "GIT_CONFIG_VALUE_1": "false",
        }
    return plain, {
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"credential.{server}.helper",
        "GIT_CONFIG_VALUE_0": "!f() { printf '%s' \"$LOGIN\"; }; f",
        # Git sends no login without a user, and servers that take `:TOKEN` ignore the name.
        "LOGIN": f"username={user or 'x-access-token'}\npassword={password}\n",
    }


def _proxies_for_git() -> dict[str, str]:
    found = {
        name: text.replace("socks5://", "socks5h://") for name, text in settings(os.environ).items()
    }
    if found.get("no_proxy") != "*":
        found["no_proxy"] = f"localhost,127.0.0.1,::1,{found.get('no_proxy', '')}"
    return found


def _tidy(git: Callable[[tuple[str, ...]], str], folder: Path) -> None:
    """Make .git fit for an image: with its tag, and the same each time."""
    fetched = (folder / ".git/FETCH_HEAD").read_text(errors="replace")
    if tag := re.match(r"(\w+)\t\ttag '(\S+)' of ", fetched):
        git(("update-ref", f"refs/tags/{tag[2]}", tag[1]))
    for words in (
        # The index of a checkout has inodes and times: no step after it would be known again.
        ("read-tree", "HEAD"),
        ("submodule", "--quiet", "foreach", "--recursive", "git read-tree HEAD"),
    ):
        git(words)


def _git(link: str, folder: Path, environment: Mapping[str, str], words: tuple[str, ...]) -> str:
    try:
        done = subprocess.run(  # noqa: TID251 (this process has no Trio)
            ["git", "-c", "core.logAllRefUpdates=false", *words],
            cwd=folder,
            umask=0o022,
            # No HOME: a .gitconfig there can name commands, which would run on the host.
            env={"PATH": os.defpath, "GIT_TERMINAL_PROMPT": "0", **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
        )
    except FileNotFoundError:
        raise BuildError(f"{link}: this host has no git; install the package git") from None
    if done.returncode and ONE_DEEP in words and "shallow" in done.stderr:
        # A plain web server has the repository as files, and gives it whole.
        return _git(link, folder, environment, tuple(word for word in words if word != ONE_DEEP))
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"git {words[0]} failed"]
        raise BuildError(f"{link}: {lines[-1]}")
    return done.stdout


def download(link: str, folder: Path, checksum: str, target: str) -> str:
    """Write what *link* leads to into *folder*; return its name, the link's own or *target*'s.

    Raises BuildError.
    """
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
            headers = fetch(link, write, seconds=READ_TIMEOUT)
    except FileExistsError:
        raise BuildError(f"{link}: another source has the name {name} as well") from None
    except (OSError, ValueError, RegistryError) as error:
        raise BuildError(f"{link}: {error}") from None
    digest = f"sha256:{total.hexdigest()}"
    if checksum and digest != checksum:
        raise BuildError(f"{link}: digest mismatch: {checksum} was wanted, {digest} came")
    path.chmod(0o600)
    moment = 0.0
    with suppress(ValueError, TypeError, OverflowError):
        moment = parsedate_to_datetime(headers.get("last-modified", "")).timestamp()
    os.utime(path, (moment, moment))
    return name
