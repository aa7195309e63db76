"""A small Dockerfile does not fill the daemon's memory."""

from __future__ import annotations

import tracemalloc

import pytest

from swarmlet.build.errors import DockerfileError
from tests.build.test_plan import last

#: $a has half a million characters.
LONG = "ARG a=x\n" + "ARG a=$a$a\n" * 19
COPIES = "".join(f"ARG b{number}=$a\n" for number in range(100))


@pytest.fixture
def peak():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()


@pytest.mark.parametrize(
    "text",
    [f"FROM a\n{LONG}{COPIES}", f"{LONG}{COPIES}FROM a", f"FROM a\n{LONG}" + "RUN true\n" * 100],
    ids=["in a stage", "before the stages", "in the history"],
)
def test_copies_of_a_long_value_have_a_bound(text):
    with pytest.raises(DockerfileError, match="put long values into files"):
        last(text)


@pytest.mark.parametrize("pattern", ["x", "?"])
def test_a_replacement_is_measured_before_it_is_made(pattern, peak):
    with pytest.raises(DockerfileError, match="is longer than"):
        last(f"FROM a\n{LONG}ARG b={'x' * 100}\nARG c=${{b//{pattern}/$a}}")
    assert peak() < 10 << 20


@pytest.mark.parametrize(
    ("first", "each"), [("ENV b=$long", "ENV c=1\nRUN true\n"), ("EXPOSE 1-5000", "EXPOSE 1\n")]
)
def test_steps_keep_no_copy_of_what_was_said_before(first, each, peak):
    last(f"FROM a\nARG long={'x' * 50_000}\n{first}\nARG long=\n{each * 100}")
    assert peak() < 3 << 20
