"""`stack config` finds the same files, variables, profiles and name as `docker compose config`."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cli.world import open_shell
from tests.stack.test_merging import PROGRAM

pytestmark = pytest.mark.skipif(not PROGRAM.exists(), reason="scripts/test unpacks Compose")
WEB = "services: {web: {image: 'a:${TAG:-none}', user: '$COMPOSE_PROJECT_NAME'}}\n"
FILES = {
    "compose.yaml": f"{WEB}name: written",
    "compose.override.yaml": "services: {debug: {image: a}}",
    "site.yaml": "services: {site: {image: a}, extra: {image: a, profiles: [extra]}}",
    "sub/compose.yaml": WEB,
    "sub/.env": "TAG=sub",
    "one.env": "TAG=one\nCOMPOSE_FILE=compose.yaml:site.yaml",
    "two.env": "TAG=${TAG}-two\nCOMPOSE_PROJECT_NAME=two",
}


def summary(text: str) -> dict[str, Any]:
    services = yaml.safe_load(text)["services"]
    return {name: (one["image"], one.get("user")) for name, one in services.items()}


@pytest.mark.parametrize(
    ("dotenv", "variables", "words"),
    [
        ("TAG=dot", {}, ""),
        ("COMPOSE_FILE=compose.yaml:site.yaml\nCOMPOSE_PROFILES=x,extra", {}, ""),
        ("COMPOSE_FILE=compose.yaml;site.yaml\nCOMPOSE_PATH_SEPARATOR=;", {}, ""),
        ("COMPOSE_PROJECT_NAME=dot\nTAG=dot", {"TAG": "process"}, ""),
        ("TAG=dot", {}, "-c sub/compose.yaml"),
        ("", {"COMPOSE_FILE": "sub/compose.yaml"}, ""),
        ("TAG=dot", {}, "--env-file one.env --env-file two.env"),
        ("TAG=dot", {"COMPOSE_ENV_FILES": "one.env,two.env"}, ""),
    ],
)
def test_the_project_is_that_of_compose(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    dotenv: str,
    variables: dict[str, str],
    words: str,
) -> None:
    with open_shell(tmp_path, monkeypatch) as shell:
        Path("sub").mkdir()
        for name, text in {**FILES, ".env": dotenv}.items():
            Path(name).write_text(text)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        theirs = subprocess.check_output(
            [PROGRAM, *words.replace("-c ", "-f ").split(), "config"],
            env={"HOME": str(tmp_path), **variables},
            text=True,
            timeout=60,
        )
        code, ours, said = shell.type(f"swarmlet stack config {words}")
    assert code == 0, said
    assert summary(ours) == summary(theirs)


def test_dotenv_may_name_more_env_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with open_shell(tmp_path, monkeypatch) as shell:
        Path("compose.yaml").write_text(WEB)
        Path(".env").write_text("TAG=dot\nCOMPOSE_ENV_FILES=two.env")
        assert "two.env: No such file" in shell.type("swarmlet stack config")[2]
        Path("two.env").write_text(FILES["two.env"])
        assert summary(shell.type("swarmlet stack config")[1]) == {"web": ("a:dot-two", "two")}
