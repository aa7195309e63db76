"""Remote repositories for restic, served by rclone from a directory."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

PROGRAMS = Path(__file__).parents[3] / "build/backups/bin"
RCLONE = PROGRAMS / "rclone"
USER, SECRET = "backup-user", "secret-access-key"
START_SECONDS = 60.0

needs_rclone = pytest.mark.skipif(not RCLONE.exists(), reason="needs rclone: run scripts/test")


def serve_words(kind: str, folder: Path, address: str, *flags: str) -> list[str]:
    """The command that serves *folder* at HOST:PORT. *kind* is s3, restic or sftp."""
    # Tests change the files behind its back. With no cache at all, rclone would use a whole core.
    own = {
        "s3": ("--auth-key", f"{USER},{SECRET}", "--dir-cache-time", "300ms"),
        "restic": ("--user", USER, "--pass", SECRET, "--cache-objects=false"),
        "sftp": ("--dir-cache-time", "300ms"),
    }[kind]
    common = ("--config", "/dev/null", "--cache-dir", f"{folder}.cache", "--addr", address)
    return [str(RCLONE), "serve", kind, str(folder), *common, *own, *flags]


def access_to(kind: str, address: str, scheme: str = "http") -> tuple[str, dict[str, str]]:
    """The repository and the variables for a server of serve_words()."""
    if kind == "s3":
        keys = {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": SECRET}
        return f"s3:{scheme}://{address}/bucket", keys
    if kind == "restic":
        login = {"RESTIC_REST_USERNAME": USER, "RESTIC_REST_PASSWORD": SECRET}
        return f"rest:{scheme}://{address}/bucket/", login
    return f"sftp://{USER}@{address}//bucket", {}


@contextmanager
def served(
    kind: str, folder: Path, *flags: str, address: str = "127.0.0.1", enter: Sequence[str] = ()
) -> Iterator[tuple[str, dict[str, str]]]:
    """Serve `folder/bucket` on a free port, after the words *enter*. Yields as access_to()."""
    (folder / "bucket").mkdir(parents=True, exist_ok=True)
    log = Path(f"{folder}.log")
    with log.open("w") as file:
        words = [*enter, *serve_words(kind, folder, f"{address}:0", *flags)]
        process = subprocess.Popen(words, stdout=file, stderr=file)
    try:
        deadline = time.monotonic() + START_SECONDS
        while not (found := re.search(rf"{re.escape(address)}:[1-9]\d*", log.read_text())):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.05)
        yield access_to(kind, found[0], "https" if "--cert" in flags else "http")
    finally:
        process.kill()
        process.wait()
