"""Calls restic, 0.14 or newer. Secrets reach it in its environment, never in its arguments."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

from swarmlet.addons.backups.catalog import TAG, Snapshot
from swarmlet.files import memfd
from swarmlet.model.backups import is_directory, without_passwords

#: Restic retries an unreachable server for a quarter of an hour.
OPEN_SECONDS = 60.0
STOP_SECONDS = 10.0
PIECE_BYTES = 1 << 18


class BackupError(Exception):
    """Its text is for the operator, and has no secret in it."""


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
            _check_new_directory(Path(self.repository), on_root_disk=on_root_disk)
            self._call("init", seconds=OPEN_SECONDS)
        return self.identify()

    def snapshots(self) -> list[Snapshot]:
        rows = json.loads(self._call("snapshots", "--json", "--no-lock", "--tag", TAG))
        return [Snapshot.read(row) for row in rows or ()]

    def save(self, name: str, tags: Sequence[str], content: bytes | Iterable[bytes]) -> str:
        """Store *content* as the file *name*, and return the ID of the snapshot.

        If the stream raises, restic is stopped before its input ends, and so stores nothing.
        """
        words = ["backup", "--json", "--quiet", "--stdin", "--stdin-filename", name]
        words += ["--host", TAG, "--tag", ",".join((TAG, *tags))]
        if isinstance(content, bytes):  # from a file, which is whole even if this process dies
            with _memory_file(content) as file:
                said = self._call(*words, stdin=file)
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
        groups: Any = self._call("forget", "--dry-run", "--json", *chosen, *rules).strip()
        groups = json.loads(groups or "[]") or ()
        return {row["id"] for group in groups for row in group["remove"] or ()}

    def remove_stale_locks(self) -> None:
        self._call("unlock")

    def forget(self, snapshots: Sequence[str]) -> None:
        for at in range(0, len(snapshots), 1000):
            self._call("forget", "--quiet", *snapshots[at : at + 1000])

    def prune(self) -> None:
        self._call("prune", "--quiet")

    def _call(
        self, *words: str, stdin: IO[bytes] | None = None, seconds: float | None = None
    ) -> bytes:
        with _memory_file() as out:
            with self._running(words, stdin or subprocess.DEVNULL, out, seconds):
                pass
            out.seek(0)
            return out.read()

    @contextmanager
    def _running(
        self,
        words: Sequence[str],
        stdin: IO[bytes] | int,
        stdout: IO[bytes] | int,
        seconds: float | None = None,
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Wait for restic after the block, or stop it if the block raises."""
        if (program := shutil.which("restic")) is None:
            raise BackupError("restic is not installed on this host; try `apt install restic`")
        environment = {
            **{name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR") if name in os.environ},
            **self.variables,
            "RESTIC_REPOSITORY": self.repository,
            "RESTIC_PASSWORD": self.password,
        }
        command = [program, "--no-cache", *words]  # a cache would grow on the root file system
        with _memory_file() as errors:
            process = subprocess.Popen(
                command, stdin=stdin, stdout=stdout, stderr=errors, env=environment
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
                said = " ".join(
                    self.without_secrets(errors.read().decode(errors="replace")).split()
                )
                ending = "did not answer in time" if code is None else "failed"
                raise BackupError(f"restic {words[0]} {ending}: {said[:500]}")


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


def _check_new_directory(path: Path, *, on_root_disk: bool) -> None:
    if path.exists() and any(one.name != "lost+found" for one in path.iterdir()):
        raise BackupError(f"{path} is neither empty nor a repository of restic's")
    nearest = next(one for one in (path, *path.parents) if one.exists())
    if not on_root_disk and nearest.stat().st_dev == Path("/").stat().st_dev:
        raise BackupError(
            f"{path} is on the root file system; mount the disk for backups first, or give "
            "--allow-root-disk"
        )
