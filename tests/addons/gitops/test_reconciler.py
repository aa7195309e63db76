"""Revisions, rollbacks and followed stacks, with the real API of a fake cluster."""

import dataclasses
import json
import random
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarmlet.addons.gitops.reconciler import Reconciler
from swarmlet.addons.gitops.source import SourceError, Wanted
from swarmlet.api.convert.network import read_network_spec, write_network_spec
from swarmlet.client.sync import Client, Refused
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.manager import secrets, stacks
from swarmlet.manager.imagecopies import images_of
from swarmlet.model import Table
from swarmlet.model.stacks import is_in_window
from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.waiting import NotConverged, Watcher
from tests.api.fake import H1, FakeSharing
from tests.cli.world import open_shell

PATH = "/swarmlet/stacks/shop"
NOON = datetime(2027, 1, 9, 12, tzinfo=UTC).timestamp()


def image(number):
    return f"app:{number}@sha256:{number:064x}"


#: Its tasks fail, and with the other the process that deploys is killed.
BAD, FATAL = 666, 999


class Killed(BaseException):
    pass


def secret(text):
    Path("secret").write_text(text)
    return {"file": "secret"}


def compose(number, *others, **top):
    services = {name: {"image": image(number)} for name in ("web", *others)}
    if "secrets" in top:
        services["web"]["secrets"] = list(top["secrets"])
    return json.dumps({"services": services, **top})


class Site:
    """It is also the source of its stack."""

    def __init__(self, shell):
        self.shell, self.cluster = shell, shell.fake.cluster
        self.client = Client(str(shell.paths[H1]))
        self.number, self.now, self.reads, self.fetched = 1, NOON, 0, []
        self.reconciler = Reconciler(self.client, "shop")

    def stack(self, words):
        return self.shell.type(f"swarmlet stack {words}")

    def deploy(self, text, flags="-d --prune"):
        Path("compose.yaml").write_text(text)
        return self.stack(f"deploy {flags} shop")

    def history(self):
        return self.stack("history --format '{{.State}}: {{.Action}}' shop")[1].splitlines()

    def running(self):
        specs = (service.spec for service in self.cluster.state.services.values())
        return {spec.name: spec.task.container.image for spec in specs}

    def conditions(self):
        found = self.client.get("/swarmlet/status")["Conditions"]
        return {one["Kind"]: one for one in found if one["Kind"].startswith("stack-")}

    def follow(self, flags=""):
        assert self.stack(f"follow -d shop --git https://git.example.com/shop {flags}")[0] == 0
        generation = self.client.get(PATH)["Follow"]["Generation"]
        self.reconciler = Reconciler(self.client, "shop", self, generation, lambda: self.now)

    def wanted(self):
        if not self.number:
            raise SourceError("the server is down")
        return Wanted(id=f"v{self.number}", read=self.read)

    def read(self):
        self.reads += 1
        stack = read_text("shop", compose(self.number), Findings())
        return load_stack(json.loads(json.dumps(dump_stack(stack))))

    def settle(self):
        for _ in range(10):
            self.shell.run_deployments()
            if self.reconciler.reconcile():
                return
        pytest.fail("it does not come to rest")


@pytest.fixture
def site(tmp_path, monkeypatch):
    def wait(watcher, name):
        del watcher._ids[name]
        if made.running()[name] == image(BAD):
            raise NotConverged(f"{name}.1 failed")
        if made.running()[name] == image(FATAL):
            raise Killed

    async def prefetch(_, asked, login, tell):
        made.fetched.append((asked, dict(made.running())))

    monkeypatch.setattr(Watcher, "wait", wait)
    monkeypatch.setattr(Watcher, "forget_if_settled", lambda *_: False)
    monkeypatch.setattr(FakeSharing, "prefetch", prefetch)
    with open_shell(tmp_path, monkeypatch) as shell:
        made = Site(shell)
        shell.judges_detached = True
        draft = Draft(made.cluster.state)
        draft.put(dataclasses.replace(made.cluster.state.cluster, level=SCHEMA))
        made.cluster.commit(draft)
        yield made
        made.client.close()


@pytest.fixture
def kill(site, monkeypatch):
    """Ends the leader in the middle of a deployment that is too large to be stored."""

    def kill(act):
        monkeypatch.setattr(stacks, "SUBMISSION_BYTES_MAX", 0)
        with pytest.raises(Killed):
            act()
        site.cluster.stack_activity = stacks.Activity(0.0)
        monkeypatch.setattr(stacks, "LEASE_SECONDS", 0)

    return kill


