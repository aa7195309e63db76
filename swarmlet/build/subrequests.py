"""`build --call`: answers questions about a Dockerfile without building it. Pure.

Answers are BuildKit's documents and look as buildx prints them, for its client and for ours.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any

from swarmlet.build.errors import BuildError
from swarmlet.build.instructions import MountKind, read_run
from swarmlet.build.lint import Hint, find_hints
from swarmlet.build.parser import Dockerfile, Instruction
from swarmlet.build.plan import Plan, Stage, read_arguments
from swarmlet.images.shellwords import Budget, Words
from swarmlet.util.records import dataclass

#: The questions in BuildKit's words, and what they are about.
QUESTIONS = {
    "outline": "List the build arguments, secrets and SSH agents that a target takes",
    "targets": "List the stages that can be built",
    "lint": "Check the Dockerfile for mistakes",
    "subrequests.describe": "List these questions",
}
VERSION = "1.0.0"
#: Where Docker explains each of its rules.
RULES = "https://docs.docker.com/go/dockerfile/rule/{}/"
#: Between the words of a rule's name, such as JSONArgsRecommended.
WORDS = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


@dataclass(frozen=True, slots=True)
class Answer:
    """*text* is the document as people read it. *status*: the exit code of the client."""

    document: Any
    text: str
    status: int = 0


class Answered(BuildError):
    """The Dockerfile was only asked something, and this is the answer."""

    def __init__(self, answer: Answer) -> None:
        super().__init__(answer.text)
        self.answer = answer


def answer(question: str, dockerfile: Dockerfile, plan: Plan) -> Answer:
    """Raises DockerfileError; BuildError if that cannot be asked."""
    match question:
        case "lint":
            return _check(dockerfile)
        case "outline":
            return _outline(dockerfile, plan)
        case "targets":
            return _list_targets(dockerfile, plan)
        case "subrequests.describe":
            rows = [
                {"name": f"frontend.{name}", "version": VERSION, "type": "rpc", "description": text}
                for name, text in QUESTIONS.items()
            ]
            return Answer(rows, _table([("NAME", "DESCRIPTION"), *QUESTIONS.items()]))
    known = ", ".join(QUESTIONS)
    raise BuildError(f"unsupported request {question}: a Dockerfile can be asked for {known}")


def _check(dockerfile: Dockerfile) -> Answer:
    hints = find_hints(dockerfile)
    source = {
        "fileName": dockerfile.file,
        "language": "Dockerfile",
        "definition": None,
        "data": _data(dockerfile),
    }
    document = {"warnings": [_write_hint(hint) for hint in hints], "sources": [source]}
    text = "".join(f"{hint}\n" for hint in hints) or "Nothing was found.\n"
    return Answer(document, text, 1 if hints else 0)


def _data(dockerfile: Dockerfile) -> str:
    return base64.b64encode(dockerfile.text.encode()).decode()


def _write_hint(hint: Hint) -> dict[str, Any]:
    return {
        "ruleName": hint.rule,
        "url": RULES.format(WORDS.sub("-", hint.rule).lower()),
        "detail": hint.text,
        "location": _place(hint.line, hint.line),
    }


def _place(line: int, last: int) -> dict[str, Any]:
    return {"ranges": [{"start": {"line": line}, "end": {"line": last}}]}


def _list_targets(dockerfile: Dockerfile, plan: Plan) -> Answer:
    rows, lines = [], [("TARGET", "DESCRIPTION")]
    for stage in plan.stages:
        is_default = stage is plan.stages[-1]
        text = _comment(dockerfile, stage.source.source, stage.name)
        row = {
            "name": stage.name,
            "default": is_default,
            "description": text,
            "base": stage.source.image,
            "platform": stage.source.platform,
        }
        place = _place(stage.source.source.line, stage.source.source.last)
        rows.append({key: value for key, value in row.items() if value} | {"location": place})
        mark = "(default)" if is_default else ""
        lines.append((f"{stage.name} {mark}".strip(), text))
    document = {"targets": rows, "sources": [_data(dockerfile)]}
    return Answer(document, _table(lines))


@dataclass(frozen=True, slots=True)
class Parameter:
    """Something that a build can be given: an argument, a secret, an agent."""

    name: str
    line: int
    last: int
    value: str = ""
    text: str = ""
    required: bool = False

    def write(self) -> dict[str, Any]:
        more = {"value": self.value, "description": self.text, "required": self.required}
        found = {key: value for key, value in more.items() if value}
        return {"name": self.name} | found | {"location": _place(self.line, self.last)}


def _outline(dockerfile: Dockerfile, plan: Plan) -> Answer:
    outer = {one.name: one for one in _outer_arguments(dockerfile, plan)}
    secrets, agents = dict[str, Parameter](), dict[str, Parameter]()
    used = {name for stage in plan.needed for name in _names_in(stage, plan)}
    used = _behind(dockerfile, plan, used)
    arguments = {name: one for name, one in outer.items() if name in used}
    scopes = dict[int | None, dict[str, str]]()
    budget = Budget()
    for stage in plan.needed:
        values = scopes[stage.number] = dict(scopes.get(stage.base, {}))
        for instruction in stage.instructions:
            words = Words(values, plan.escape, budget=budget)
            if instruction.word == "ARG":
                for one in _read_arguments(dockerfile, instruction, plan, words):
                    values[one.name] = one.value
                    before = arguments.get(one.name) or outer.get(one.name, one)
                    text = before.text or one.text
                    arguments[one.name] = replace(before, value=one.value, text=text)
            elif instruction.word == "RUN":
                for mount in read_run(instruction, words).mounts:
                    if mount.kind in (MountKind.SECRET, MountKind.SSH):
                        found = secrets if mount.kind is MountKind.SECRET else agents
                        name = mount.id or (mount.source or mount.target).rpartition("/")[2]
                        one = Parameter(name or "default", instruction.line, instruction.last)
                        is_required = mount.required or (name in found and found[name].required)
                        found[one.name] = replace(found.get(one.name, one), required=is_required)
    target = plan.target
    text = _comment(dockerfile, target.source.source, target.name)
    parts = []
    if target.name or text:
        parts.append(_table([("TARGET:", target.name or "(default)")], gap=1))
        parts[0] += f"DESCRIPTION: {text}\n" if text else ""
    document: dict[str, Any] = {"name": target.name, "description": text}
    document = {key: value for key, value in document.items() if value}
    if arguments:
        listed = sorted(arguments.values(), key=lambda one: one.line)
        rows = [(one.name, one.value, one.text) for one in listed]
        parts.append(_table([("BUILD ARG", "VALUE", "DESCRIPTION"), *rows]))
        document["args"] = [one.write() for one in listed]
    for head, key, found in (("SECRET", "secrets", secrets), ("SSH", "ssh", agents)):
        if found:
            needed = [(one.name, "true" if one.required else "") for one in found.values()]
            parts.append(_table([(head, "REQUIRED"), *needed]))
            document[key] = [one.write() for one in found.values()]
    return Answer(document | {"sources": [_data(dockerfile)]}, "\n".join(parts))


def _names_in(stage: Stage, plan: Plan) -> set[str]:
    """Return the ARGs from before the first FROM that *stage* begins with."""
    words = Words(plan.outer, plan.escape)
    words.whole(stage.source.image)
    words.whole(stage.source.platform)
    return words.used


def _behind(dockerfile: Dockerfile, plan: Plan, names: set[str]) -> set[str]:
    """Return *names* with the ARGs that their defaults before the first FROM are made of."""
    found = set(names)
    outer = takewhile(lambda one: one.word != "FROM", dockerfile.instructions)
    for instruction in reversed(list(outer)):
        words = Words(plan.outer, plan.escape)
        if found & dict(read_arguments(instruction, words, plan.arguments)).keys():
            found |= words.used
    return found


def _outer_arguments(dockerfile: Dockerfile, plan: Plan) -> Iterator[Parameter]:
    words = Words(plan.outer, plan.escape)
    for instruction in dockerfile.instructions:
        if instruction.word == "FROM":
            return
        yield from _read_arguments(dockerfile, instruction, plan, words)


def _read_arguments(
    dockerfile: Dockerfile, instruction: Instruction, plan: Plan, words: Words
) -> Iterator[Parameter]:
    for name, default in read_arguments(instruction, words, plan.arguments):
        value = plan.arguments.get(name)
        if value is None:
            value = plan.outer.get(name, "") if default is None else default
        text = _comment(dockerfile, instruction, name)
        yield Parameter(name, instruction.line, instruction.last, value, text)


def _comment(dockerfile: Dockerfile, instruction: Instruction, name: str) -> str:
    """Return what the comment right above says of *name*, which it begins with."""
    lines = dockerfile.text.split("\n")
    at = instruction.line - 2
    while name and at >= 0 and lines[at].lstrip().startswith("#"):
        word, _, text = lines[at].lstrip("# \t").partition(" ")
        if word == name:
            return text.strip()
        at -= 1
    return ""


def _table(rows: Sequence[Sequence[str]], gap: int = 3) -> str:
    """Return *rows* in columns, as Go's tabwriter sets them."""
    widths = [max(map(len, column)) + gap for column in zip(*rows, strict=True)]
    lines = []
    for *cells, last in rows:
        padded = (f"{cell:<{width}}" for cell, width in zip(cells, widths, strict=False))
        lines.append(f"{''.join(padded)}{last}".rstrip() + "\n")
    return "".join(lines)


def write_answer(found: Answer) -> dict[str, bytes]:
    """Return *found* as the metadata in which BuildKit's clients get it."""
    return {
        "result.json": json.dumps(found.document, indent=2).encode(),
        "result.txt": found.text.encode(),
        "result.statuscode": str(found.status).encode(),
        "version": VERSION.encode(),
    }
