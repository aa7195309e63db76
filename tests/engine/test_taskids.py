"""The id of a task's container says whose it is, in the form of any release."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from swarmlet.engine import taskids

HEX_TASKS = st.from_regex("[0-9][acdf][0-9a-f]{23}", fullmatch=True)
OLD_TASKS = st.from_regex("[0-9a-z]{24}z", fullmatch=True)
ATTEMPTS = st.integers(0, 10**9 - 1)


@given(HEX_TASKS | OLD_TASKS, ATTEMPTS)
def test_every_form_gives_back_its_task_and_attempt(task, attempt):
    own, old = taskids.container_id(task, attempt), f"{task}.{attempt}"
    sidecar = taskids.sidecar_id(own, "proxy", 3)
    assert sidecar == taskids.sidecar_id(old, "proxy", 3)
    for id_, name in (own, ""), (old, ""), (sidecar, "proxy"):
        found = taskids.task_of(id_), taskids.attempt_of(id_), taskids.sidecar_of(id_)
        assert found == (task, attempt, name)
    assert own.startswith(task)
    assert (taskids.dotted(own), taskids.undotted(old)) == (old, own)


@given(HEX_TASKS, ATTEMPTS)
def test_both_ids_of_a_new_task_are_as_dockers(task, attempt):
    own = taskids.container_id(task, attempt)
    assert re.fullmatch("[0-9a-f]{64}", own)
    assert re.fullmatch("[0-9a-f]{64}", taskids.with_key(own))
    assert taskids.with_key(own)[:12] not in (own[:12], taskids.with_key(own[:-1] + "f")[:12])


def test_the_id_of_a_container_run_by_hand_is_left_whole():
    id_ = "3f2a9c81d07e0000" * 4
    assert taskids.task_of(id_) == taskids.dotted(id_) == id_
