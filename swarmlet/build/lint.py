"""`build --check`: finds what is usually a mistake in a Dockerfile, though it builds.

Pure. The names are those of Docker's own checks, so that their explanations are found.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarmlet.build.errors import DOCKERFILE, BuildError
from swarmlet.build.instructions import read_from
from swarmlet.build.parser import Dockerfile, Instruction
from swarmlet.images.changes import is_old_pair, json_list
from swarmlet.util.records import dataclass

#: Words in the name of a variable whose value should stay secret.
SECRET = re.compile(
    r"(?:^|_)(?:APIKEY|AUTH|CREDENTIALS?|KEY|PASSWORD|PASSWD|PWORD|SECRET|TOKEN)(?:_|$)",
    re.IGNORECASE,
)
PUBLIC = re.compile(r"(?:^|_)PUBLIC(?:_|$)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Hint:
    line: int
    rule: str
    text: str
    file: str = DOCKERFILE

    def __str__(self) -> str:
        return f"{self.file}:{self.line}: {self.rule}: {self.text}"


def check(dockerfile: Dockerfile) -> None:
    """Raise BuildError for a hint if the Dockerfile asks for that (`# check=error=true`)."""
    if _options(dockerfile).get("error", "").lower() == "true" and (
        hints := find_hints(dockerfile)
    ):
        raise BuildError("\n".join(["the Dockerfile's own check refuses it:", *map(str, hints)]))


def _options(dockerfile: Dockerfile) -> dict[str, str]:
    pairs = (part.partition("=") for part in dockerfile.checks.split(";"))
    return {key.strip().lower(): value.strip() for key, _, value in pairs}


def find_hints(dockerfile: Dockerfile) -> list[Hint]:
    """Return what may be meant otherwise, in the order of the Dockerfile."""
    skipped = {name.strip().lower() for name in _options(dockerfile).get("skip", "").split(",")}
    if "all" in skipped:
        return []
    found = []
    stages: set[str] = set()
    has_folder, said = False, set[str]()
    upper = sum(_word(one).isupper() for one in dockerfile.instructions)
    is_upper = 2 * upper >= len(dockerfile.instructions)
    for one in dockerfile.instructions:
        hints = list(_hints_of(one))
        word = _word(one)
        if word != (word.upper() if is_upper else word.lower()):
            hints.append(("ConsistentInstructionCasing", f"{word} is written unlike the others"))
        if one.word == "FROM":
            name = read_from(one).name
            if name and name in stages:
                hints.append(("DuplicateStageName", f"another stage is called {name} as well"))
            stages.add(name)
            has_folder, said = False, set()
        if one.word == "WORKDIR":
            if not has_folder and not one.rest.startswith(("/", "$", '"', "'")):
                text = f"{one.rest} is below a directory that only the base image knows"
                hints.append(("WorkdirRelativePath", text))
            has_folder = True
        if one.word in ("CMD", "ENTRYPOINT", "HEALTHCHECK"):
            if one.word in said:
                text = f"only the last {one.word} of a stage counts"
                hints.append(("MultipleInstructionsDisallowed", text))
            said.add(one.word)
        found += [
            Hint(one.line, rule, text, one.file)
            for rule, text in hints
            if rule.lower() not in skipped
        ]
    return found


def _word(instruction: Instruction) -> str:
    return instruction.text.split(None, 1)[0]


def _hints_of(one: Instruction) -> Iterator[tuple[str, str]]:
    match one.word:
        case "MAINTAINER":
            yield "MaintainerDeprecated", "write LABEL org.opencontainers.image.authors=… instead"
        case "CMD" | "ENTRYPOINT" if one.rest and json_list(one.rest) is None:
            text = f'a shell gets the signals; write {one.word} ["program", "argument"]'
            if one.rest.startswith("["):
                text = f"it is not JSON, which has double quotes, so a shell gets {one.rest[:40]}"
            yield "JSONArgsRecommended", text
        case "ENV" | "LABEL" if is_old_pair(one.rest):
            yield "LegacyKeyValueFormat", f"write {one.word} NAME=VALUE"
        case "FROM":
            parts = one.rest.split()
            if len(parts) == 3 and parts[1].isupper() != _word(one).isupper():
                yield "FromAsCasing", f"{_word(one)} and {parts[1]} are written differently"
            if len(parts) == 3 and parts[2] != parts[2].lower():
                yield "StageNameCasing", f"the stage {parts[2]} is better called {parts[2].lower()}"
    if one.word in ("ARG", "ENV"):
        for name in re.findall(r"(?:^|\s)([A-Za-z_]\w*)(?==|\s|$)", one.rest):
            if SECRET.search(name) and not PUBLIC.search(name):
                text = f"{name} stays in the image for all to read; use RUN --mount=type=secret"
                yield "SecretsUsedInArgOrEnv", text
