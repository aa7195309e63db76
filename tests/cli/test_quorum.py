"""When the command line warns that no manager can be spared."""

from __future__ import annotations

import pytest

from swarmlet.api.convert.quorum import VOTERS_MAX
from swarmlet.cli.quorum import warn_of_quorum
from swarmlet.manager import membership


@pytest.mark.parametrize(
    ("up", "down", "workers", "expected"),
    [
        (1, 0, 0, ""),
        (1, 0, 1, "Add two with `swarmlet node promote NODE`"),
        (2, 0, 0, "Add one with the join command"),
        (3, 0, 0, ""),
        (2, 1, 0, "Bring h2 back"),
        (3, 1, 0, ""),
        (2, 2, 0, "Bring h2, h3 back"),
        (4, 1, 0, ""),
        (3, 2, 0, "Bring h3, h4 back"),
    ],
)
def test_the_warning(
    capsys: pytest.CaptureFixture[str], up: int, down: int, workers: int, expected: str
) -> None:
    kinds = [("manager", "ready")] * up + [("manager", "down")] * down
    warn_of_quorum(
        [
            {
                "Spec": {"Role": role},
                "Status": {"State": state},
                "Description": {"Hostname": f"h{n}"},
            }
            for n, (role, state) in enumerate(kinds + [("worker", "ready")] * workers)
        ]
    )
    out, err = capsys.readouterr()
    assert not out
    assert expected in err if expected else not err


def test_the_command_line_knows_how_many_managers_vote() -> None:
    assert VOTERS_MAX == membership.VOTERS_MAX
