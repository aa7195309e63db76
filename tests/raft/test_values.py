"""raft.values makes classes that answer as the standard library's do."""

from __future__ import annotations

import dataclasses

import pytest

from raft import trace, values


def answers(dataclass) -> list[object]:
    @dataclass(frozen=True, slots=True)
    class Vote:
        term: int
        key: bytes = dataclasses.field(default=b"", repr=False)
        note: str = dataclasses.field(default="", compare=False)

    @dataclass(frozen=True, slots=True)
    class Term:
        term: int

    @dataclass(frozen=True, slots=True)
    class Nothing:
        pass

    made = [Vote(1), Vote(1, note="a"), Vote(1, b"k"), Vote(2), Term(1), Term(1), Nothing(), 1]
    made += [Nothing(), dataclasses.replace(Vote(1), term=2)]
    equal = [one == other for one in made for other in made]
    return [equal, len(set(made)), list(map(repr, made)), Vote.__match_args__]


def test_values_are_compared_hashed_and_shown_as_usual() -> None:
    assert answers(values.dataclass) == answers(dataclasses.dataclass)


@pytest.mark.parametrize("name", ["__eq__", "__hash__", "__repr__", "__setattr__"])
def test_events_share_their_functions_so_that_a_start_need_not_compile_them(name: str) -> None:
    events = [one for one in vars(trace).values() if getattr(one, "__module__", "") == "raft.trace"]
    functions = [
        vars(event)[name]
        for event in filter(dataclasses.is_dataclass, events)
        if name in vars(event)
    ]
    assert len({id(function.__code__) for function in functions}) <= 1
