"""The records of the log and the number of their schema, which managers of two releases go by.

records.txt lists what the records of the present SCHEMA are made of. An older manager keeps what it
does not know only if the number says that there is something.
"""

from __future__ import annotations

import dataclasses
import enum
import re
import typing
from difflib import unified_diff
from pathlib import Path
from typing import Any

import pytest

from swarmlet.cluster import state
from swarmlet.cluster.state import SCHEMA

RECORDS = Path(__file__).with_name("records.txt")
#: The SCHEMA of the last release. Records may change under a higher one until that is released.
RELEASED = 25
ADVICE = """the records of the replicated state have changed, and SCHEMA is {schema} still.

{diff}

Append fields, values and members only: what is there keeps its place, its name and its default.
Then raise SCHEMA in swarmlet/cluster/state.py, and run this test with --rewrite."""


def described() -> str:
    """Each table and record with what it is made of, in the order of the codec."""
    seen: dict[str, list[str]] = {}
    for cls in state.CLASSES.values():
        _describe(cls, seen)
    seen["Table"] = [f"{table.value} {cls.__name__}" for table, cls in state.CLASSES.items()]
    blocks = [f"schema {SCHEMA}"]
    blocks += ["\n  ".join([name, *lines]) for name, lines in sorted(seen.items())]
    return "\n".join([*blocks, ""])


def _describe(hint: Any, seen: dict[str, list[str]]) -> None:
    for argument in typing.get_args(hint):
        _describe(argument, seen)
    if not isinstance(hint, type) or hint.__name__ in seen:
        return
    if issubclass(hint, enum.Enum):
        seen[hint.__name__] = [repr(member.value) for member in hint]
    elif dataclasses.is_dataclass(hint):
        hints = typing.get_type_hints(hint)
        seen[hint.__name__] = [
            _field(field, hints[field.name]) for field in dataclasses.fields(hint)
        ]
        for inner in hints.values():
            _describe(inner, seen)


def _field(field: dataclasses.Field[Any], hint: Any) -> str:
    name = hint.__name__ if isinstance(hint, type | typing.NewType) else str(hint)
    text = f"{field.name} {re.sub(r'[a-z_]+[.]', '', name)}"
    if field.default_factory is not dataclasses.MISSING:
        return f"{text} = {field.default_factory()!r}"
    if field.default is dataclasses.MISSING:
        return text
    if isinstance(field.default, frozendict):
        return f"{text} = {dict(field.default)!r}"  # it is stored as any map
    if dataclasses.is_dataclass(field.default):
        return f"{text} = {type(field.default).__name__}()"  # of what is in it its own lines tell
    return f"{text} = {getattr(field.default, 'value', field.default)!r}"


def test_who_changes_a_record_raises_the_schema(request: pytest.FixtureRequest) -> None:
    recorded, now = RECORDS.read_text(), described()
    if recorded == now:
        return
    if SCHEMA == RELEASED:
        diff = unified_diff(recorded.splitlines(), now.splitlines(), lineterm="", n=0)
        pytest.fail(ADVICE.format(schema=SCHEMA, diff="\n".join(diff)), pytrace=False)
    if not request.config.getoption("--rewrite"):
        pytest.fail("the records have changed: run this test with --rewrite", pytrace=False)
    RECORDS.write_text(now)
