"""A module that is run once, and the pause before another try."""

import os

import pytest

from swarmlet.util.backoff import Backoff
from swarmlet.util.modules import ModuleFailed, run_module
from tests.lab import eventually


async def test_a_module_gets_its_input_and_its_failure_has_the_last_line():
    assert (await run_module("json.tool", "--compact", stdin=b'{"a": 1}')).stdout == b'{"a":1}\n'
    failed = await run_module("swarmlet.missing")
    assert failed.code == 1
    assert failed.last_error.endswith("No module named swarmlet.missing")


async def test_one_that_takes_too_long_ends_with_its_children(tmp_path):
    child = f"trap '' INT; echo $$ > {tmp_path}/pid; exec sleep 999"
    (tmp_path / "slow.py").write_text(f"import os; os.system({child!r})")
    with pytest.raises(ModuleFailed, match="no answer within 3 seconds"):
        await run_module("slow", seconds=3, env=os.environ | {"PYTHONPATH": str(tmp_path)})
    command = f"/proc/{(tmp_path / 'pid').read_text().strip()}/exe"
    await eventually(lambda: not os.path.exists(command))


def test_pauses_double_up_to_their_limit_and_begin_again():
    backoff = Backoff(1, 5)
    assert [backoff.take() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.take() == 1
