"""docs/services.md, operating.md and gossip.md: examples run as they stand, tables are true."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from swarmlet.cli.daemon import DEFAULTS
from swarmlet.cluster.state import SCHEMA
from tests.e2e.cluster import swarm
from tests.lab import eventually
from tests.pages import DOCS, run_examples

SERVICES, OPERATING, GOSSIP = (DOCS / f"{n}.md" for n in ("services", "operating", "gossip"))


@pytest.mark.level5
async def test_the_examples_of_services_run_as_they_stand(tmp_path: Path) -> None:
    async with swarm(1, 2, init=()) as s:
        await run_examples(s.first, SERVICES.read_text(), tmp_path)


@pytest.mark.level5
async def test_the_examples_of_gossip_run_as_they_stand(tmp_path: Path) -> None:
    async with swarm(1, 1, image=False) as s:
        await run_examples(s.first, GOSSIP.read_text(), tmp_path)


@pytest.mark.level5
async def test_the_examples_of_operating_run_and_the_disk_holds_what_it_says(
    tmp_path: Path,
) -> None:
    async with swarm(1, 1, init=()) as s:
        await s.create("web", "--replicas", "2", "--mount", "type=volume,source=d,target=/d")
        await s.first.run("swarmlet", "run", "--rm", "busybox", "true")
        rows = OPERATING.read_text().partition("| below `state-dir` |")[2].partition("\n\n")[0]
        cells = (row[1:].partition("|")[0] for row in rows.splitlines())
        told = {name for cell in cells for name in re.findall(r"`([\w.-]+)`", cell)}
        told -= {"build", "machines", "modules", "detour", "port-holders"}  # made when needed
        await eventually(  # a file that is being replaced has another one beside it
            lambda: {path.name.removesuffix("-wal") for path in s.first.state_dir.iterdir()},
            until=lambda found: found == told,
        )
        await run_examples(s.first, OPERATING.read_text(), tmp_path)


def test_every_setting_of_the_daemon_is_told() -> None:
    text = OPERATING.read_text()
    for name, default in DEFAULTS.items():
        row = re.search(rf"^\| `{name.replace('_', '-')}` \| (.*?) \|", text, re.MULTILINE)
        assert row is not None, name
        if default and name != "name":
            assert row[1].strip("`") == str(default)


def test_the_number_of_each_format_that_has_changed_is_told() -> None:
    assert f"| cluster state | {SCHEMA} |" in OPERATING.read_text()
