"""What `build --check` says of Dockerfiles that build, and may not do what is meant."""

from __future__ import annotations

import pytest

from swarmlet.build.errors import BuildError
from swarmlet.build.lint import check, find_hints
from swarmlet.build.parser import read_dockerfile


@pytest.mark.parametrize(
    ("text", "rules"),
    [
        ('FROM a AS b\nENV A=1\nWORKDIR /x\nWORKDIR y\nCMD ["z"]', []),
        ("FROM a\nMAINTAINER me", ["2: MaintainerDeprecated"]),
        ("FROM a\nCMD z", ["2: JSONArgsRecommended"]),
        ("FROM a\nENV A 1", ["2: LegacyKeyValueFormat"]),
        ("FROM a as B", ["1: FromAsCasing", "1: StageNameCasing"]),
        ("FROM a AS b\nFROM a AS b", ["2: DuplicateStageName"]),
        ("FROM a\nWORKDIR x", ["2: WorkdirRelativePath"]),
        ("FROM a\nRUN x\nrun y", ["3: ConsistentInstructionCasing"]),
        ('FROM a\nCMD ["x"]\nCMD ["y"]\nFROM b\nCMD ["z"]', ["3: MultipleInstructionsDisallowed"]),
        (
            "FROM a\nARG DB_PASSWORD\nENV A=1 API_TOKEN=x PUBLIC_KEY=y MONKEY=z",
            ["2: SecretsUsedInArgOrEnv", "3: SecretsUsedInArgOrEnv"],
        ),
    ],
)
def test_each_hint_names_its_line_and_rule(text: str, rules: list[str]) -> None:
    found = find_hints(read_dockerfile(text.encode()))
    assert [f"{hint.line}: {hint.rule}" for hint in found] == rules


def test_dockerfile_may_leave_hints_out_or_insist_on_them() -> None:
    body = "FROM a\nENV A 1\nCMD z\n"
    (left,) = find_hints(read_dockerfile(f"# check=skip=JSONArgsRecommended\n{body}".encode()))
    assert str(left).startswith("Dockerfile:3: LegacyKeyValueFormat: write ENV")
    assert find_hints(read_dockerfile(f"# check=skip=all;error=true\n{body}".encode())) == []
    (named, _) = find_hints(read_dockerfile(body.encode(), "docker/Web"))
    assert str(named).startswith("docker/Web:2: ")
    check(read_dockerfile(body.encode()))
    with pytest.raises(BuildError, match="own check refuses it:\nDockerfile:3: Legacy"):
        check(read_dockerfile(f"# check=error=true\n{body}".encode()))
