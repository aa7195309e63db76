"""The share of a project that one site gets."""

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.addons.fleet.project import Project, Unusable
from swarmlet.cli import fleet_deploy
from swarmlet.stack.compose.interpolation import read_variables, write_variables

WEB = "services: {web: {image: a, %s}}\n"


def project(files, **fields):
    paths = {name if name == "compose.yaml" else f"/p/{name}": text for name, text in files.items()}
    return Project(stack="shop", directory="/p", files=paths, **fields)


@pytest.mark.parametrize(
    "whole",
    [
        project(
            {
                "compose.yaml": WEB % "secrets: [k]" + "secrets: {k: {file: '${SWARMLET_SITE}'}}",
                "a": "USED",
                "b": "OTHER",
            }
        ),
        project({"compose.yaml": WEB % "environment: [A]", ".env": "# OTHER\nA=USED\nB=OTHER"}),
        project({"compose.yaml": WEB % "command: $A", ".env": "X=USE\nA=${X}D\nB=${SHELL}"}),
        project({"compose.yaml": WEB % "command: '${A:-$B}'", ".env": "A=USED\nB=OTHER"}),
        project({"compose.yaml": WEB % "command: $OWN", ".env": "OWN=OTHER"}),
        project(
            {
                "compose.yaml": WEB % "volumes: ['./$SWARMLET_SITE:/c:ro']",
                "a/f": "USED",
                "b/OTHER": "OTHER",
            },
            listings={"/p/a": {"f": False}, "/p/b": {"OTHER": False}},
        ),
        project({"compose.yaml": WEB % "env_file: .env", ".env": "A=USED"}),
        project({"compose.yaml": WEB % "env_file: [{path: e, format: raw}]", "e": "OWN"}),
        project(
            {"compose.yaml": WEB % "command: $A", "1": "A=OTHER", "2": "A=USED", ".env": "OTHER="},
            env_files=["1", "2"],
        ),
        project(
            {
                "compose.yaml": "include: ['${SWARMLET_SITE}/c.yml', x/c.yml]",
                "a/c.yml": WEB % "command: $A",
                "a/.env": "A=USED",
                "b/c.yml": WEB % "command: OTHER",
                "x/c.yml": "services: {db: {image: a}}",
                "x/.env": "A=OTHER",
            }
        ),
        project(
            {
                "compose.yaml": WEB % "user: a"
                + "secrets: {k: {environment: 'K_${SWARMLET_SITE}'}}",
                ".env": "K_a=USED\nK_b=OTHER",
            }
        ),
    ],
)
def test_a_share_has_what_its_site_uses_and_nothing_else(whole):
    whole = replace(whole, variables={"SHELL": "OTHER", "OWN": "OTHER"})
    variables = {"OWN": "USED", "SPARE": "OTHER"}
    share, own = whole.share_of("a", variables)
    share = Project.unpack(share.pack())
    text = json.dumps([share.files, share.listings, share.variables, own])
    assert ("USED" in text, "OTHER" in text) == (True, False)
    assert share.translate("a", own) == whole.translate("a", variables)
    assert share.share_of("a", own) == (share, own), "or a site would store it again and again"


def test_a_site_that_cannot_use_the_files_gets_only_the_reason():
    whole = project({"compose.yaml": WEB % "user: '${U:?}'", ".env": "A=OTHER"})
    share, own = whole.share_of("a", {"B": "1"})
    assert (share.files, own, share.share_of("a", {})) == ({}, {}, (share, {}))
    with pytest.raises(Unusable, match="the variable U is missing"):
        share.translate("a", own)


@given(st.text("ab $\\\"'{}#\n\r\t0nä"))
def test_any_value_can_be_written_to_an_env_file(value):
    variables = {"A": value, "B": "1"}
    assert read_variables(write_variables(variables), {}) == variables


def test_the_hub_gets_the_files_of_sites_that_differ_only_in_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    compose = WEB % "user: a" + "secrets: {k: {file: '${SWARMLET_SITE}.key'}}"
    for name, text in {"compose.yaml": compose, "a.key": "1", "b.key": "2"}.items():
        (tmp_path / name).write_text(text)
    empty = Project(stack="shop", directory=str(tmp_path))
    whole, _ = fleet_deploy._read(empty, {"a": {}, "b": {}})
    assert [whole.share_of(name, {})[0].fault for name in "ab"] == ["", ""]
