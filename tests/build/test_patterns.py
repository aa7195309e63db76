"""What a .dockerignore leaves out, as Docker's own client has it."""

from __future__ import annotations

import random
import re

import pytest

from swarmlet.build.patterns import BadPattern, Pattern, read_ignore_file, read_patterns


@pytest.mark.parametrize(
    ("lines", "left_out", "stays"),
    [
        ("a", ["a", "a/b"], ["ab", "b/a"]),
        ("/a/./b/", ["a/b", "a/b/c"], ["a", "b"]),
        ("*.o", ["x.o"], ["d/x.o", "x.oo"]),
        ("**/*.o", ["x.o", "d/e/x.o"], ["x.c"]),
        ("a/**", ["a/b", "a/b/c"], ["a"]),
        ("# note\n*\n!src\nsrc/t?p", ["x", "src/tmp"], ["src", "src/a"]),
        ("!a\na", ["a"], ["b"]),
        ("[a-c].txt\nx[^0-9]", ["b.txt", "xy"], ["d.txt", "x1"]),
        (r"[a\-z][_\-.]", ["--", "z."], ["b_"]),
        (r"a\*b", ["a*b"], ["axb"]),
        ("\ufeffa\r\nb ", ["a", "b"], ["c"]),
        ("", [], ["a"]),
    ],
)
def test_last_pattern_that_matches_counts(
    lines: str, left_out: list[str], stays: list[str]
) -> None:
    ignored = read_ignore_file(lines.encode())
    assert [path for path in left_out + stays if ignored.leaves_out(path)] == left_out


def test_a_file_of_powershell_leaves_out_the_same() -> None:
    """`echo node_modules > .dockerignore` writes UTF-16 there."""
    assert read_ignore_file("node_modules\r\n".encode("utf-16")).leaves_out("node_modules/a")
    assert read_ignore_file(b"Entw\xfcrfe").leaves_out("Entw\udcfcrfe")  # a name in Latin-1


def test_folder_is_entered_for_an_exception_in_it() -> None:
    ignored = read_ignore_file(b"a\nb\n!a/keep")
    assert ignored.may_spare_below("a")
    assert not ignored.may_spare_below("b")


@pytest.mark.parametrize("line", ["[a", "a\\", "[z-a]"])
def test_patterns_that_mean_nothing_are_refused(line: str) -> None:
    with pytest.raises(BadPattern):
        read_ignore_file(line.encode())


def test_patterns_for_other_clients_are_relative() -> None:
    data = b"# no\n/t/**\n! ./t/d/../a \n\n!\n*.log\n/\n"
    assert read_patterns(data) == ["t/**", "!t/a", "*.log"]


@pytest.mark.parametrize("stars", ["*a", "**a", "**/a", "*?", "*[ab]"])
def test_many_stars_are_matched_at_once(stars: str) -> None:
    pattern, path = Pattern(stars * 100 + "b"), "b/" + "a/" * 200 + "a" * 200
    assert not pattern.matches(path.removeprefix("b/"))
    assert not pattern.matches(path)


def test_patterns_match_as_their_regular_expressions() -> None:
    meanings = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]", "[^a]": "[^a/]"}
    rng = random.Random(1)
    for _ in range(3000):
        text = "".join(rng.choices([*meanings, *"aab/"], k=rng.randrange(7)))
        tokens = re.findall(r"\*\*/|\*\*|\[\^a]|.", text)
        expression = re.compile("".join(meanings.get(one, one) for one in tokens) + "(?:/.*)?")
        pattern = Pattern(text)
        for _ in range(10):
            path = "".join(rng.choices("aab/", k=rng.randrange(8)))
            assert pattern.matches(path) is bool(expression.fullmatch(path)), (text, path)


@pytest.mark.parametrize(
    ("data", "complaint"),
    [
        (b"a" * 5000, "4096 characters"),
        (b"a\n" * 60_000, "50000 patterns"),
        (b"#" * 5_000_000, "4 MiB"),
    ],
    ids=["long", "many", "large"],
)
def test_an_oversized_ignore_file_is_refused(data: bytes, complaint: str) -> None:
    with pytest.raises(BadPattern, match=complaint):
        read_ignore_file(data)
