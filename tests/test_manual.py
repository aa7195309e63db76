"""The manual stays short, has no broken link, and its tables agree with the code.

Its examples run in tests/e2e/test_docs.py, and tests/cli/test_advice.py parses its commands.
"""

from __future__ import annotations

import dataclasses
import re
import shlex
import tomllib
from pathlib import Path

import pytest

from scripts import chaos, simulate
from swarmlet.api.cluster.gossip import ROUTES
from swarmlet.cli.container_options import REFUSED, REFUSED_SWITCHES
from swarmlet.cli.daemon import DEFAULTS
from swarmlet.cluster.state import SCHEMA
from swarmlet.swim.config import PRESETS, Config
from swarmlet.swim.settings import BOUNDS, write_setting
from tests.cli import reference
from tests.pages import DOCS, matches, steps
from tests.raft.chaos import FAULTS
from tests.raft.modes import MODES

ROOT = DOCS.parent
GENERATED = DOCS / "cli.md"
PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted(DOCS.rglob("*.md"))]
WRITTEN = [page for page in PAGES if page != GENERATED]
#: A page that outgrows its size is shortened or split. A new feature may raise the total.
BYTES_OF_A_PAGE, BYTES_OF_ALL_DOCS = 12_000, 290_000
OTHER_SIZES = {
    ROOT / "README.md": 5_500,
    ROOT / "CHANGELOG.md": 32_000,
    DOCS / "benchmarks.md": 15_000,
}
WORDS_OF_A_PARAGRAPH = 120
#: Words that a reader would not search for, and the usual ones.
UNUSUAL_WORDS = {
    r"folders?": "directory",
    r"side cars?|companions?": "sidecar",
    r"processors?": "CPU, or architecture",
    r"(?<!SD )cards?": "network interface",
    r"box(es)?": "host, or node",
    r"room(?<!machine room)": "free space, or capacity",
    r"by hand": "standalone, or manually",
    r"(by|of) IPv[46]": "over IPv6, or IPv6 client",
    r"virtual address(es)?": "virtual IP",
    r"users of (its|their) own": "user namespace",
}


def text_of(page: str) -> str:
    return (DOCS / page).read_text()


def prose(page: Path) -> str:
    """The page without code blocks and comments."""
    return re.sub(r"^```.*?^```$|<!--.*?-->", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def rows(page: str, heading: str) -> dict[str, list[str]]:
    """The first table after *heading*, by its first column."""
    table = re.search(r"(^\|.*\n)+", text_of(page).partition(heading)[2], re.MULTILINE)
    assert table is not None
    cells = [[cell.strip(" `") for cell in row.split("|")[1:-1]] for row in table[0].splitlines()]
    return {first: others for first, *others in cells[2:]}


def test_the_reference_of_the_command_line_is_current(
    pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "100")
    if pytestconfig.getoption("--rewrite"):
        GENERATED.write_text(reference.page())
    is_current = GENERATED.read_text() == reference.page()
    assert is_current, "run: .venv/bin/pytest tests/test_manual.py --rewrite"


def test_pages_stay_within_their_size() -> None:
    sizes = {page: page.stat().st_size for page in WRITTEN}
    assert {p: n for p, n in sizes.items() if n > OTHER_SIZES.get(p, BYTES_OF_A_PAGE)} == {}
    assert sum(n for page, n in sizes.items() if page.is_relative_to(DOCS)) <= BYTES_OF_ALL_DOCS


def test_paragraphs_are_short() -> None:
    """An item of a list and a row of a table count as paragraphs."""
    parts = [part for page in WRITTEN for part in re.split(r"\n(?=\n|- |\d+\. |\|)", prose(page))]
    assert [part for part in parts if len(part.split()) > WORDS_OF_A_PARAGRAPH] == []


def test_pages_use_the_usual_words() -> None:
    found = [
        f"{page.name}: {word[0]} -> {usual}"
        for page in WRITTEN
        for pattern, usual in UNUSUAL_WORDS.items()
        for word in re.finditer(rf"\b({pattern})\b", prose(page), re.IGNORECASE)
    ]
    assert found == []


def test_no_link_is_broken() -> None:
    def anchors(page: Path) -> set[str]:
        headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
        return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}

    broken = []
    for page in (*PAGES, ROOT / "CONTRIBUTING.md"):
        for file, anchor in re.findall(r"\]\((?!https://)([^)#]*)#?([^)]*)\)", prose(page)):
            target = (page.parent / file).resolve() if file else page
            leaves_the_site = page.is_relative_to(DOCS) and not target.is_relative_to(
                DOCS.resolve()
            )
            if (
                leaves_the_site
                or not target.is_file()
                or (anchor and anchor not in anchors(target))
            ):
                broken.append(f"{page.name}: {file}#{anchor}")
    assert broken == []


