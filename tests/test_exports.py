"""The first release's commands, flags and exported names are still there."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from tests import exports


def breaks(old, new):
    """Yield why a call with the parameters *old* may not fit *new*."""
    yield from (f"{name} is gone" for name, _, _ in old if name not in {p[0] for p in new})
    given = {name for name, _, required in old if required}
    yield from (
        f"{name} is required" for name, _, required in new if required and name not in given
    )
    before, now = ([name for name, by_position, _ in each if by_position] for each in (old, new))
    if now[: len(before)] != before:
        yield f"the order was {before} and is {now}"


def ask(release, *packages):
    command = [sys.executable, "-P", exports.__file__, *packages]
    return json.loads(
        subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(release)})
    )


def test_commands_and_flags_of_the_first_release_are_still_there(first_release):
    old, new = set(ask(first_release)["flags"]), set(exports.flags())
    assert "swarmlet service create --replicas=" in old
    assert sorted(old - new) == []


def test_calls_of_the_first_release_still_fit(first_release):
    packages = [
        ".".join(path.parent.relative_to(first_release).parts)
        for path in first_release.rglob("__init__.py")
        if "\n__all__ = " in path.read_text()
    ]
    assert {"raft", "overlay", "swarmlet.swim"} <= set(packages)
    old, new = ask(first_release, *packages)["exports"], exports.exports(packages)
    assert new.keys() - old.keys(), "the release was compared with itself"
    del old[
        "swarmlet.transport.Admission.floor"
    ]  # of a protocol: tests/transport tries such a gate
    assert old.keys() - new.keys() == set()
    assert [f"{name}: {why}" for name in old for why in breaks(old[name], new[name])] == []