def test_only_a_change_makes_a_revision(site):
    site.deploy(compose(1))
    index = site.cluster.state.index
    site.deploy(compose(1), "-d --resolve-image never")
    assert site.cluster.state.index == index
    site.deploy(compose(2, "db"))
    site.deploy(compose(2, "db"))
    assert site.history() == ["deployed: deploy"] * 2
    assert "+ service shop_db, ~ service shop_web" in site.stack("history shop")[1]


def test_apply_records_revisions(site):
    pod = "{kind: Pod, metadata: {name: a, namespace: shop}, spec: {containers: [{image: a}]}}"
    Path("a.yaml").write_text(pod)
    site.shell.type("swarmlet apply -d -f a.yaml")
    assert site.history() == ["deployed: deploy"]


def test_a_rollback_brings_back_what_was_pruned(site):
    network = {"default": {"internal": True, "ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}}
    first = compose(1, secrets={"old": secret("hunter2")}, networks=network)
    site.deploy(first)
    other = {"services": {"db": {"image": image(2), "networks": ["n"]}}, "networks": {"n": {}}}
    site.deploy(json.dumps(other))
    assert site.client.get("/secrets") == []
    assert list(secrets.unneeded(site.cluster.state)) == []
    shown = json.dumps(site.client.get(f"{PATH}/revisions/1"))
    assert ("hunter2" in shown, "aHVudGVyMg" in shown, "shop_old" in shown) == (False, False, True)

    assert site.stack("rollback -d shop")[0] == 0
    with pytest.raises(Refused, match="is being deployed"):
        site.client.post(f"{PATH}/revisions", {})
    site.settle()
    assert site.running() == {"shop_web": image(1)}
    assert site.history()[-1] == "deployed: rollback to 1"
    (old,) = secrets.named_again(site.cluster.state)
    assert old.data == b"hunter2"
    rows = stacks.by_stack(site.cluster.state)["shop"]
    assert stacks.decode(rows[-1].content) == stacks.decode(rows[0].content)


def test_a_rollback_takes_its_own_secret_although_another_has_the_name(site):
    Path("pw").write_text("one")
    site.shell.type("swarmlet secret create pw pw")
    text = compose(1, secrets={"pw": {"external": True}})
    site.deploy(text)
    site.deploy(compose(2))
    Path("pw").write_text("two")
    for words in ("rm pw", "create pw pw"):
        assert site.shell.type(f"swarmlet secret {words}")[0] == 0
    site.deploy(text)
    site.stack("rollback -d --to 1 shop")
    site.settle()
    (web,) = site.cluster.state.services.values()
    assert (
        site.cluster.state.find(Table.SECRET, web.spec.task.container.secrets[0].id).data == b"one"
    )


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("rollback shop", "cannot return to an earlier revision"),
        ("rollback --to 7 shop", "those that can be restored are 1"),
        ("rollback none", "cannot return"),
        ("history none", "has no revisions"),
        ("history a/b", "not the name of a stack"),
        ("deploy --atomic -d shop", "leave out --detach"),
        ("unfollow shop", "is not followed"),
        ("follow shop --git /srv/git/shop", "must be like"),
        ("follow shop --git file:///etc", "must be like"),
        ("follow shop --git ext::sh", "must be like"),
        ("follow shop --git=-oProxyCommand=x:y", "must be like"),
        ("follow shop --git http://a.example/b", "--insecure"),
        ("follow shop --git https://me:hunter2@a.example/b", "--token-file"),
        ("follow shop --git git@a.example:b", "--ssh-key"),
        ("follow shop --git https://a.example/b --ref=--upload-pack=x", "is not a branch"),
        ("follow shop --git https://a.example/b --path ../x", "must lead from"),
        ("follow shop --git https://a.example/b --window 2-4", "02:00-04:00"),
        ("follow shop --git https://a.example/b --time-zone ../x", "is not a zone"),
        ("follow shop --git https://a.example/b --every 1ms", "1s to 24h"),
    ],
)
def test_refusals(site, words, said):
    site.deploy(compose(1))
    code, _, error = site.stack(words)
    assert (bool(code), said in error, "hunter2" in error) == (True, True, False), error


