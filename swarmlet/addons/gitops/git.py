"""Reads a remote repository with the program git.

Nothing is checked out: files are read from git's objects. So no hook, filter, submodule or symbolic
link of a repository has any effect. Git sees none of the host's configuration, and credentials
reach it in files that exist only in this process's memory.
"""

from __future__ import annotations

import base64
import errno
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from swarmlet.addons.gitops.source import SourceError
from swarmlet.files.memfd import memory_file
from swarmlet.model.gitsource import transport_of
from swarmlet.stack.unattended import check_content
from swarmlet.util.texts import printable

#: The download of one commit, one file of it, and git's memory.
PACK_BYTES_MAX, FILE_BYTES_MAX, MEMORY_BYTES_MAX = 100 << 20, 4 << 20, 512 << 20
LIST_SECONDS, FETCH_SECONDS = 60.0, 900.0
ERROR_BYTES_MAX = 600
#: What git gets of this process's environment.
VARIABLES = re.compile(r"PATH|(?i:https?_proxy|no_proxy)")
CONFIG = """\
[fetch]
unpackLimit = 1
[maintenance]
auto = false
[pack]
threads = 1
[core]
fsync = none
[http]
followRedirects = false
lowSpeedLimit = 1
lowSpeedTime = 60
"""
SSH = (
    "ssh -F none -o BatchMode=yes -o StrictHostKeyChecking=yes -o UpdateHostKeys=no "
    "-o IdentitiesOnly=yes -o IdentityAgent=none -o ConnectTimeout=30 -o ServerAliveInterval=20 "
    "-o IdentityFile={key} -o UserKnownHostsFile={hosts} -o GlobalKnownHostsFile={hosts}"
)
#: Runs its arguments with those limits. A thread cannot safely set them between fork and exec.
LIMITED = (
    f'ulimit -c 0; ulimit -f {PACK_BYTES_MAX // 512}; ulimit -d {MEMORY_BYTES_MAX >> 10}; exec "$@"'
)
#: How git and servers refuse a commit that no branch or tag ends at.
NOT_A_TIP = re.compile("unadvertised object|not our ref")
#: Commits of each branch that are then fetched to find it: first a few, then all.
DEPTHS = 50, (1 << 31) - 1
#: Git's words, and what they mean here.
CAUSES = {
    "could not read Username": "the server asks for a token, or refuses this one",
    "Host key verification failed": "the server's key is not the one of --known-hosts",
    "Permission denied (publickey": "the server refuses the SSH key, or the key has a passphrase",
    "returned error: 30": "the server redirects; give the final URL, which may end with .git",
}


class TooLarge(SourceError):
    """Trying the same commit again would not help."""


class Commit:
    """The files of a commit. Paths are normalized, and relative to the repository's root."""

    def __init__(self, git: Callable[..., bytes], id_: str) -> None:
        self._git, self._id = git, id_
        self._contents: dict[str, bytes] = {}

    def read(self, path: str) -> bytes:
        """Raises OSError."""
        if path not in self._contents:
            mode, kind, blob, size = self._entries(path).get(path) or ("", "tree", "", "")
            if kind != "blob":
                raise IsADirectoryError(errno.EISDIR, "it is a directory or a submodule")
            if mode == "120000":
                raise OSError(errno.ELOOP, "it is a symbolic link, and those are not followed")
            if not size.isdecimal() or int(size) > FILE_BYTES_MAX:
                raise OSError(errno.EFBIG, f"it has more than {FILE_BYTES_MAX >> 20} MB")
            self._contents[path] = check_content(self._git("cat-file", "blob", blob))
        return self._contents[path]

    def list_files(self, path: str) -> dict[str, bool]:
        """As Sources.list_files. Links and submodules are listed, so that read() refuses them."""
        return {
            name.removeprefix(path).lstrip("/") if path != "." else name: fields[0] == "100755"
            for name, fields in self._entries(path, "-r").items()
        }

    def _entries(self, path: str, *options: str) -> dict[str, list[str]]:
        listed = self._git("ls-tree", "-z", "--long", *options, self._id, "--", path)
        if not listed:
            raise FileNotFoundError(errno.ENOENT, "the commit has no such file")
        entries = (one.partition("\t") for one in listed.decode(errors="replace").split("\0")[:-1])
        return {name: fields.split() for fields, _, name in entries}


