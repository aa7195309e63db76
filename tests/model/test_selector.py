"""Which sites a selector chooses, and which texts are none."""

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.model.selector import parse_selector

SITES = {"a": {"region": "north", "ring": "1"}, "b": {"region": "north"}, "all": {"region": "east"}}


@pytest.mark.parametrize(
    ("text", "chosen"),
    [
        ("all", ["a", "b", "all"]),
        ("b, a", ["a", "b"]),
        ("name=all", ["all"]),
        ("region=north", ["a", "b"]),
        ("region=north,ring=1", ["a"]),
        ("region=north,region=east", ["a", "b", "all"]),
        ("ring=", []),
    ],
)
def test_names_and_values_are_alternatives_and_all_keys_are_needed(text, chosen):
    selector = parse_selector(text)
    assert [name for name, labels in SITES.items() if selector.selects(name, labels)] == chosen


@pytest.mark.parametrize(
    "text", ["", " ", "a,", "all,a", "a,ring=1", "=1", "ring!=1", "shop*", "name=", "a," * 3000]
)
def test_what_is_unclear_selects_nothing(text):
    with pytest.raises(SpecError):
        parse_selector(text)
