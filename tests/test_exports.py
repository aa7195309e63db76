"""The first release's commands, flags, functions and classes are still there."""

from __future__ import annotations

import importlib
import json
import os
import pickle
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from swarmlet import oldnames
from tests import exports

NOT_KEPT = Path(__file__).with_name("not_kept.txt")
#: The lines of that file. Lower the number when you have removed some: it never goes up.
NOT_KEPT_MAX = 212
#: A result's type in the release, and a type of today that its callers can use in the same way.
SAME_RESULTS = {
    ("AsyncIterator[BlobStream]", "AbstractAsyncContextManager[BlobStream]"),
    ("AsyncIterator[Subscription]", "AbstractAsyncContextManager[Subscription]"),
    ("Iterator[Field]", "list[Field]"),
    ("Iterator[tuple[Change, dict[TaskId, str]]]", "Iterator[Made]"),
    ("Literal['private', 'host']", "Users"),
    ("Local", "Progress"),
    ("NodeNeighbourhood", "GossipState"),
    ("NodeRecovery", "Recovery"),
    ("bool", "str | None"),
    ("dict[str, frozenset[NodeId]]", "Mapping[str, frozenset[NodeId]]"),
    ("set[HostPort]", "frozenset[HostPort]"),
    ("tuple[Decisions, dict[TaskId, str]]", "Placements"),
    ("tuple[str, ...]", "list[str]"),
}


def breaks(old_shape, new_shape):
    """Yield why a use of what had *old_shape* may not fit *new_shape*."""
    (old_kind, old, old_result), (new_kind, new, new_result) = old_shape, new_shape
    if old_kind != new_kind:
        yield f"was {old_kind}"
        return
    taken = {name for name, _, _ in new}
    if "**" not in taken:
        yield from (f"takes no {name}" for name, _, _ in old if name not in taken)
    given = {name for name, _, required in old if required}
    yield from (f"needs {name}" for name, _, required in new if required and name not in given)
    before, now = ([name for name, by_position, _ in each if by_position] for each in (old, new))
    if now[: len(before)] != (before[: len(now)] if "*" in taken else before):
        yield "other positions"
    are_named = old_result not in ("", "Any", "None") and new_result not in ("", "Any")
    if are_named and old_result != new_result and (old_result, new_result) not in SAME_RESULTS:
        yield "another result"


def differences(old, new):
    """Yield a line for each name of *old* that is gone or changed; a class stands for its parts."""
    for path in old:
        module, name = path.split(":")
        if path in new:
            if why := ", ".join(breaks(old[path], new[path])):
                yield f"{path} {why}"
        elif "." not in name or f"{module}:{name.partition('.')[0]}" in new:
            yield f"{path} is gone"


def ask(release, *words):
    command = [sys.executable, "-P", exports.__file__, *words]
    return json.loads(
        subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(release)})
    )


def test_commands_and_flags_of_the_first_release_are_still_there(first_release):
    old, new = set(ask(first_release)["flags"]), set(exports.flags())
    assert "swarmlet service create --replicas=" in old
    assert sorted(old - new) == []


def test_calls_of_the_first_release_still_fit(first_release):
    """A name that you move needs a row in swarmlet/oldnames.py, a new parameter a default."""
    release = ask(first_release, first_release)
    assert {"raft:Replica.propose", "swarmlet.install:unit"} <= release["exports"].keys()
    found = set(differences(release["exports"], exports.exports(release["names"])))
    known = {line for line in NOT_KEPT.read_text().splitlines() if not line.startswith("#")}
    assert sorted(found - known) == [], "these break programs of the release"
    assert sorted(known - found) == [], f"these fit again: take them out of {NOT_KEPT.name}"
    assert len(known) <= NOT_KEPT_MAX


def test_each_move_leads_to_what_it_names():
    for old, new, names in oldnames.MOVES:
        before, now = (importlib.import_module(f"swarmlet.{name}") for name in (old, new))
        for name in set(names.split()) - {"*"}:
            assert getattr(before, name.split("=")[0]) is getattr(now, name.split("=")[-1])


def test_old_imports_of_every_form_work_and_only_they_load_the_table():
    program = """
import sys, raft, swarmlet.cli.main, swarmlet.daemon.main, swarmlet.daemon.manager
import swarmlet.runtime.oci.entry, swarmlet.runtime.zygote
assert "swarmlet.oldnames" not in sys.modules
import swarmlet.agent.local.names
from swarmlet import doctor
from swarmlet.cli.template import *
from swarmlet.doctor.findings import Finding
from swarmlet.identity.gate import StoreGate
from raft.frames import Keys
from overlay.netlink import delete_link
assert swarmlet.agent.local.names.is_name("web") and Template and TemplateError
assert Finding is doctor.Finding is swarmlet.setup.doctor.Finding and Keys is raft.frames.Keys
assert swarmlet.setup.doctor.findings.__name__ == "swarmlet.setup.doctor.findings"
assert doctor.machine.dropping
"""
    subprocess.run([sys.executable, "-Werror", "-c", program], check=True)


def test_what_is_set_in_an_old_module_is_set_in_the_new_one():
    from swarmlet.setup import install

    unit = install.UNIT
    with mock.patch("swarmlet.install.UNIT", "elsewhere"):
        assert install.UNIT == "elsewhere"
    assert install.UNIT is unit
    assert pickle.loads(b"cswarmlet.install\nPlaces\n.") is install.Places


@pytest.mark.parametrize(
    "module", ["swarmlet", "swarmlet.wire", "swarmlet.doctor", "swarmlet.ages", "overlay.netlink"]
)
def test_a_name_that_never_was_fails_as_usual(module):
    assert not hasattr(importlib.import_module(module), "nothing")
    with pytest.raises(ModuleNotFoundError, match=f"{module}.nothing"):
        importlib.import_module(f"{module}.nothing")