class Remote:
    """*settings* and *credentials* are those that model/gitsource.py has checked."""

    def __init__(
        self, settings: Mapping[str, str], credentials: Mapping[str, str], folder: Path
    ) -> None:
        self._url = settings["URL"]
        self._username = settings.get("Username") or "git"
        self._credentials = credentials
        self._folder = folder

    def resolve(self, ref: str) -> tuple[str, str]:
        """Return the commit of a branch or a tag, and the object to fetch. Raises SourceError."""
        if re.fullmatch("[0-9a-f]{40}|[0-9a-f]{64}", ref):
            return ref, ref
        is_whole = ref == "HEAD" or ref.startswith("refs/")
        names = [ref] if is_whole else [f"refs/heads/{ref}", f"refs/tags/{ref}"]
        patterns = [pattern for name in names for pattern in (name, f"{name}^{{}}")]
        kinds = () if is_whole else ("--heads", "--tags")  # the server then leaves out the others
        listed = self._git(None, "ls-remote", *kinds, "--", self._url, *patterns)
        pairs = re.findall(
            r"^([0-9a-f]{40,64})\t(.+)$", listed.decode(errors="replace"), re.MULTILINE
        )
        ids = {name: id_ for id_, name in pairs}
        if len(names) > 1 and all(name in ids for name in names):
            raise SourceError(
                f"{ref} is both a branch and a tag; say which with --ref {' or --ref '.join(names)}"
            )
        for name in names:
            if name in ids:
                return ids.get(f"{name}^{{}}", ids[name]), ids[name]
        what = "default branch; name one with --ref" if ref == "HEAD" else f"branch or tag {ref}"
        raise SourceError(f"the repository has no {what}")

    @contextmanager
    def files(self, id_: str) -> Iterator[Commit]:
        """Fetch a commit or a tag, and yield its files. Raises SourceError."""
        with ExitStack() as stack:
            try:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                repository = stack.enter_context(tempfile.TemporaryDirectory(dir=self._folder))
            except OSError as exc:
                raise SourceError(f"{self._folder}: {exc.strerror}") from None
            hashes = f"--object-format={'sha1' if len(id_) == 40 else 'sha256'}"
            self._git(repository, "init", "--quiet", "--bare", "--template=", hashes)
            try:
                self._fetch(repository, id_)
            except SourceError:
                packs = Path(repository, "objects/pack").glob("*")
                if any(pack.stat().st_size >= PACK_BYTES_MAX for pack in packs):
                    raise TooLarge(f"it has more than {PACK_BYTES_MAX >> 20} MB") from None
                raise
            yield Commit(partial(self._git, repository), id_)

    def _fetch(self, repository: str, id_: str) -> None:
        """Without protocol 2, which many SSH servers lack, only tips can be asked for by ID."""

        def fetch(depth: int, *wanted: str) -> None:
            options = "--quiet", f"--depth={depth}", "--no-tags", "--no-recurse-submodules"
            words = "fetch", *options, "--", self._url, *wanted
            self._git(repository, *words, seconds=FETCH_SECONDS)

        try:
            return fetch(1, id_)
        except SourceError as exc:
            if not NOT_A_TIP.search(str(exc)):
                raise
        for depth in DEPTHS:
            fetch(depth, "+refs/heads/*:refs/heads/*", "+refs/tags/*:refs/tags/*")
            with suppress(SourceError):
                self._git(repository, "cat-file", "-e", id_)
                return None
        raise SourceError(f"no branch or tag of the repository has the commit {id_}")

    def _git(self, repository: str | None, *words: str, seconds: float = LIST_SECONDS) -> bytes:
        """Return its output. Raises SourceError."""
        if (program := shutil.which("git")) is None:
            raise SourceError("git is not installed on the leader; install it on every manager")
        with ExitStack() as stack:
            out, err = (_in_memory(stack, "") for _ in range(2))
            variables = self._environment(stack) | ({"GIT_DIR": repository} if repository else {})
            try:
                code = subprocess.run(  # noqa: TID251 (this process has no event loop)
                    ["/bin/sh", "-c", LIMITED, "sh", program, *words],
                    stdin=subprocess.DEVNULL,
                    stdout=out,
                    stderr=err,
                    env=variables,
                    cwd="/",
                    timeout=seconds,
                    check=False,
                ).returncode
            except subprocess.TimeoutExpired:
                raise SourceError(f"git has not finished within {seconds:g} seconds") from None
            out.seek(0)
            data = out.read(FILE_BYTES_MAX + 1)
            if code == -signal.SIGXFSZ or len(data) > FILE_BYTES_MAX:
                raise SourceError("the repository's answer is too long")
            if code:
                err.seek(0)
                raise SourceError(self._explain(err.read(16 * ERROR_BYTES_MAX), code))
            return data

    def _environment(self, stack: ExitStack) -> dict[str, str]:
        def path_of(text: str) -> str:
            return f"/proc/{os.getpid()}/fd/{_in_memory(stack, text).fileno()}"

        credentials, config = self._credentials, CONFIG
        if "Token" in credentials:
            config += f"extraHeader = Authorization: Basic {self._login()}\n"
        if "CA" in credentials:
            config += f"sslCAInfo = {path_of(credentials['CA'])}\n"
        variables = {name: value for name, value in os.environ.items() if VARIABLES.fullmatch(name)}
        if "SSHKey" in credentials:
            key, hosts = (path_of(credentials[name]) for name in ("SSHKey", "KnownHosts"))
            variables["GIT_SSH_COMMAND"] = SSH.format(key=key, hosts=hosts)
        return variables | {
            "HOME": "/nonexistent",
            "LC_ALL": "C",
            "GIT_CONFIG_GLOBAL": path_of(config),
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_ALLOW_PROTOCOL": transport_of(self._url),
            "GIT_LITERAL_PATHSPECS": "1",
            "GIT_TERMINAL_PROMPT": "0",
        }

    def _login(self) -> str:
        return base64.b64encode(f"{self._username}:{self._credentials['Token']}".encode()).decode()

    def _explain(self, said: bytes, code: int) -> str:
        """A server's own words are among git's, and may quote the token."""
        text = said.decode(errors="replace").partition("fatal: Could not read from remote")[0]
        for words, cause in CAUSES.items():
            if words in text:
                return cause
        if "Token" in self._credentials:
            text = text.replace(self._login(), "***").replace(self._credentials["Token"], "***")
        text = printable(text.replace("fatal: ", ""))
        return " ".join(text.split())[:ERROR_BYTES_MAX] or f"git has ended with code {code}"


def _in_memory(stack: ExitStack, text: str) -> IO[bytes]:
    file = stack.enter_context(open(memory_file("git"), "w+b", buffering=0))  # noqa: SIM115
    os.fchmod(file.fileno(), 0o600)  # ssh refuses a key that others may read
    file.write(text.encode())
    return file
