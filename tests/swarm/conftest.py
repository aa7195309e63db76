"""Fixtures of the tests of whole swarms."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab import LabError
from tests.lab.release import RELEASED, export


@pytest.fixture
def first_release(tmp_path: Path) -> Path:
    """A folder with the packages of the first release."""
    try:
        export(RELEASED, tmp_path)
    except LabError as error:
        pytest.skip(f"without the history there is no release: {error}")
    return tmp_path
