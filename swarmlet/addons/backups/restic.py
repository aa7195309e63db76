"""Calls restic, 0.14 or newer. Secrets reach it in its environment, never in its arguments."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote, urlsplit

from swarmlet.addons.backups.catalog import TAG, Snapshot
from swarmlet.files import memfd
from swarmlet.model import backups
from swarmlet.model.backups import is_directory, without_passwords
from swarmlet.util.backoff import Backoff

#: Restic retries an unreachable server for a quarter of an hour.
OPEN_SECONDS = 60.0
STOP_SECONDS = 10.0
PIECE_BYTES = 1 << 18
#: How long a backup waits for a check or a prune of someone else, and how long these wait in turn.
SHARED_LOCK_SECONDS, EXCLUSIVE_LOCK_SECONDS = 3600.0, 120.0
LOCK_PAUSE_SECONDS_MAX = 30.0
#: The variables of this process that restic gets too.
_INHERITED = (
    "PATH",
    "HOME",
    "TMPDIR",
    "SSH_AUTH_SOCK",
    *backups.PROXIES,
    *map(str.lower, backups.PROXIES),
)
_DAMAGED = re.compile(r"repository contains errors|LoadIndex returned errors")
_HINTS = {
    "certificate signed by unknown authority": "give the server's CA with --cacert",
    "Permission denied (publickey": "give a key with --ssh-key",
}


class BackupError(Exception):
    """Its text is for the operator, and has no secret in it."""


class Locked(BackupError):
    """Another program has locked the repository."""


class _Failed(BackupError):
    def __init__(self, text: str, said: str) -> None:
        super().__init__(text)
        self.said = said  # all of it, secrets too


@contextmanager
def _memory_file(content: bytes = b"") -> Iterator[IO[bytes]]:
    with open(memfd.memory_file("restic"), "w+b") as file:
        file.write(content)
        file.seek(0)
        yield file


class Restic:
    def __init__(self, repository: str, password: str, variables: Mapping[str, str]) -> None:
        self.repository = repository
        self.password = password
        self.variables = variables

    def without_secrets(self, text: str) -> str:
        for secret in sorted((self.password, *self.variables.values()), key=len, reverse=True):
            if len(secret) > 3:
                text = text.replace(secret, "***")
        return without_passwords(text)

    def identify(self) -> str:
        """Return the repository's ID. Creates nothing."""
        if is_directory(self.repository) and not Path(self.repository, "config").exists():
            raise BackupError(f"there is no repository in {self.repository}; is its disk mounted?")
        return str(json.loads(self._call("cat", "config", "--no-lock", seconds=OPEN_SECONDS))["id"])

    def open_or_create(self, *, on_root_disk: bool) -> str:
        """Return the ID of the repository, which is created if there is none."""
        if not is_directory(self.repository):
            try:
                return self.identify()
            except BackupError as exc:
                try:
                    self._call("init", seconds=OPEN_SECONDS)  # which refuses to replace one
                except BackupError:
                    raise exc from None
        elif not Path(self.repository, "config").exists():
            check_new_directory(Path(self.repository), on_root_disk=on_root_disk)
            self._call("init", seconds=OPEN_SECONDS)
        return self.identify()

    def snapshots(self) -> list[Snapshot]:
        rows = json.loads(self._call("snapshots", "--json", "--no-lock", "--tag", TAG))
        return [Snapshot.read(row) for row in rows or ()]

    def save(self, name: str, tags: Sequence[str], content: bytes | Iterable[bytes]) -> str:
        """Store *content* as the file *name*, and return the ID of the snapshot.

        If the stream raises, restic is stopped before its input ends, and so stores nothing.
        A stream cannot be repeated, so it is for the caller to wait for a lock: see patiently().
        """
        words = ["backup", "--json", "--quiet", "--force", "--stdin", "--stdin-filename", name]
        words += ["--host", TAG, "--tag", ",".join((TAG, *tags))]
        if isinstance(content, bytes):  # from a file, which is whole even if this process dies
            said = self.patiently(lambda: self._call(*words, stdin=content))
        else:
            with _memory_file() as out:
                with self._running(words, subprocess.PIPE, out) as process:
                    assert process.stdin is not None
                    with suppress(BrokenPipeError):  # its exit code says why
                        for piece in content:
                            process.stdin.write(piece)
                        process.stdin.close()
                out.seek(0)
                said = out.read()
        return str(json.loads(said.splitlines()[-1])["snapshot_id"])

    def patiently[T](self, work: Callable[[], T], seconds: float = SHARED_LOCK_SECONDS) -> T:
        """Repeat *work* while it raises Locked. Restic itself waits only since 0.16."""
        deadline, backoff = time.monotonic() + seconds, Backoff(1.0, LOCK_PAUSE_SECONDS_MAX)
        while True:
            try:
                return work()
            except Locked:
                if time.monotonic() + (pause := backoff.take()) > deadline:
                    raise
            time.sleep(pause)  # noqa: TID251 (a process of its own)
            self.remove_stale_locks()

    def read(self, snapshot: str, name: str) -> Generator[bytes]:
        """Yield the file *name*. Raises BackupError at the end if that was not all of it."""
        words = ("dump", "--no-lock", "--", snapshot, f"/{name}")
        with self._running(words, subprocess.DEVNULL, subprocess.PIPE) as process:
            assert process.stdout is not None
            while piece := process.stdout.read(PIECE_BYTES):
                yield piece

    def expired(self, tags: Sequence[str], keep: Mapping[str, int]) -> set[str]:
        """Return the snapshots with all these *tags* that the rules do not keep."""
        rules = [f"--keep-{rule}={count}" for rule, count in keep.items()]
        chosen = ("--group-by", "host", "--tag", ",".join((TAG, *tags)))
        groups: Any = self._call(
            "forget", "--dry-run", "--no-lock", "--json", *chosen, *rules
        ).strip()
        groups = json.loads(groups or "[]") or ()
        return {row["id"] for group in groups for row in group["remove"] or ()}

    def remove_stale_locks(self) -> None:
        self._call("unlock")

    def forget(self, snapshots: Sequence[str]) -> None:
        for at in range(0, len(snapshots), 1000):
            self._exclusively("forget", "--quiet", *snapshots[at : at + 1000])
        # Before 0.19 restic succeeds even if the server has refused.
        if snapshots and (left := self._list("snapshots").intersection(snapshots)):
            raise BackupError(f"restic could not remove snapshot {min(left)[:8]}")

    def prune(self) -> None:
        self._exclusively("prune", "--quiet")

    def size(self) -> int:
        said = self._call("stats", "--no-lock", "--json", "--mode", "raw-data")
        return int(json.loads(said.splitlines()[-1])["total_size"])

    def check(self, share: str, *, lock: bool) -> str:
        """Return what restic finds wrong, or "". The packs of *share*, such as 3/16, are read."""
        words = ("check", "--quiet", *([f"--read-data-subset={share}"] if share else ()))
        try:
            self._exclusively(*words) if lock else self._call(*words, "--no-lock")
        except _Failed as exc:
            if _DAMAGED.search(exc.said):
                return self.without_secrets(exc.said)
            raise
        return ""

    def packs(self) -> frozenset[str]:
        return self._list("packs")

    def users_of(self, packs: Sequence[str]) -> set[str]:
        """Return the snapshots that need something of these *packs*."""
        rows = json.loads(self._call("find", "--no-lock", "--json", "--pack", *packs) or "[]")
        return {row["snapshot"] for row in rows}

    def remove_packs(self, packs: Sequence[str]) -> None:
        """Take damaged packs out. A directory keeps them in `damaged/`, if restic saves nothing."""
        version = re.findall(rb"\d+", self._call("version"))[:2]
        if tuple(map(int, version)) >= (0, 17):
            with tempfile.TemporaryDirectory() as folder:  # where it leaves copies of them
                self._exclusively("repair", "packs", *packs, folder=folder)
            return
        if not is_directory(self.repository):
            raise BackupError("delete those files on the server, or install restic 0.17 or newer")
        try:
            (aside := Path(self.repository, "damaged")).mkdir(exist_ok=True)
            for pack in packs:
                Path(self.repository, "data", pack[:2], pack).replace(aside / pack)
        except OSError as exc:
            raise BackupError(str(exc)) from None

    def rebuild_index(self) -> None:
        self._exclusively("rebuild-index", "--quiet")

    def _list(self, kind: str) -> frozenset[str]:
        return frozenset(self._call("list", "--no-lock", kind).decode().split())

    def _exclusively(self, *words: str, folder: str | None = None) -> bytes:
        return self.patiently(lambda: self._call(*words, folder=folder), EXCLUSIVE_LOCK_SECONDS)

    def _call(
        self,
        *words: str,
        stdin: bytes = b"",
        seconds: float | None = None,
        folder: str | None = None,
    ) -> bytes:
        with _memory_file(stdin) as given, _memory_file() as out:
            with self._running(words, given, out, seconds, folder):
                pass
            out.seek(0)
            return out.read()

    def _options(self, stack: ExitStack) -> list[str]:
        """Return the flags for the CA, SSH and the like. Their files exist only in memory."""

        def file_of(name: str) -> str:
            file = stack.enter_context(_memory_file(f"{self.variables[name]}\n".encode()))
            os.fchmod(file.fileno(), 0o600)
            return f"/proc/{os.getpid()}/fd/{file.fileno()}"

        words = [f"--option={one}" for one in self.variables.get(backups.OPTIONS, "").split()]
        if backups.CA in self.variables:
            words.append(f"--cacert={file_of(backups.CA)}")
        if backups.SSH_KEY in self.variables:
            login, port = sftp_server(self.repository)
            settings = (
                *("BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=yes"),
                *("UpdateHostKeys=no", "CheckHostIP=no", "ServerAliveInterval=60"),
                f"UserKnownHostsFile={file_of(backups.KNOWN_HOSTS)}",
            )
            ssh = ["ssh", "-F", "none", "-i", file_of(backups.SSH_KEY), "-p", str(port)]
            ssh += [*(f"-o{one}" for one in settings), "-s", "--", login, "sftp"]
            words.append(f"--option=sftp.command={shlex.join(ssh)}")
        return words

    def _address(self) -> str:
        """The repository. Restic reads a REST server's login from variables only since 0.16.1."""
        user, secret = (
            self.variables.get(f"RESTIC_REST_{it}", "") for it in ("USERNAME", "PASSWORD")
        )
        scheme, _, rest = self.repository.partition("://")
        if not (user and scheme.startswith("rest:")) or "@" in rest.partition("/")[0]:
            return self.repository
        return f"{scheme}://{quote(user, safe='')}:{quote(secret, safe='')}@{rest}"

    def _failure(self, what: str, said: str) -> BackupError:
        lines = dict.fromkeys(map(_plain, said.splitlines()))
        text = " ".join(self.without_secrets(" ".join(lines)).split())[:500]
        text += "".join(f"; {hint}" for sign, hint in _HINTS.items() if sign in said)
        if "repository is already locked" in said:
            return Locked(f"restic {what}: {text}")
        return _Failed(f"restic {what}: {text}", said)

    @contextmanager
    def _running(
        self,
        words: Sequence[str],
        stdin: IO[bytes] | int,
        stdout: IO[bytes] | int,
        seconds: float | None = None,
        folder: str | None = None,
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Wait for restic after the block, or stop it if the block raises."""
        if (program := shutil.which("restic")) is None:
            raise BackupError("restic is not installed on this host; try `apt install restic`")
        environment = {
            **{name: os.environ[name] for name in _INHERITED if name in os.environ},
            **{name: it for name, it in self.variables.items() if name not in backups.SETTINGS},
            "RESTIC_REPOSITORY": self._address(),
            "RESTIC_PASSWORD": self.password,
        }
        with _memory_file() as errors, ExitStack() as files:
            # A cache would grow on the root file system.
            command = [program, "--no-cache", *self._options(files), *words]
            process = subprocess.Popen(
                command, stdin=stdin, stdout=stdout, stderr=errors, env=environment, cwd=folder
            )
            try:
                yield process
                with suppress(subprocess.TimeoutExpired):
                    process.wait(seconds)
                code = process.returncode
            finally:
                _stop(process)
            if code != 0:
                errors.seek(0)
                ending = "did not answer in time" if code is None else "failed"
                raise self._failure(f"{words[0]} {ending}", errors.read().decode(errors="replace"))


def sftp_server(repository: str) -> tuple[str, int]:
    """Return [USER@]HOST and the port, of `sftp:USER@HOST:PATH` or `sftp://USER@HOST:PORT/PATH`."""
    if not repository.startswith("sftp://"):
        return repository.split(":")[1], 22
    try:
        url = urlsplit(repository)
        return "@".join(filter(None, (url.username, url.hostname))), url.port or 22
    except ValueError as exc:
        raise BackupError(f"the repository's address cannot be read: {exc}") from None


def _plain(line: str) -> str:
    """Restic 0.18 writes errors as JSON if it is asked for that. Stack traces are left out."""
    with suppress(ValueError, KeyError, TypeError, AttributeError):
        found = json.loads(line)
        return " ".join(map(_plain, (found.get("error") or found)["message"].splitlines()))
    return "" if line.startswith(("\t", "github.com/", "main.", "runtime.")) else line


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGINT)  # it removes its lock; does nothing if it has ended
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    for pipe in filter(None, (process.stdin, process.stdout)):
        with suppress(OSError):
            pipe.close()


def check_new_directory(path: Path, *, on_root_disk: bool) -> None:
    if path.exists() and any(one.name != "lost+found" for one in path.iterdir()):
        raise BackupError(f"{path} is neither empty nor a repository of restic's")
    nearest = next(one for one in (path, *path.parents) if one.exists())
    if not on_root_disk and nearest.stat().st_dev == Path("/").stat().st_dev:
        raise BackupError(
            f"{path} is on the root file system; mount the disk for backups first, or give "
            "--allow-root-disk"
        )
