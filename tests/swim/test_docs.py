"""docs/gossip.md says what is so: every knob with its bounds and every preset's value."""

from __future__ import annotations

import dataclasses
from pathlib import Path

from swarmlet.api.cluster.gossip import ROUTES
from swarmlet.swim.config import PRESETS, Config
from swarmlet.swim.settings import BOUNDS, write_knob

PAGE = Path(__file__).parent.parent.parent / "docs" / "gossip.md"


def test_the_table_has_every_knob_and_the_values_of_every_preset() -> None:
    table = PAGE.read_text().partition("<!-- knobs -->\n")[2].partition("<!-- end")[0]
    heads, _, *rows = [
        [cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()
    ]
    assert [row[0] for row in rows] == [field.name for field in dataclasses.fields(Config)]
    for preset, config in PRESETS.items():
        shown = {row[0]: row[heads.index(preset)] for row in rows}
        assert shown == {name: write_knob(name, getattr(config, name)) for name in shown}, preset
    shown = {row[0]: row[heads.index("takes")] for row in rows}
    assert shown == {name: " to ".join(bounds) for name, bounds in BOUNDS.items()}


def test_programs_find_every_call_of_the_api() -> None:
    calls = [f"| `{route.method} {route.pattern}` |" for route in ROUTES]
    assert [call for call in calls if call not in PAGE.read_text()] == []
