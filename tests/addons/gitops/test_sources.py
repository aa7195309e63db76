"""The files, warnings and unset variables of revisions, with the real API of a fake cluster."""

import dataclasses
import json
import shlex
from pathlib import Path

import pytest

from swarmlet.addons.dashboard import deploy
from swarmlet.addons.gitops.decisions import may_be_unset
from swarmlet.cluster.state import Draft
from swarmlet.manager import stacks
from swarmlet.model import Table
from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.plantext import plan_lines
from tests.addons.gitops.test_reconciler import PATH, image, site

__all__ = ["site"]


def compose(number, *values, **top):
    variables = {f"V{at}": value for at, value in enumerate(values)}
    web = {"image": image(number), "environment": variables, "secrets": [*top.get("secrets", ())]}
    return json.dumps({"services": {"web": web}, **top})


@pytest.fixture
def push(site, monkeypatch):
    """Makes a commit with those values, and returns the error of the followed stack."""

    def push(number, *values):
        site.number = number
        stack = read_text("shop", compose(number, *values), Findings())
        monkeypatch.setattr(site, "read", lambda: stack)
        site.settle()
        return site.client.get(PATH)["Follow"]["Error"]

    return push


def test_an_unset_variable_is_refused_unless_the_running_revision_has_it_too(site, push):
    site.follow()
    assert "write ${OLD:-}" in push(1, "$OLD")
    assert site.running() == {}
    assert site.deploy(compose(1, "$OLD"))[0] == 0
    assert push(2, "$OLD") == ""
    assert "the variable OLD is not set" in site.stack("following shop")[1]
    error = push(3, "$OLD", "$NEW")
    assert ("NEW" in error, "OLD" in error) == (True, False)
    assert site.running() == {"shop_web": image(2)}
    assert push(4, "${OLD:-}") == ""
    assert "OLD" not in site.stack("following shop")[1]
    assert "OLD" in push(5, "$OLD")
    assert site.stack("rollback -d shop")[0] == 0
    site.settle()
    assert site.running() == {"shop_web": image(5)}, "it may leave unset what runs again"


def test_a_revision_of_1_0_allows_its_next_commit(site, push):
    site.follow()
    assert push(1, "") == ""
    draft = Draft(site.cluster.state)
    draft.put(dataclasses.replace(stacks.find(draft.state, "shop", 1), unset=None, files=b""))
    site.cluster.commit(draft)
    assert "swarmlet export shop" in site.stack("source shop")[2]
    assert push(2, "$OLD") == ""
    assert "NEW" in push(3, "$OLD", "$NEW")


def test_the_rollback_of_a_fleet_may_leave_any_variable_unset():
    row = {"Number": 1, "State": "deployed", "Source": "2.9.0", "Unset": [], "Restorable": True}
    status = {"Follow": {"Source": "fleet"}, "Revisions": [row]}
    assert [may_be_unset(status, id_) for id_ in ("1.10.0", "2.9.1", "3.11.0")] == [
        None,
        set(),
        set(),
    ]


def test_a_colleague_changes_a_tag_without_the_secrets(site, monkeypatch):
    def secrets():
        rows = site.cluster.state.rows(Table.SECRET).values()
        return {row.name: row.data for row in rows if not row.removed}

    top = {"secrets": {"a": {"file": "a"}, "b": {"environment": "B"}}}
    Path(".env").write_text("B=hidden-b\nCOLOUR=red")
    for text in "hidden-old", "hidden-a":
        Path("a").write_text(text)
        assert site.deploy(compose(1, "$COLOUR", **top))[0] == 0
    before = secrets()
    code, out, said = site.stack("source shop")
    assert (code, 'COLOUR="red"' in out, "hidden" in out + said) == (0, True, False)
    assert "is not empty" in site.stack("source -o . shop")[2]
    command = site.stack("source -o copy shop")[1].splitlines()[-1]
    monkeypatch.chdir("copy")
    assert site.stack("deploy -d shop")[0] == 1
    assert site.shell.type(f"{command} --plan")[1] == "Nothing would change.\n"
    Path("a").write_text("a stand-in")
    flags = shlex.join(["-d", "--prune", "--keep-secrets"])
    assert site.deploy(compose(2, "$COLOUR", **top), flags)[0] == 0
    assert (site.running(), secrets()) == ({"shop_web": image(2)}, before)
    top["secrets"]["c"] = {"file": "c"}
    assert "secret shop_c is new" in site.deploy(compose(3, **top), flags)[2]
    Path("c").write_text("new")
    assert site.deploy(compose(3, **top), flags)[0] == 0
    assert secrets() == before | {"shop_c": b"new"}


def test_the_source_is_that_of_what_runs(site):
    def source(flags=""):
        return site.stack(f"source {flags} shop")[1].rstrip()

    for number in 1, 2:
        site.deploy(compose(number))
    assert site.stack("rollback -d shop")[0] == 0
    site.settle()
    assert (source(), source("--revision 2")) == (compose(1), compose(2))
    site.deploy(commented := f"{compose(1)} # why")
    row = stacks.find(site.cluster.state, "shop", 3)
    site.deploy(commented)
    assert (source(), len(site.history())) == (commented, 3)
    assert stacks.find(site.cluster.state, "shop", 3).version == row.version


def test_a_plan_is_also_json(site):
    text = "{services: {web: {image: a, volumes: ['d:/d'], user: $U}}, volumes: {d: {}}}"
    plan = json.loads(site.deploy(text, "--plan --format json")[1])
    shown = site.stack("deploy --plan shop")[1].splitlines()
    assert [line.strip() for line in shown] == [
        line for row in plan["Changes"] for line in (row["Title"], *row["Lines"])
    ]
    assert "+ volume d: new" in shown
    assert "the variable U is not set" in plan["Warnings"][0]
    assert site.stack(f"deploy -d --confirm {plan['ID']} shop")[0] == 0


def test_the_dashboard_takes_a_source_and_shows_the_plan_of_the_command_line(site, capsys):
    Path("a").write_text("hidden")
    top = {"secrets": {"a": {"file": "a"}}}
    Path(".env").write_text("COLOUR=red")
    site.deploy(compose(1, "$COLOUR", **top))
    text = compose(2, "$COLOUR", **top)
    form = site.client.get(f"{PATH}/source") | {"Name": "shop", "Compose": text}
    shown = site.deploy(text, "--plan")[1].splitlines()
    deploy.run(site.client, json.dumps(form | {"KeepSecrets": True}).encode())
    plan = json.loads(capsys.readouterr().out.splitlines()[-1])["Plan"]
    assert list(plan_lines(plan["Changes"])) == shown
    assert shown == ["~ service shop_web", "    image: app:1 → app:2"]
