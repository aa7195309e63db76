"""Print the lowest versions that pyproject.toml allows, as pip wants them: name==version."""

from __future__ import annotations

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

#: They judge the source and do not run it; or, as grpcio-tools, serve tests that are left out.
NOT_RUN = ("ruff", "mypy", "types-", "grpcio-tools", "playwright")


def lowest(pyproject: str) -> list[str]:
    """Return a pin for each dependency that this Python takes. Pure but for that."""
    project = tomllib.loads(pyproject)["project"]
    pins = []
    for text in [*project["dependencies"], *project["optional-dependencies"]["dev"]]:
        wanted = Requirement(text)
        if wanted.name.startswith(NOT_RUN) or (wanted.marker and not wanted.marker.evaluate()):
            continue
        [least] = [one.version for one in wanted.specifier if one.operator == ">="]
        pins.append(f"{wanted.name}=={least}")
    return pins


if __name__ == "__main__":
    print(*lowest(Path("pyproject.toml").read_text()))
