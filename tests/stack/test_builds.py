"""What a stack file gives to the builds of its services."""

from __future__ import annotations

import base64

import pytest

from swarmlet.stack.compose.translate import Findings, Sources, Stack, read_stack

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
