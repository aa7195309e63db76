"""Keys by their beginning."""

from hypothesis import given
from hypothesis import strategies as st

from swarmlet.util.prefixes import ByPrefix

KEYS = st.text("ab", max_size=4)


@given(st.lists(st.tuples(st.booleans(), KEYS, KEYS), max_size=80))
def test_it_finds_what_a_look_at_all_keys_finds(steps):
    table = ByPrefix[int]()
    for adds, key, prefix in steps:
        if adds:
            table[key] = 0
        else:
            table.pop(key, None)
        assert table.beginning_with(prefix) == sorted(k for k in table if k.startswith(prefix))


def test_keys_that_are_gone_are_not_kept_for_ever():
    table = ByPrefix[int]()
    for number in range(1000):
        table[str(number)] = number
        del table[str(number)]
    assert len(table._sorted) <= 1