def test_a_failed_deployment_is_reported_until_it_is_finished(site):
    site.deploy(compose(1))
    assert site.deploy(compose(BAD), "")[0] == 1
    assert "shop_web.1 failed" in site.conditions()["stack-unfinished"]["Cause"]
    site.deploy(compose(BAD))  # nothing is left to change, and it is no better
    site.deploy(compose(1))
    assert [line.partition(":")[0] for line in site.history()] == [
        "deployed",
        "failed",
        "failed",
        "deployed",
    ]
    assert site.conditions() == {}


def test_an_interrupted_deployment_is_reported(site, kill):
    site.deploy(compose(1))
    kill(lambda: site.deploy(compose(FATAL), ""))
    assert "was interrupted" in site.conditions()["stack-unfinished"]["Summary"]
    site.settle()
    assert site.history()[-1] == "interrupted: deploy"


def test_an_interrupted_atomic_deployment_returns_to_the_changes_by_hand(site, kill):
    site.deploy(compose(1))
    site.shell.type(f"swarmlet service update -d --image {image(2)} shop_web")
    kill(lambda: site.deploy(compose(FATAL, "db"), "--atomic"))
    site.settle()
    assert site.running() == {"shop_web": image(2)}
    assert site.history()[1:] == [
        "deployed: changed without a deployment",
        "interrupted: deploy",
        "deployed: rollback to 2",
    ]
    with pytest.raises(Refused, match="has ended as interrupted"):
        site.client.post(f"{PATH}/revisions/3/heartbeat")


def test_a_lease_ends_without_heartbeats(site):
    site.client.post(f"{PATH}/revisions", {})
    (row,) = stacks.by_stack(site.cluster.state)["shop"]
    activity, at = stacks.Activity(row.created_at), row.created_at
    activity.hear(row.id, at + 15)
    assert [activity.state_of(row, at + later) for later in (30, 40)] == [
        "deploying",
        "interrupted",
    ]
    assert stacks.Activity(at + 35).state_of(row, at + 40) == "deploying"  # a new leader


def test_revisions_are_bounded_and_keep_recent_images(site, monkeypatch):
    for number in range(1, 13):
        site.deploy(compose(number, secrets={"s": secret(str(number) * 5000)}))
    state = site.cluster.state
    assert [row.number for row in stacks.by_stack(state)["shop"]] == list(range(3, 13))
    assert sorted(images_of(state, ()).values()) == ["app:10", "app:11", "app:12"]
    assert sorted(row.name for row in secrets.unneeded(state)) == ["shop_s", "shop_s.2"]
    monkeypatch.setattr(stacks, "BYTES_MAX", 30_000)
    site.deploy(compose(13))
    assert len(site.history()) == 3
    monkeypatch.setattr(stacks, "BYTES_MAX", 0)
    site.deploy(compose(14))
    assert len(site.history()) == 1


def test_a_stack_that_is_too_large_to_keep_is_not_deployed_atomically(site, monkeypatch):
    monkeypatch.setattr(stacks, "CONTENT_BYTES_MAX", 10)
    site.deploy(compose(1))
    assert "too large" in site.deploy(compose(2), "--atomic")[2]
    assert site.running() == {"shop_web": image(1)}


def test_a_removed_stack_keeps_nothing(site):
    site.deploy(compose(1, secrets={"s": secret("x")}))
    assert stacks.of_removed_stacks(site.cluster.state) == []
    for path in ("/services/shop_web", "/networks/shop_default"):  # as Docker's client does
        site.client.delete(path)
    assert len(stacks.of_removed_stacks(site.cluster.state)) == 1
    site.follow()
    assert "Stopped following" in site.stack("rm -d shop")[1]
    tables = Table.SECRET, Table.STACK_REVISION, Table.FOLLOWED_STACK
    assert not any(map(site.cluster.state.rows, tables))