def test_the_site_and_its_first_page_list_every_page() -> None:
    pages = {str(page.relative_to(DOCS)) for page in DOCS.rglob("*.md")}
    navigation = tomllib.loads((ROOT / "zensical.toml").read_text())["project"]["nav"]
    assert set(re.findall(r"[\w/-]+\.md", str(navigation))) == pages
    assert set(re.findall(r"\(([\w/-]+\.md)\)", text_of("README.md"))) == pages - {"README.md"}


def test_the_tutorial_shows_the_compose_file_of_the_example() -> None:
    (shown,) = (step.lines for step in steps("tutorial.md") if step.action == "write")
    assert shown == text_of("examples/shop/compose.yaml").splitlines()


def test_the_table_of_daemon_settings() -> None:
    table = rows("settings.md", "## Daemon settings")
    assert set(table) == {name.replace("_", "-") for name in DEFAULTS}
    for name, default in DEFAULTS.items():
        if default and name != "name":
            assert table[name.replace("_", "-")][0] == str(default)


def test_the_table_of_gossip_settings() -> None:
    presets = [PRESETS[name] for name in ("lan", "fast", "wan", "edge")]
    assert len(presets) == len(PRESETS)
    assert {name: row[:-1] for name, row in rows("settings.md", "## Gossip settings").items()} == {
        name: [
            *(write_setting(name, getattr(one, name)) for one in presets),
            " to ".join(BOUNDS[name]),
        ]
        for name in (field.name for field in dataclasses.fields(Config))
    }


def test_the_table_of_refused_flags() -> None:
    table = rows("docker-compatibility.md", "## Not supported")
    assert table == {flag: [why] for flag, why in {**REFUSED, **REFUSED_SWITCHES}.items()}


def test_the_table_of_requests_has_those_of_gossip() -> None:
    table = rows("api-differences.md", "## Additions")
    assert {f"{route.method} {route.pattern}" for route in ROUTES} <= set(table)


def test_the_table_of_formats_has_the_current_cluster_state() -> None:
    assert f"| cluster state | {SCHEMA} |" in text_of("development.md")


def test_the_worlds_faults_and_commands_of_raft_tests() -> None:
    text = text_of("development.md")
    assert set(rows("development.md", "## Raft")) == {f"raft:{mode}" for mode in MODES}
    assert [fault for fault in FAULTS if f"`{fault}`" not in text] == []
    for arguments in re.findall(r"^scripts/simulate (.*)", text, re.MULTILINE):
        assert simulate.chosen(simulate.parse(shlex.split(arguments)).worlds)
    for arguments in re.findall(r"^scripts/chaos (.*)", text, re.MULTILINE):
        chaos.parse(shlex.split(arguments))


@pytest.mark.parametrize(
    ("printed", "is_same"),
    [
        ("overall progress: 1 out of 2 tasks\n1dd50f3c3e0c web 2/2 Running 1 second ago\n", True),
        ("1dd50f3c3e0c web 1/2 Running 1 second ago\n", False),
        ("1dd50f3c3e0c web 2/2 Running 1 second ago\nwarning: no registry\n", False),
        ("", False),
    ],
)
def test_output_may_differ_from_a_page_only_in_ids_and_times(printed: str, is_same: bool) -> None:
    assert matches(["2ca0d249d42b   web   2/2   Running 5 seconds ago"], printed) == is_same
