"""What goes wrong with a build, and where in its Dockerfile. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarmlet.files.urls import hide_logins

#: What a Dockerfile is called that has no other name, as one on standard input.
DOCKERFILE = "Dockerfile"
#: Lines that are shown before and after the ones that a message is about.
NEIGHBOURS = 3


class BuildError(Exception):
    """The base: one sentence for the user, who did or asked for something impossible."""

    def __init__(self, text: str = "") -> None:
        super().__init__(hide_logins(text))


class DockerfileError(BuildError):
    """Something in the Dockerfile *file*, from *line* to *last*, counted from 1 as *column* is."""

    def __init__(
        self, text: str, line: int, column: int = 1, last: int = 0, file: str = DOCKERFILE
    ) -> None:
        super().__init__(f"{file}:{line}:{column}: {text}")
        self.text = hide_logins(text)
        self.file = file
        self.line = line
        self.column = column
        self.last = last or line
        self.excerpt: tuple[str, ...] = ()  # of the Dockerfile, once it is known


class StepFailed(DockerfileError):
    """A command of a step ended with *code*; *output* is the last that it said."""

    def __init__(
        self, command: str, code: int, output: Sequence[str], line: int, last: int, file: str
    ) -> None:
        text = f"The command '{command}' returned a non-zero code: {code}"
        super().__init__(text, line, last=last, file=file)
        self.args = (self.text,)  # Docker's words; the excerpt says where
        self.code = code
        self.output = tuple(output)


def excerpt(dockerfile: str, line: int, last: int) -> list[str]:
    """Return the lines from *line* to *last* with their neighbours, marked as BuildKit does."""
    lines = hide_logins(dockerfile).splitlines()
    first, end = max(1, line - NEIGHBOURS), min(len(lines), last + NEIGHBOURS)
    rows = [
        f"{number:4d} | {'>>>' if line <= number <= last else '   '} {lines[number - 1]}"
        for number in range(first, end + 1)
    ]
    return ["--------------------", *rows, "--------------------"]
