"""Run the examples of the manual and compare their output with the page.

Every `console` block is typed on h1, or on the host that a prompt such as `[h2]$` names. A block
with `title="NAME"` is written to that file. In the pages, host N has the address 10.0.0.N. Ids,
times and the like may differ from the page (`VARIABLE`), and `…` stands for any text or lines.

Comments that the reader does not see do the rest:

    <!-- run: COMMAND -->       setup or cleanup, which must succeed
    <!-- wait -->               repeat each command of the next block until its output matches
    <!-- not run -->            another test checks the next block, with `is_shown`
    <!-- power off: h3 -->      and `power on`
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from tests.lab import Host, eventually

DOCS = Path(__file__).parent.parent / "docs"
ANY = "…"
ELEMENT = re.compile(
    r"^<!-- (?P<action>run|wait|not run|power off|power on)(?:: (?P<argument>.*?))? -->$"
    r"|^```(?P<language>\w*)(?: title=\"(?P<file>[^\"]+)\")?\n(?P<body>(?s:.*?))^```$",
    re.MULTILINE,
)
PROMPT = re.compile(r"(?:\[(h\d)\])?\$ (.*)")
TOKEN = re.compile(r"SWL1-\S+")
#: Lines that the pages leave out, because their number depends on the speed of the machine.
PROGRESS = re.compile(r"overall progress:|verify: Waiting|\d+/\d+: |#\d+ ")
#: What differs from run to run, and the word that it is compared as.
VARIABLE = {
    r"SWL(1|KEY-1)-\S+": "KEY",
    r"sha256:[0-9a-f]+…?": "DIGEST",
    r"\b\d+\.\d+\.\d+(\.dev\d+)?(\+\S+)?$": "VERSION",
    r"\b\d{4}-\d\d-\d\d\b": "DATE",
    r"\b([a-z0-9]{64}|[a-z0-9]{25,26}|[a-z0-9]{12})\b": "ID",
    r"(\b\d+|Less than a|About an?) (second|minute)s? ago": "TIME",
    r"\b\d+ (?=held|paths)": "COUNT ",
    r"/load \d+\.\d+": "/load READING",
    r"\bh[1-3]\b": "NODE",
}


@dataclass
class Step:
    """A command with its expected output, a file with its lines, or the action of a comment."""

    action: str
    argument: str
    host: str = "h1"
    lines: list[str] = field(default_factory=list)


def steps(page: str) -> Iterator[Step]:
    """Yield what *page* says to do. A visible command has the action type, wait or not run."""
    mode = "type"
    for found in ELEMENT.finditer((DOCS / page).read_text()):
        if found["action"] in ("wait", "not run"):
            mode = found["action"]
            continue
        if found["action"]:
            yield Step(found["action"], found["argument"])
        elif found["file"]:
            yield Step("write", found["file"], lines=found["body"].splitlines())
        elif found["language"] == "console":
            typed: list[Step] = []
            for line in found["body"].splitlines():
                if prompt := PROMPT.fullmatch(line):
                    typed.append(Step(mode, prompt[2], prompt[1] or "h1"))
                elif typed[-1].argument.endswith("\\"):
                    typed[-1].argument += f"\n{line}"
                else:
                    typed[-1].lines.append(line)
            yield from typed
        mode = "type"


def is_shown(page: str, command: str, printed: str) -> bool:
    """Whether *page* shows *printed* as the output of *command*."""
    return any(step.argument == command and matches(step.lines, printed) for step in steps(page))


def matches(expected: list[str], printed: str) -> bool:
    """Compare by words, so that empty lines and the width of a column do not count."""
    pattern = "".join(
        r"(?:.*\n)*" if line == ANY else re.escape(line).replace(ANY, ".*") + r"\n"
        for line in _normalized(expected)
    )
    lines = "".join(f"{line}\n" for line in _normalized(printed.splitlines()))
    return re.fullmatch(pattern, lines) is not None


def _normalized(lines: list[str]) -> Iterator[str]:
    for line in lines:
        if (text := " ".join(line.split())) and not PROGRESS.match(text):
            for pattern, word in VARIABLE.items():
                text = re.sub(pattern, word, text)
            yield text


class Reader:
    """Follows pages on *hosts*, starting in *directory*. Daemons are started with *options*."""

    def __init__(self, hosts: Sequence[Host], directory: Path, options: Sequence[str]) -> None:
        self.hosts = {host.name: host for host in hosts}
        self.addresses = {f"10.0.0.{host.name[1:]}": host.address for host in hosts}
        self.directory = directory
        self.options = options
        self.token = ""

    async def follow(self, *pages: str) -> None:
        for page in pages:
            for step in steps(page):
                await self._do(page, step)

    async def _do(self, page: str, step: Step) -> None:
        match step.action:
            case "type" | "run" if step.argument.startswith("cd "):
                self.directory = (self.directory / step.argument[3:]).resolve(strict=True)
            case "type":
                printed = await self._type(step)
                assert matches(step.lines, printed), f"{page}\n$ {step.argument}\n{printed}"
            case "wait":
                await eventually(partial(self._type, step), until=partial(matches, step.lines))
            case "run":
                await self._type(step, check=True)
            case "write":
                (self.directory / step.argument).write_text("\n".join(step.lines) + "\n")
            case "power off":
                await self.hosts[step.argument].kill()
            case "power on":
                await self.hosts[step.argument].boot()
                await self.hosts[step.argument].start_daemon(*self.options)

    async def _type(self, step: Step, *, check: bool = False) -> str:
        """Return what the command prints. A join token is the one that was printed last."""
        command = step.argument.replace(f"SWL1-{ANY}", self.token)
        for shown, real in self.addresses.items():
            command = command.replace(shown, real)
        # Outside a terminal curl would show a progress meter.
        script = f"alias curl='curl -sS'\ncd {self.directory}; {{ {command}\n}} 2>&1"
        host = self.hosts[step.host]
        printed = (await host.run("sh", "-c", script, check=check, within=180)).stdout
        if token := TOKEN.search(printed):
            self.token = token[0]
        for shown, real in self.addresses.items():
            printed = printed.replace(real, shown)
        return printed
