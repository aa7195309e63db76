"""A quick dataclass is what the standard library's would be."""

from __future__ import annotations

import dataclasses
import pickle
from collections.abc import Callable, Mapping
from dataclasses import field, replace
from typing import Any

import pytest

from swarmlet.images.extract import Limits
from swarmlet.util import codec, records


@pytest.fixture(autouse=True, params=[False, True], ids=["in production", "under test"])
def _either_way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "CHECKS_FROZEN", request.param)


def make(dataclass: Callable[..., Any]) -> tuple[type[Any], type[Any]]:
    @dataclass(frozen=True, slots=True)
    class Place:
        """Where."""

        host: str
        port: int = 80
        names: tuple[str, ...] = field(default_factory=tuple)
        looked_up: float = field(default=0.0, compare=False, repr=False)

        def __post_init__(self) -> None:
            if self.port < 0:
                raise ValueError(self.port)

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Nothing:
        pass

    return Place, Nothing


ASK: dict[str, Callable[[Any, Any], object]] = {
    "repr": lambda place, nothing: (repr(place("a", names=("b",))), repr(nothing())),
    "equal": lambda place, nothing: (
        place("a") == place("a", 80, (), 3.0),
        place("a") == place("a", 81),
        place("a") == ("a", 80, (), 0.0),
        nothing() == nothing(),
    ),
    "hash": lambda place, nothing: (
        len({place("a"), place("a", looked_up=2.0), place("b")}),
        len({nothing(), nothing()}),
    ),
    "replace": lambda place, _: repr(replace(place("a"), port=1)),
    "fields": lambda place, _: [(f.name, f.type, f.default) for f in dataclasses.fields(place)],
    "patterns": lambda place, _: place.__match_args__,
    "no_other_fields": lambda place, _: hasattr(place("a"), "__dict__"),
    "documentation": lambda place, _: place.__doc__,
}


@pytest.mark.parametrize("name", ASK)
def test_it_is_as_the_standard_library_has_it(name: str) -> None:
    ask = ASK[name]
    assert ask(*make(records.dataclass)) == ask(*make(dataclasses.dataclass))


def made_within(dataclass: Callable[..., Any]) -> type[Any]:
    @dataclass(frozen=True)
    class Answer:
        text: str
        length: int = field(init=False)
        status: int = field(default=200, kw_only=True)
        seen: list[str] = field(init=False, default_factory=list)
        kind: str = field(init=False, default="plain")

        def __post_init__(self) -> None:
            object.__setattr__(self, "length", len(self.text))

    return Answer


def test_fields_that_no_caller_gives_and_those_given_by_name() -> None:
    ours, theirs = map(made_within, (records.dataclass, dataclasses.dataclass))
    assert repr(ours("abc", status=1)) == repr(theirs("abc", status=1))
    assert ours("a").seen is not ours("a").seen
    said = []
    for cls in ours, theirs:
        with pytest.raises(TypeError) as refused:
            cls("abc", 1)
        said.append(str(refused.value))
    assert said[0] == said[1]


def test_it_checks_what_it_is_made_of() -> None:
    place, nothing = make(records.dataclass)
    for cls, arguments in ((place, {}), (place, {"host": "a", "color": 1}), (nothing, {"x": 1})):
        with pytest.raises(TypeError):
            cls(**arguments)
    with pytest.raises(ValueError, match="-1"):
        place("a", -1)


@records.dataclass(frozen=True, slots=True)
class Sent:
    number: int


def test_it_can_be_sent_to_another_process() -> None:
    assert pickle.loads(pickle.dumps(Sent(3))) == Sent(3)


def test_the_records_of_the_source_are_frozen_under_test() -> None:
    limits = Limits()
    with pytest.raises(dataclasses.FrozenInstanceError):
        limits.entries_max = 1
    with pytest.raises(dataclasses.FrozenInstanceError):
        del limits.entries_max


@records.dataclass(frozen=True, slots=True)
class Labelled:
    labels: Mapping[str, str] = frozendict()


def test_a_decoded_mapping_cannot_be_changed() -> None:
    decoded = codec.decoder_of(Labelled)(codec.encoder_of(Labelled)(Labelled({"a": "b"})))
    assert decoded == Labelled({"a": "b"})
    with pytest.raises(TypeError):
        decoded.labels["a"] = "c"
