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
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import IO

from swarmlet.addons.gitops.source import SourceError
from swarmlet.files.memfd import memory_file
from swarmlet.model.gitsource import transport_of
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
#: Git's words, and what they mean here.
CAUSES = {
    "could not read Username": "the server asks for a token, or refuses this one",
    "Host key verification failed": "the server's key is not the one of --known-hosts",
    "Permission denied (publickey": "the server refuses the SSH key, or the key has a passphrase",
    "returned error: 30": "the server redirects; give the final URL, which may end with .git",
}


class TooLarge(SourceError):
    """Trying the same commit again would not help."""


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
        for name in names:
            if name in ids:
                return ids.get(f"{name}^{{}}", ids[name]), ids[name]
        what = "default branch; name one with --ref" if ref == "HEAD" else f"branch or tag {ref}"
        raise SourceError(f"the repository has no {what}")

    @contextmanager
    def files(self, id_: str) -> Iterator[Callable[[str], bytes]]:
        """Fetch a commit or a tag, and yield what reads its files. Raises SourceError."""
        with ExitStack() as stack:
            try:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                repository = stack.enter_context(tempfile.TemporaryDirectory(dir=self._folder))
            except OSError as exc:
                raise SourceError(f"{self._folder}: {exc.strerror}") from None
            hashes = f"--object-format={'sha1' if len(id_) == 40 else 'sha256'}"
            self._git(repository, "init", "--quiet", "--bare", "--template=", hashes)
            options = "--quiet", "--depth=1", "--no-tags", "--no-recurse-submodules"
            try:
                self._git(
                    repository, "fetch", *options, "--", self._url, id_, seconds=FETCH_SECONDS
                )
            except SourceError:
                packs = Path(repository, "objects/pack").glob("*")
                if any(pack.stat().st_size >= PACK_BYTES_MAX for pack in packs):
                    raise TooLarge(f"it has more than {PACK_BYTES_MAX >> 20} MB") from None
                raise
            yield cache(partial(self._read, repository, id_))

    def _read(self, repository: str, id_: str, path: str) -> bytes:
        """*path* is normalized, and relative to the repository's root. Raises OSError."""
        entry = self._git(repository, "ls-tree", "-z", "--long", id_, "--", path)
        if not entry:
            raise FileNotFoundError(errno.ENOENT, "the commit has no such file")
        mode, kind, blob, size = entry.partition(b"\t")[0].decode().split()
        if kind != "blob":
            raise IsADirectoryError(errno.EISDIR, "it is a directory or a submodule")
        if mode == "120000":
            raise OSError(errno.ELOOP, "it is a symbolic link, and those are not followed")
        if not size.isdecimal() or int(size) > FILE_BYTES_MAX:
            raise OSError(errno.EFBIG, f"it has more than {FILE_BYTES_MAX >> 20} MB")
        return self._git(repository, "cat-file", "blob", blob)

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