def test_a_followed_stack_fetches_first_and_then_rests(site):
    site.follow()
    site.settle()
    assert site.fetched == [(image(1), {})] * len(site.cluster.state.nodes)
    assert site.running() == {"shop_web": image(1)}
    index, reads = site.cluster.state.index, site.reads
    for site.number in (1, 0, 1):
        site.settle()
        assert list(site.conditions()) == ["stack-followed" if site.number else "stack-follow"]
    assert (site.cluster.state.index, site.reads) == (index, reads)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_failed_commit_is_rolled_back_and_not_tried_again(site, is_first):
    site.follow()
    for site.number in (1, BAD, BAD)[is_first:]:
        site.settle()
    assert site.running() == ({} if is_first else {"shop_web": image(1)})
    assert site.history().count(f"failed: deploy v{BAD}") == 1
    assert "shop_web.1 failed" in site.conditions()["stack-follow"]["Cause"]
    site.number = 2
    site.settle()
    assert (site.running(), list(site.conditions())) == ({"shop_web": image(2)}, ["stack-followed"])


def test_a_rollback_by_hand_holds_until_the_next_commit(site):
    site.follow("--correct-drift")
    for site.number in (1, 2):
        site.settle()
    site.stack("rollback -d shop")
    site.settle()
    assert site.running() == {"shop_web": image(1)}
    assert "v2 was rolled back" in site.stack("following shop")[1]
    site.number = 3
    site.settle()
    assert site.running() == {"shop_web": image(3)}


def test_the_window_holds_back_a_deployment_but_not_its_images(site):
    site.follow("--window 23:00-01:00 --time-zone UTC")
    site.settle()
    assert (site.running(), list(images_of(site.cluster.state, ()).values())) == ({}, ["app:1"])
    index = site.cluster.state.index
    site.settle()
    assert site.cluster.state.index == index
    site.now += 12 * 3600
    site.settle()
    assert site.running() == {"shop_web": image(1)}


@pytest.mark.parametrize(
    ("window", "zone", "is_in"),
    [
        ("12:00-12:01", "UTC", True),
        ("11:00-12:00", "UTC", False),
        ("13:00-2:00", "Europe/Berlin", True),
    ],
)
def test_windows(window, zone, is_in):
    assert is_in_window(window, zone, NOON) == is_in


@pytest.mark.parametrize("corrects", [False, True])
def test_drift(site, corrects):
    site.follow("--correct-drift" * corrects)
    site.settle()
    site.shell.type("swarmlet service update -d --force shop_web")
    assert "stack-drift" not in site.conditions()
    site.deploy(compose(7, "db"))
    assert site.conditions()["stack-drift"]["Cause"] == "+ service shop_db, ~ service shop_web"
    site.number = 0  # the source is not needed for it
    site.settle()
    assert ("stack-drift" not in site.conditions()) == corrects
    assert (site.running() == {"shop_web": image(1)}) == corrects


@pytest.mark.parametrize("later", [0, 2, FATAL])
def test_after_an_interruption_a_followed_stack_gets_to_some_revision(site, kill, later):
    site.follow()
    site.settle()
    site.number = FATAL
    for _ in range(3 if later == FATAL else 1):
        kill(site.settle)
    site.number = later
    site.settle()
    assert site.running() == {"shop_web": image(2 if later == 2 else 1)}
    assert site.client.get(PATH)["Follow"]["Rejected"] == [f"v{FATAL}"] * (later == FATAL)


def test_random_events_never_leave_a_stack_between_revisions_silently(site, kill):
    rng = random.Random(87)
    site.follow("--correct-drift")
    site.settle()
    for _ in range(25):
        match rng.randrange(3):
            case 0:
                site.number = rng.choice([0, 2, 3, BAD])
            case 1:
                site.deploy(compose(rng.choice([4, BAD]), "db"), "")
            case 2:
                site.stack("rollback -d shop")
        if rng.randrange(2):
            site.settle()
        newest = site.client.get(PATH)["Revisions"][-1]
        if newest["State"] == "deployed":
            assert sorted(set(site.running().values())) == newest["Images"]
        else:
            assert site.conditions().keys() & {"stack-unfinished", "stack-deploying"}


@pytest.mark.parametrize(
    "document",
    [
        {"EnableIPv6": True, "Attachable": True, "Options": {"encrypted": "false"}},
        {"EnableIPv4": False, "EnableIPv6": True},
        {"IPAM": {"Config": [{"Subnet": "10.9.0.0/24", "AuxiliaryAddresses": {"a": "10.9.0.7"}}]}},
        {"Driver": "macvlan", "ConfigFrom": {"Network": "lan"}},
    ],
)
def test_a_network_is_restored_as_it_was(document):
    spec = read_network_spec({"Name": "n", "Driver": "overlay", **document})
    assert read_network_spec(write_network_spec(spec)) == spec
