"""What holds for every file: nothing crashes the reader, and what it writes it reads again."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmlet.stack.compose.interpolation import escaped, read_variables, substitute
from swarmlet.stack.compose.loader import load
from swarmlet.stack.document import Findings
from swarmlet.stack.yamlfile import write_documents
from tests.seeds import IS_LONG
from tests.stack.reading import read, sources

WORDS = st.text("ab1.-_/", min_size=1, max_size=6).map(lambda text: f"a{text}")
VALUES = st.text("ab$#'\" :\\\n=", max_size=8)


few = settings(max_examples=40 if IS_LONG else 20)


def quoted(text: str) -> str:
    return text.replace("$", "$$")


SERVICES = st.fixed_dictionaries(
    {"image": st.sampled_from(["nginx", "a/b:1"])},
    optional={
        "command": st.lists(VALUES.map(quoted), max_size=3),
        "environment": st.dictionaries(WORDS, VALUES.map(quoted), max_size=3),
        "labels": st.dictionaries(WORDS | st.just("a$b"), VALUES.map(quoted), max_size=3),
        "ports": st.lists(
            st.integers(1, 65000).map(lambda p: f"{p}:{p + 1}"), unique=True, max_size=3
        ),
        "volumes": st.lists(st.sampled_from(["/a:/b", "my_data:/c:ro", "./x:/d"]), unique=True),
        "cap_add": st.lists(st.sampled_from(["NET_ADMIN", "chown"]), unique=True),
        "deploy": st.fixed_dictionaries(
            {},
            optional={
                "replicas": st.integers(0, 9),
                "resources": st.just({"limits": {"memory": "64m"}}),
            },
        ),
        "mem_limit": st.just("32m"),
        "privileged": st.booleans(),
        "networks": st.sampled_from([["front"], {"front": {"aliases": ["x"]}}]),
    },
)
FILES = st.fixed_dictionaries(
    {
        "services": st.dictionaries(st.sampled_from(["a", "b", "My_c"]), SERVICES, min_size=1),
        "volumes": st.just({"my_data": None}),
        "networks": st.just({"front": {}}),
    }
)


@few
@given(st.one_of(st.text(), st.text("ab: -{}[]&*!\n\t'\"#|>$<", max_size=60)))
def test_no_text_crashes_the_reader(text: str) -> None:
    stack, said = read(text)
    assert stack.services or said


@few
@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text(max_size=5), st.lists))
def test_no_value_crashes_the_reader(value: Any) -> None:
    for key in ("ports", "volumes", "deploy", "environment", "healthcheck", "networks", "build"):
        read(json.dumps({"services": {"web": {"image": "a", key: value}}}))


@few
@given(FILES)
def test_what_config_prints_is_the_same_stack(document: Any) -> None:
    """As one file with long forms, too; and a file that is given twice says nothing new."""
    text = yaml.safe_dump(document)
    stack, said = read(text)
    tree = load(["a"], sources({"a": text}), Findings()).tree
    shown = read(write_documents(escaped(tree)))[0]
    # Paths are absolute then: nothing says any more that only this host has them.
    assert replace(shown, bound=(), relative_paths=()) == replace(
        stack, bound=(), relative_paths=()
    )
    twice, _ = read({"a": text, "b": text}, "a", "b")
    assert twice.services.keys() == stack.services.keys()
    if not said:
        assert twice == stack


@given(st.text())
def test_every_text_can_be_written_without_variables(text: str) -> None:
    assert substitute(quoted(text), {}, lambda _: None) == text


@given(st.dictionaries(st.from_regex(r"[A-Z_][A-Z0-9_]*", fullmatch=True), VALUES, max_size=4))
def test_variables_in_single_quotes_are_what_they_were(variables: dict[str, str]) -> None:
    kept = {name: value.replace("'", "").replace("\\", "") for name, value in variables.items()}
    text = "".join(f"{name}='{value}'\n" for name, value in kept.items())
    assert read_variables(text, {}) == kept
