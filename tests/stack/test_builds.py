"""What a stack file gives to the builds of its services."""

from __future__ import annotations

import base64

import pytest

from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.translate import Stack, read_stack
from swarmlet.stack.document import Findings
from tests.stack.reading import read as read_files

FILE = """
services:
  web:
    build: {context: ., isolation: default, secrets: [token, {source: other, target: key}]}
secrets:
  token: {file: keys/token.txt}
  other: %s
"""


def read(other: str, findings: Findings) -> Stack:
    files = {"compose.yaml": (FILE % other).encode(), "token.txt": b"of the file", ".env": b""}
    sources = Sources(lambda path: files[path.rpartition("/")[2]], variables={"KEY": "of KEY"})
    return read_stack("shop", ["compose.yaml"], sources, findings)


def test_a_build_gets_the_content_of_its_secrets() -> None:
    findings = Findings()
    given = read("{environment: KEY}", findings).builds["shop_web"]["stack_secrets"]
    assert not findings.refusals
    contents = {id_: base64.b64decode(text) for id_, text in given.items()}
    assert contents == {"token": b"of the file", "key": b"of KEY"}


@pytest.mark.parametrize(
    ("other", "reason"),
    [("{external: true}", "cannot read the swarm's secret"), ("{environment: NO}", "is not set")],
)
def test_a_secret_that_a_build_cannot_have_is_refused(other: str, reason: str) -> None:
    findings = Findings()
    read(other, findings)
    [refusal] = findings.refusals
    assert reason in str(refusal)


def test_an_image_is_built_after_those_that_it_may_start_from() -> None:
    stack, said = read_files("""
services:
  app: {build: {additional_contexts: [a=service:tool, b=service:db, c=docker-image://x, d=./d]}}
  side: {build: ., network_mode: "service:db"}
  tool: {build: ., image: "me/tool:1", profiles: [build], depends_on: [side]}
  db: {image: db}
  other: {build: ., profiles: [build]}
""")
    assert [line for line in said if "--profile" not in line] == []
    assert list(stack.builds) == ["shop_side", "shop_tool", "shop_app"]
    assert list(stack.services) == ["shop_app", "shop_db"]
    assert stack.builds["shop_app"]["contexts"] == [
        "a=docker-image://me/tool:1",
        "b=docker-image://db:latest",
        "c=docker-image://x",
        "d=/d",
    ]


@pytest.mark.parametrize(("base", "reason"), [("a", "in a circle"), ("b", "no service 'b'")])
def test_a_base_that_cannot_be_built_is_refused(base: str, reason: str) -> None:
    _, (said,) = read_files(
        f"services: {{a: {{build: {{additional_contexts: [x=service:{base}]}}}}}}"
    )
    assert reason in said
