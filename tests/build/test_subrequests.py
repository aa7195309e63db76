"""What `build --call` answers about a Dockerfile."""

from __future__ import annotations

import pytest

from swarmlet.build.errors import BuildError
from swarmlet.build.parser import read_dockerfile
from swarmlet.build.plan import make_plan
from swarmlet.build.subrequests import Answer, answer
from swarmlet.images.manifest import Platform

TEXT = """# GO is the version of Go
ARG GO=1.22
ARG BASE=busybox
ARG UNUSED=1
# tools has what compiles
FROM $BASE AS tools
ARG GO
RUN go $GO

# This line is not about the stage.
# build compiles
FROM tools AS build
# TAG names the release
ARG TAG=${GO}-dev
ARG TARGETARCH
RUN --mount=type=secret,id=npm,required --mount=type=secret,target=/x/key --mount=type=ssh make
FROM $BASE AS docs
ARG STYLE
FROM scratch
COPY --from=build /out /
"""


def ask(question: str, target: str = "", **arguments: str) -> Answer:
    dockerfile = read_dockerfile(TEXT.encode(), "app/Dockerfile")
    platform = Platform("linux", "arm64")
    plan = make_plan(dockerfile, target=target, arguments=arguments, platform=platform)
    return answer(question, dockerfile, plan)


def test_outline_has_what_the_target_can_be_given() -> None:
    assert (
        ask("outline", TAG="7").text
        == """\
BUILD ARG    VALUE     DESCRIPTION
GO           1.22      is the version of Go
BASE         busybox
TAG          7         names the release
TARGETARCH   arm64

SECRET   REQUIRED
npm      true
key

SSH       REQUIRED
default
"""
    )
    found = ask("outline", target="build")
    assert found.text.startswith("TARGET: build\nDESCRIPTION: compiles\n\nBUILD ARG")
    assert "STYLE" not in found.text
    (npm, _) = found.document["secrets"]
    place = {"ranges": [{"start": {"line": 16}, "end": {"line": 16}}]}
    assert npm == {"name": "npm", "required": True, "location": place}


def test_outline_has_the_arguments_that_a_base_is_made_of() -> None:
    dockerfile = read_dockerfile(b"ARG V=3\nARG NO=1\nARG BASE=alpine:$V\nFROM $BASE\n")
    plan = make_plan(dockerfile, target="", arguments={}, platform=Platform("linux", "arm64"))
    listed = answer("outline", dockerfile, plan).document["args"]
    assert [one["name"] for one in listed] == ["V", "BASE"]


def test_targets_are_the_stages() -> None:
    assert (
        ask("targets").text
        == """\
TARGET      DESCRIPTION
tools       has what compiles
build       compiles
docs
(default)
"""
    )


def test_what_nobody_answers_says_what_can_be_asked() -> None:
    assert ask("lint") == Answer(ask("lint").document, "Nothing was found.\n")
    with pytest.raises(BuildError, match=r"unsupported request price: .* outline, targets, lint"):
        ask("price")
