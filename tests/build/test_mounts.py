"""Which commands have the same folder of `--mount=type=cache`."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from pathlib import Path

from swarmlet.build.instructions import Mount, MountKind
from swarmlet.build.mounts import Caches


async def test_cache_that_begins_otherwise_is_another_one(tmp_path: Path) -> None:
    plain = Mount(kind=MountKind.CACHE, target="/c")
    same = [plain, replace(plain, id="/c", target="/d"), replace(plain, mode=0o755)]
    others = [replace(plain, uid=1), replace(plain, gid=1), replace(plain, mode=0o700)]
    others += [replace(plain, origin="a"), replace(plain, origin="a", source="/b")]
    async with Caches(tmp_path).use([*same, *others]) as folders:
        # Earlier releases have filled the folder of this name.
        assert {folders[one].name for one in same} == {hashlib.sha256(b"/c").hexdigest()[:32]}
        assert len(set(folders.values())) == 1 + len(others)
