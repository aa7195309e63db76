"""The examples on the pages in docs/: they run as they stand."""

from __future__ import annotations

import re
from pathlib import Path

from tests.lab import Host

DOCS = Path(__file__).parent.parent / "docs"
BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ANY = "…"


async def run_examples(host: Host, text: str, folder: Path) -> None:
    """Type in *folder* on *host* what the page *text* says, and compare the answers."""
    for typed, expected in examples(text):
        done = await host.run("sh", "-c", f"cd {folder}; {{ {typed}; }} 2>&1", check=False)
        assert matches(expected, done.stdout), f"$ {typed}\n{done.stdout}\nnot\n{expected}"


def examples(text: str) -> list[tuple[str, list[str]]]:
    """What is typed, and the lines that are to come of it."""
    found: list[tuple[str, list[str]]] = []
    for block in BLOCK.findall(text):
        for line in block.splitlines():
            if line.startswith("$ "):
                found.append((line.removeprefix("$ "), []))
            else:
                found[-1][1].append(line)
    return found


def matches(expected: list[str], printed: str) -> bool:
    """A line that is … stands for any lines, … in a line for any text, and blanks for blanks."""
    parts = []
    for line in expected:
        if line.strip() == ANY:
            parts.append(r"(?:[^\n]*\n)*")
            continue
        words = re.escape(re.sub(r"\s+", " ", line.strip()))
        parts.append(r"\s*" + words.replace(r"\ ", r"\s+").replace(ANY, r".*") + r"\s*\n")
    return re.fullmatch("".join(parts), printed) is not None
