"""One table of deployments through all callers, with the real API of a fake cluster."""

import json
import re
from pathlib import Path

import pytest

from swarmlet.addons.dashboard import deploy as dashboard
from swarmlet.addons.gitops.reconciler import Reconciler
from swarmlet.addons.gitops.source import Wanted
from swarmlet.client.sync import Client, Refused
from swarmlet.manager import stacks
from swarmlet.model import Table
from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.submitting import Submitted
from swarmlet.stack.waiting import NotConverged, Watcher
from swarmlet.util.errorcodes import UNKNOWN_ROUTE
from tests.addons.gitops import test_reconciler
from tests.addons.gitops.test_reconciler import BAD, FATAL, PATH, Killed, compose, image

site = test_reconciler.site
#: The service's own policy has rolled it back.
UNDONE = 555


def with_migration(number, job=None):
    done = {"migrate": {"condition": "service_completed_successfully"}}
    web = {"image": image(number), "depends_on": done}
    return json.dumps({"services": {"migrate": {"image": image(job or number)}, "web": web}})


def by_command(site, text, serial):
    site.deploy(text, "--atomic")


def by_manifests(site, text, serial):
    def manifest(name, service):
        pod = {"containers": [{"name": name, "image": service["image"]}]}
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
        if name == "migrate":
            spec = {"template": {"spec": pod | {"restartPolicy": "Never"}}}
        kind = "Job" if name == "migrate" else "Deployment"
        return json.dumps({"kind": kind, "metadata": {"name": name}, "spec": spec})

    services = json.loads(text)["services"].items()
    Path("all.yaml").write_text("\n---\n".join(manifest(*one) for one in services))
    site.shell.type("swarmlet apply --atomic -n shop -f all.yaml")


def upload(site, text, **more):
    lines = []
    body = json.dumps({"Name": "shop", "Compose": text, **more}).encode()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dashboard, "tell", lambda **line: lines.append(line))
        dashboard.run(site.client, body)
    return lines[-1]


def by_dashboard(site, text, serial):
    digest = upload(site, text)["Plan"]["Digest"]
    assert "Submitted" in upload(site, text, Confirmed=digest, Atomic=True)


class Source:
    def __init__(self, id_, text):
        self.wanted = lambda: Wanted(id=id_, read=lambda: read_text("shop", text, Findings()))


def follow(site, id_, text, body):
    site.client.call("PUT", f"{PATH}/follow", body)
    generation = site.client.get(PATH)["Follow"]["Generation"]
    site.reconciler = Reconciler(site.client, "shop", Source(id_, text), generation)
    site.settle()


def by_git(site, text, serial):
    follow(site, f"v{serial}", text, {"Source": "git", "Settings": {"URL": "https://a.example/b"}})


def by_fleet(site, text, serial, revision=None):
    id_ = f"{revision or serial}.{serial}.0"
    follow(
        site,
        id_,
        text,
        {"Source": "fleet", "Settings": {"ID": id_, "Earlier": "true" * bool(revision)}},
    )


@pytest.fixture
def watched(site, monkeypatch):
    """The services that were waited for, with their images. A leader is lost only once."""
    waited, wait = [], Watcher.wait

    def judge(watcher, name):
        waited.append(one := (name, site.running()[name]))
        if one[1] == image(UNDONE):
            del watcher._ids[name]
            raise NotConverged(f"{name} was rolled back: update paused")
        if one[1] != image(FATAL) or waited.count(one) == 1:
            return wait(watcher, name)
        del watcher._ids[name]
        return None

    def wait_for_revision(client, stack, number):
        site.shell.run_deployments()
        return site.client.get(PATH)["Revisions"][-1]

    monkeypatch.setattr(Watcher, "wait", judge)
    monkeypatch.setattr("swarmlet.cli.stack_history.wait_for_revision", wait_for_revision)
    return waited


def states(site):
    return [(row["State"], row["Restores"]) for row in site.client.get(PATH)["Revisions"]]


GOOD = [("deployed", None)] * 2
ROLLED_BACK = [("deployed", None), ("failed", None), ("deployed", 1)]


@pytest.mark.parametrize("caller", [by_command, by_manifests, by_dashboard, by_git, by_fleet])
@pytest.mark.parametrize(
    ("first", "second", "revisions", "runs"),
    [
        pytest.param(compose(1), compose(2), GOOD, 2, id="good"),
        pytest.param(compose(1), compose(BAD), ROLLED_BACK, 1, id="crashing"),
        pytest.param(compose(1), compose(UNDONE), ROLLED_BACK, 1, id="rolled back by its policy"),
        pytest.param(compose(1), compose(FATAL), GOOD, FATAL, id="interrupted"),
        pytest.param(with_migration(1), with_migration(BAD, 2), ROLLED_BACK, 1, id="migration"),
    ],
)
def test_all_callers_get_the_same_revisions(site, watched, caller, first, second, revisions, runs):
    for serial, text in enumerate((first, second), 1):
        try:
            caller(site, text, serial)
            site.shell.run_deployments()
        except Killed:
            site.cluster.stack_activity = stacks.Activity(0.0)  # the next leader
            site.shell.run_deployments()
    assert states(site) == revisions
    assert set(site.running().values()) == {image(runs)}
    assert watched.count(("shop_migrate", image(1))) <= 1
    assert not any(row.submission for row in site.cluster.state.rows(Table.STACK_REVISION).values())


