"""The second archive of a move has only the changed files, and gives the whole tree."""

import os
import time
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.engine.errors import Invalid
from swarmlet.engine.files import archives
from swarmlet.engine.files.rootfs import Folder
from swarmlet.engine.volumes.precopy import write_part
from tests.lab import eventually

pytestmark = pytest.mark.level4


async def send(source: Path, target: Path, settled: int, base: Path | None = None) -> int:
    pieces: list[bytes] = []

    async def keep(piece: bytes) -> None:
        pieces.append(piece)

    async def receive() -> bytes:
        return pieces.pop(0) if pieces else b""

    view = Folder(str(source))
    await archives.send_from(view, partial(write_part, view, settled, base is None), keep)
    size = sum(map(len, pieces))
    await trio.Path(target).mkdir()
    await archives.receive_volume(target, receive, str(base or ""))
    return size


def tree(root: Path) -> set[Path]:
    return {path.relative_to(root) for path in root.rglob("*")}


async def test_only_changed_files_are_sent_again(tmp_path: Path) -> None:
    source, base = tmp_path / "source", tmp_path / "base"
    (source / "tables").mkdir(parents=True)
    for name in "big", "changed", "removed":
        (source / "tables" / name).write_bytes(os.urandom(1_000_000 if name == "big" else 100))
    os.link(source / "tables/big", source / "second-name")
    os.chown(source / "tables/big", 70, 71)
    os.setxattr(source / "tables/big", "user.kind", b"table")
    settled = (source / "tables/big").stat().st_ctime_ns + 1
    assert await send(source, base, settled) > 1_000_000

    await eventually(lambda: time.time_ns() > settled + 50_000_000)  # the clock of files is coarse
    (source / "tables/changed").write_bytes(os.urandom(100))
    (source / "tables/removed").unlink()
    (source / "tables").rename(source / "renamed")
    (source / "new").write_text("new")
    assert await send(source, tmp_path / "copy", settled, base) < 20_000
    assert tree(tmp_path / "copy") == tree(source)
    for path in source.rglob("*"):
        copy = tmp_path / "copy" / path.relative_to(source)
        assert path.is_dir() or copy.read_bytes() == path.read_bytes()
        assert (copy.stat().st_uid, copy.stat().st_mode) == (
            path.stat().st_uid,
            path.stat().st_mode,
        )
    assert os.getxattr(tmp_path / "copy/second-name", "user.kind") == b"table"

    with pytest.raises(Invalid, match="was not sent before"):
        await send(source, tmp_path / "broken", settled, tmp_path / "copy")
