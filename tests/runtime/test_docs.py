"""docs/containers.md: its examples run as they stand."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engine.box import box
from tests.images.busybox import busybox_rootfs
from tests.pages import DOCS, run_examples

PAGE = DOCS / "containers.md"


@pytest.mark.level5
async def test_the_examples_run_as_they_stand(tmp_path: Path) -> None:
    busybox_rootfs(tmp_path / "busybox.tar")
    async with box(image=False) as b:
        await run_examples(b.host, PAGE.read_text(), tmp_path)
