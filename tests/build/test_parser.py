"""Dockerfiles as people write them: from bytes to instructions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from swarmlet.build.errors import DockerfileError
from swarmlet.build.parser import Heredoc, read_dockerfile, read_instructions


def words(text: str) -> list[tuple[str, str]]:
    return [(one.word, one.rest) for one in read_dockerfile(text.encode()).instructions]


def test_lines_go_on_over_comments_and_blank_lines() -> None:
    text = 'from a\nRUN x && \\\n  # why\n\n  y \\  \n\tz\n# end\nCMD ["q"]\n'
    assert words(text) == [("FROM", "a"), ("RUN", "x &&   y \tz"), ("CMD", '["q"]')]


def test_backslash_alone_at_the_end_is_no_instruction() -> None:
    assert words("FROM a\n\\\n") == [("FROM", "a")]


def test_mark_and_carriage_returns_of_windows_are_no_content() -> None:
    text = "\ufeffFROM a\r\nRUN x \\\r\n y\r\n"
    assert words(text) == [("FROM", "a"), ("RUN", "x  y")]


def test_escape_of_the_users_choice() -> None:
    text = "# syntax=docker/dockerfile:1\n# escape=`\nFROM a\nCOPY x c:\\\nRUN a `\n b\n"
    assert words(text) == [("FROM", "a"), ("COPY", "x c:\\"), ("RUN", "a  b")]


def test_heredocs_are_the_lines_up_to_their_names() -> None:
    text = (
        "FROM a\nCOPY <<ONE <<-'TWO' /d/\n$x\nONE\n\t$y\n\tTWO\n"
        "RUN <<E cat\nhi\nE\nRUN echo $((1 << 2))\n"
    )
    _, copy, run, last = read_dockerfile(text.encode()).instructions
    assert copy.heredocs == (Heredoc("ONE", "$x\n"), Heredoc("TWO", "$y\n", expands=False))
    assert run.heredocs == (Heredoc("E", "hi\n"),)
    assert (run.line, run.last) == (7, 9)
    assert last.heredocs == ()


def test_lines_are_not_gone_through_for_each_shift() -> None:
    class Lines(list[str]):
        looks = 0

        def __getitem__(self, at: Any) -> Any:
            found = super().__getitem__(at)
            self.looks += len(found) if isinstance(at, slice) else 1
            return found

        def __iter__(self) -> Iterator[str]:
            self.looks += len(self)
            return super().__iter__()

    lines = Lines(["RUN << a", "a"] * 50 + ["RUN true << a << b"] * 50)
    assert [len(one.heredocs) for one in read_instructions(lines, "\\")] == [1] * 50 + [0] * 50
    assert lines.looks < 5 * len(lines)


def test_flags_stand_before_the_rest() -> None:
    text = "FROM a\nRUN --mount=type=cache,target=/x --mount='type=tmpfs,target=/a b' ls --all\n"
    run = read_dockerfile(text.encode()).instructions[1]
    assert [(flag.name, flag.value) for flag in run.flags] == [
        ("mount", "type=cache,target=/x"),
        ("mount", "type=tmpfs,target=/a b"),
    ]
    assert run.rest == "ls --all"
    assert run.flags[1].place == (2, 34)


@pytest.mark.parametrize(
    "name", ["mirror.plant:5000/hub/docker/dockerfile:1", "docker/dockerfile:1.4 # for heredocs"]
)
def test_the_syntax_may_be_named_at_a_mirror_or_with_a_comment(name: str) -> None:
    assert read_dockerfile(f"# syntax={name}\nFROM a".encode()).warnings == ()


def test_newer_syntax_is_read_with_a_warning() -> None:
    assert read_dockerfile(b"# syntax=docker/dockerfile:1.4\nFROM a").warnings == ()
    (warning,) = read_dockerfile(b"# syntax=docker/dockerfile:9.1\nFROM a").warnings
    assert "docker/dockerfile:9.1 is newer than" in warning


@pytest.mark.parametrize(
    ("text", "place", "complaint"),
    [
        ("", (1, 1), "no instructions"),
        ("FROM a\n  RNU x", (2, 3), "unknown instruction: RNU; did you mean RUN?"),
        ("FROM a\nWROKDIR /x", (2, 1), "did you mean WORKDIR?"),
        ("FROM a\nRUN x\n  echo y", (3, 3), "the line above, that has to end with \\"),
        ("FROM a\nRUN", (2, 1), "RUN requires at least one argument"),
        ("FROM a\nRUN <<E\nx\n", (2, 5), "unterminated heredoc: no line is E"),
        ("FROM a\nRUN <<E\nx\nE \n", (2, 5), "no line is E alone; one has spaces beside it"),
        ("# escape=x\nFROM a", (1, 1), "Must be"),
        ("# escape=`\n# escape=`\nFROM a", (2, 1), "only one escape"),
        ("# syntax=acme/own:1\nFROM a", (1, 1), "only docker/dockerfile is understood"),
    ],
)
def test_what_is_wrong_is_named_with_its_place(
    text: str, place: tuple[int, int], complaint: str
) -> None:
    with pytest.raises(DockerfileError) as caught:
        read_dockerfile(text.encode())
    assert complaint in caught.value.text
    assert (caught.value.line, caught.value.column) == place


def test_bytes_that_are_no_text_are_named_by_their_line() -> None:
    with pytest.raises(DockerfileError, match="Dockerfile:2:1: it is not in UTF-8"):
        read_dockerfile(b"FROM a\nRUN \xff")


@pytest.mark.parametrize(
    "text", ["", "\xff", "FROM a\nRNU x", "# escape=x", "# escape=`\n# escape=`", "# syntax=a/b"]
)
def test_messages_call_the_file_what_its_user_does(text: str) -> None:
    with pytest.raises(DockerfileError, match=r"^docker/Web:\d+:\d+: "):
        read_dockerfile(text.encode("latin-1"), "docker/Web")
    warned = read_dockerfile(b"# syntax=docker/dockerfile:9.1\nFROM a", "docker/Web")
    assert warned.warnings[0].startswith("docker/Web:1: syntax")