def test_a_fleet_goes_back_without_the_old_migration_and_past_a_failure(site, watched):
    by_fleet(site, with_migration(1), 1)
    by_fleet(site, with_migration(2), 2)
    by_fleet(site, with_migration(1), 3, revision=1)
    assert watched.count(("shop_migrate", image(1))) == 1
    assert "Migrations are not undone" in site.client.get(PATH)["Revisions"][-1]["Warnings"][0]
    by_fleet(site, with_migration(4), 4)
    by_fleet(site, with_migration(BAD, 1), 5, revision=1)
    assert states(site)[-1] == ("failed", None)  # the withdrawn revision does not come back


def test_a_failing_service_does_not_stop_the_others_from_going_back(site, watched, monkeypatch):
    site.deploy(compose(1, "a", "z"))
    site.deploy(compose(2, "a", "z"))
    update = site.cluster.update_service

    async def refuse_one(id_, spec, **asked):
        if spec.name == "shop_web":
            raise stacks.BadRequest("it cannot be changed now")
        return await update(id_, spec, **asked)

    monkeypatch.setattr(site.cluster, "update_service", refuse_one)
    code, _, said = site.stack("rollback shop")
    assert (code, "service shop_web: it cannot be changed now" in said) == (1, True)
    assert site.running() == {"shop_web": image(2), "shop_a": image(1), "shop_z": image(1)}


def test_a_detached_deployment_gets_its_verdict_from_the_leader(site):
    site.deploy(compose(1))
    site.deploy(compose(BAD))
    assert states(site) == [("deployed", None), ("failed", None)]


def test_a_plan_is_refused_once_the_stack_or_the_file_has_changed(site):
    def plan(number):
        return re.findall(r"--confirm (\w+)", site.deploy(compose(number), "--plan")[2])[0]

    site.deploy(compose(1))
    id_ = plan(2)
    assert "has changed since" in site.deploy(compose(3), f"--confirm {id_}")[2]
    site.shell.type("swarmlet service update -d --env-add A=1 shop_web")
    assert "has changed since" in site.deploy(compose(2), f"--confirm {id_}")[2]
    assert site.running() == {"shop_web": image(1)}
    assert site.deploy(compose(2), f"--confirm {plan(2)}")[0] == 0


def test_the_leader_refuses_a_plan_that_is_overtaken_after_its_confirmation(site):
    site.deploy(compose(1))
    digest = upload(site, compose(2))["Plan"]["Digest"]
    id_ = upload(site, compose(2), Confirmed=digest)["Submitted"]["ID"]
    site.shell.type("swarmlet service scale -d shop_web=3")
    site.shell.run_deployments()
    found = site.client.get(f"{PATH}/deployments/{id_}")
    assert (found["State"], found["Revision"]) == ("failed", 0)
    assert "has changed since that plan" in found["Message"]
    assert "Plan" in upload(site, compose(2), Confirmed=digest)


def test_a_rollback_names_the_revision_that_it_withdraws(site):
    for number in (1, 2, 3):
        site.deploy(compose(number))
    assert "is at revision 3 by now" in site.stack("rollback -d --withdraw 2 shop")[2]
    assert site.stack("rollback -d --withdraw 3 shop")[0] == 0


def test_one_call_removes_a_followed_stack_and_ends_its_deployment(site, monkeypatch):
    monkeypatch.setattr("swarmlet.api.cluster.stacks.STOP_SECONDS", 0)
    by_git(site, compose(1), 1)
    by_dashboard(site, compose(2, "db"), 2)
    answer = site.client.delete(PATH)
    assert [one["Name"] for one in answer["Removed"]] == ["shop_web", "shop_default"]
    site.shell.run_deployments()
    assert (answer["Followed"], site.running(), site.client.get("/swarmlet/stacks")) == (
        True,
        {},
        [],
    )


def test_changes_are_recorded_for_the_author_of_the_deployment(site):
    site.deploy(compose(1))
    site.shell.runs_deployments = False
    by_dashboard(site, compose(2), 2)
    (deployment,) = site.cluster.stack_activity.deployments.running()
    deployment.author = type(deployment.author)("mia", "admin", "session")
    site.shell.run_deployments()
    assert site.client.get(PATH)["Revisions"][-1]["By"]["Name"] == "mia"
    assert "mia" in site.shell.type("swarmlet service history shop_web")[1]


@pytest.mark.parametrize("body", [None, [], {"Stack": 7}, {"Stack": {"Name": "other"}}])
def test_a_submission_that_cannot_be_used_changes_nothing(site, body):
    path, index = f"{PATH}/deployments/{'a' * 32}", site.cluster.state.index
    site.client.call("PUT", path, body)
    site.shell.run_deployments()
    found = site.client.get(path)
    assert (found["State"], "the submission" in found["Message"]) == ("failed", True)
    assert site.cluster.state.index == index


def test_a_submission_that_a_lost_leader_had_not_begun_goes_to_the_next(site, monkeypatch):
    submit, lost = Submitted.submit, [stacks.Activity(0.0)]

    def submit_and_lose(submitted):
        try:
            return submit(submitted)
        finally:
            site.cluster.stack_activity = lost.pop() if lost else site.cluster.stack_activity

    monkeypatch.setattr(Submitted, "submit", submit_and_lose)
    assert site.deploy(compose(1), "")[0] == 0
    assert states(site) == [("deployed", None)]


def test_under_a_leader_of_1_0_the_command_deploys_by_itself(site, monkeypatch):
    call = Client.call

    def as_1_0(client, method, path, *more, **named):
        if "/deployments/" in path:
            raise Refused(404, "page not found", UNKNOWN_ROUTE)
        return call(client, method, path, *more, **named)

    monkeypatch.setattr(Client, "call", as_1_0)
    assert "Created service shop_web" in site.deploy(compose(1), "")[1]
    assert site.deploy(compose(BAD), "")[0] == 1
    assert states(site) == [("deployed", None), ("failed", None)]
