"""docs/commands.md: its examples run as they stand, and no command or refusal is missing."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from swarmlet.cli.container_options import REFUSED, REFUSED_SWITCHES
from swarmlet.cli.table import VERBS
from tests.engine.box import box
from tests.images.busybox import busybox_rootfs
from tests.pages import DOCS, run_examples

PAGE = DOCS / "commands.md"
#: Besides the verbs on containers; other subjects have pages of their own.
GROUPS = ("container", "image", "network", "system", "update", "volume", "node", "service")


def test_the_page_names_every_command_and_every_refusal() -> None:
    text = PAGE.read_text()
    for command in (*VERBS, *GROUPS):
        assert re.search(rf"`?swarmlet\s+{command}\b", text), f"{command} is not on the page"
    for flag, reason in (*REFUSED.items(), *REFUSED_SWITCHES.items()):
        assert f"| `{flag}` | {reason} |" in text, flag


@pytest.mark.level5
async def test_the_examples_run_as_they_stand(tmp_path: Path) -> None:
    busybox_rootfs(tmp_path / "busybox.tar")
    async with box(image=False) as b:
        await run_examples(b.host, PAGE.read_text(), tmp_path)
