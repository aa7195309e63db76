"""What a stack from a repository may use of the swarm and of its hosts."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.addons.fleet.project import Project
from swarmlet.addons.gitops.fleetsource import FleetSource
from swarmlet.addons.gitops.reconciler import Reconciler
from swarmlet.addons.gitops.source import Access
from swarmlet.cluster.state import Draft
from swarmlet.model import NAMESPACE, Table
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.compose.translate import read_stack
from swarmlet.stack.document import Findings
from swarmlet.stack.grants import Swarm
from swarmlet.stack.plan import Present
from tests.addons.gitops.test_reconciler import PATH, image, site

__all__ = ["site"]

BIND = {"type": "none", "o": "bind", "device": "/etc"}


def stack_with(setting, top=""):
    findings = Findings()
    text = f"{{services: {{web: {{image: '{image(1)}', {setting}}}}}, {top}}}"
    stack = read_stack(
        "shop",
        ["c.yml"],
        Sources(lambda path: text.encode() * (path == "c.yml"), {"V": "x"}),
        findings,
    )
    assert not findings.refusals
    return stack


def row(name, stack=""):
    return {"ID": f"id-{name}", "Spec": {"Name": name, "Labels": {NAMESPACE: stack}}}


def volume(name, stack="", options=None):
    return {"Name": name, "Labels": {NAMESPACE: stack}, "InUse": False, "Options": options}


IDLE = stack_with("volumes: ['v:/v']", "volumes: {v: {name: idle}}").services["shop_web"]
SWARM = Swarm(
    "shop",
    Present(
        network={"backend": {"Id": "id-backend", "Labels": {}}},
        secret={
            "payroll": row("payroll"),
            "shop_x_key": row("shop_x_key", "shop_x"),
            "old": row("old", "shop"),
        },
        config={"page": row("page")},
        service={"db": {"Spec": IDLE | {"Name": "db", "Labels": {}}}},
    ),
    [
        volume("pg"),
        volume("shop_x_pg", "shop_x"),
        volume("ours", "shop"),
        volume("etc", "shop", BIND),
    ],
)


def mounting(definition):
    return stack_with("volumes: ['v:/v']", f"volumes: {{v: {definition}}}")


@pytest.mark.parametrize(
    ("stack", "grant"),
    [
        (
            stack_with("secrets: [payroll]", "secrets: {payroll: {external: true}}"),
            "secret=payroll",
        ),
        (
            stack_with("secrets: [s]", "secrets: {s: {name: payroll, environment: V}}"),
            "secret=payroll",
        ),
        (
            stack_with("secrets: [s]", "secrets: {s: {name: id-payroll, environment: V}}"),
            "secret=payroll",
        ),
        (
            stack_with("secrets: [x_key]", "secrets: {x_key: {environment: V}}"),
            "secret=shop_x_key",
        ),
        (stack_with("secrets: [later]", "secrets: {later: {external: true}}"), "secret=later"),
        (stack_with("deploy: {labels: {swarmlet.routes: / auth=payroll}}"), "secret=payroll"),
        (stack_with("x-swarmlet: {routes: [/ forward-auth=db/a]}"), "service=db"),
        (stack_with("x-swarmlet: {routes: [/ forward-auth=web/a]}"), None),
        (stack_with("configs: [page]", "configs: {page: {external: true}}"), "config=page"),
        (stack_with("networks: [n]", "networks: {n: {name: backend}}"), "network=backend"),
        (stack_with("networks: [n]", "networks: {n: {name: id-backend}}"), "network=backend"),
        (stack_with("networks: [id-b]", "networks: {id-b: {external: true}}"), "network=id-b"),
        (mounting("{name: pg, external: true}"), "volume=pg"),
        (mounting("{name: pg}"), "volume=pg"),
        (mounting("{name: idle}"), "volume=idle"),
        (mounting("{name: shop_x_pg}"), "volume=shop_x_pg"),
        (mounting("""{name: '{{"pg"}}'}"""), 'volume={{"pg"}}'),
        (mounting("""{name: 'shop_{{"x_pg"}}'}"""), 'volume=shop_{{"x_pg"}}'),
        (stack_with("secrets: [s]", "secrets: {s: {environment: V}}"), None),
        (stack_with("secrets: [old]", "secrets: {old: {external: true}}"), None),
        (mounting("{}"), None),
        (mounting("{name: new}"), None),
        (mounting("{name: ours, external: true}"), None),
        (mounting("{name: '{{.Service.Name}}-{{.Task.Slot}}'}"), None),
    ],
)
def test_what_a_stack_has_not_created_needs_a_grant(stack, grant):
    faults = SWARM.faults(stack, (), allows_host=True)
    assert [text.partition("--grant ")[2] for text in faults] == [f"{grant}`"] * bool(grant)
    assert SWARM.faults(stack, [grant], allows_host=grant == 'volume={{"pg"}}') == []


def test_a_node_that_is_away_may_have_a_volume_of_that_name():
    swarm = replace(SWARM, is_complete=False)
    found = [swarm.needed(mounting(text)) for text in ("{name: new}", "{}", "{name: ours}")]
    assert found == [{"volume=new"}, set(), set()]


def test_the_note_of_an_export_opens_no_way_around():
    """It can set any field of a spec."""
    stack = stack_with("secrets: [s]", "secrets: {s: {environment: V}}")
    spec = stack.services["shop_web"]
    spec["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["SecretID"] = "id-payroll"
    spec["Labels"][NAMESPACE] = "other"
    label, secret = SWARM.faults(stack, (), allows_host=True)
    assert ("not labelled" in label, "secret=payroll" in secret) == (True, True)


@pytest.mark.parametrize(
    ("stack", "said"),
    [
        (stack_with("volumes: ['/:/host:ro']"), "mounts / of its host"),
        (mounting(json.dumps({"driver_opts": BIND})), "volume shop_v, a directory"),
        (mounting("""{driver_opts: {type: nfs, device: /, o: '{{"bi"}}nd'}}"""), "a directory"),
        (mounting("{name: etc, external: true}"), "volume etc, a directory"),
        (stack_with("privileged: true"), "is privileged"),
        (stack_with("devices: [/dev/sda]"), "has the device /dev/sda"),
        (stack_with("cap_add: [SYS_ADMIN, NET_RAW]"), "adds SYS_ADMIN,"),
        (stack_with("pid: host"), "shares a namespace"),
        (stack_with("network_mode: host"), "host's network"),
        (stack_with("security_opt: ['seccomp=unconfined']"), "seccomp"),
        (stack_with("userns_mode: host"), "without a user namespace"),
        (stack_with("group_add: [70000]"), "without a user namespace"),
    ],
)
def test_access_to_the_host_must_be_allowed(stack, said):
    (fault,) = SWARM.faults(stack, (), allows_host=False)
    assert (said in fault, "--allow-host-access" in fault) == (True, True)
    assert SWARM.faults(stack, (), allows_host=True) == []


def commit(site, *secrets, setting=""):
    """Return the stack's error after a round with a file that uses these external secrets."""
    top = {name: {"external": True} for name in secrets}
    stack = stack_with(f"secrets: {list(secrets)}, {setting}", f"secrets: {json.dumps(top)}")
    site.number, site.read = site.number + 1, lambda: stack
    site.settle()
    follow = site.client.get(PATH)["Follow"]
    assert bool(follow["Error"]) != (follow["Applied"] == f"v{site.number}")
    return follow["Error"]


@pytest.fixture
def secrets(site):
    for name in "a", "b", "c":
        site.client.post("/secrets/create", {"Name": name, "Data": "eA=="})


@pytest.mark.usefixtures("secrets")
def test_following_grants_what_the_file_names_then_and_a_flag_adds_others(site):
    site.follow("--grant secret=b")
    assert commit(site, "a") == commit(site, "b") == ""
    assert "`swarmlet stack follow shop --grant secret=c`" in commit(site, "a", "c")
    assert "secret=a, secret=b\n" in site.stack("following shop")[1]
    assert "is not one of secret=NAME" in site.stack("follow shop --grant userns=shop_web")[2]
    assert "give the repository" in site.stack("follow shop --grant secret=c --every 5s")[2]
    assert "secret=a, secret=b, secret=c." in site.stack("follow shop --grant secret=c")[1]
    assert commit(site, "c") == ""
    index = site.cluster.state.index
    site.settle()
    assert site.cluster.state.index == index
    site.follow()
    assert (commit(site, "c"), "secret=a" in commit(site, "a")) == ("", True)


@pytest.mark.usefixtures("secrets")
def test_a_later_commit_cannot_choose_the_first_grants(site):
    site.follow()
    assert "--allow-host-access" in commit(site, "a", setting="userns_mode: host")
    assert "secret=a" in commit(site, "a")
    site.follow()
    site.number = 0  # the server is down
    site.settle()
    assert "secret=a" in commit(site, "a")
    assert site.running() == {}


@pytest.mark.usefixtures("secrets")
def test_a_stack_that_an_earlier_release_has_followed_keeps_what_it_uses(site):
    site.follow("--allow-host-access")
    assert commit(site, "a", setting="userns_mode: host") == ""
    stored, draft = site.cluster.state.find(Table.FOLLOWED_STACK, "shop"), Draft(site.cluster.state)
    settings = {"URL": stored.settings["URL"]}
    old = type(stored)(id="shop", source="git")
    draft.put(replace(stored, settings=settings, grants=old.grants, grants_from=old.grants_from))
    site.cluster.commit(draft)
    assert "secret=b" in commit(site, "a", "b")
    assert commit(site, "a", setting="userns_mode: host, user: nobody") == ""
    assert "is privileged" in commit(site, "a", setting="privileged: true")


def test_a_site_deletes_what_an_earlier_hub_gave_it_of_others(site):
    compose = "{services: {web: {image: a}}, secrets: {k: {file: '${SWARMLET_SITE}'}}}"
    files = {"compose.yaml": compose, "/a": "USED", "/b": "OTHER", "/.env": "A=OTHER"}
    settings = {
        "ID": "1.1.1",
        "Site": "a",
        "Images": json.dumps({"a:latest": image(1), "a": image(1)}),
    }
    credentials = {"Project": Project(stack="shop", directory="/", files=files).pack()}
    body = {"Settings": settings, "Credentials": credentials | {"Variables": '{"B": "OTHER"}'}}
    site.client.call("PUT", f"{PATH}/follow", {"Source": "fleet", **body})

    def round_():
        stored = site.cluster.state.find(Table.FOLLOWED_STACK, "shop")
        given = {"settings": settings, "credentials": stored.credentials}
        source = FleetSource(Access(client=site.client, stack="shop", folder=Path(), **given))
        Reconciler(site.client, "shop", source, stored.generation).reconcile()
        return site.cluster.state.find(Table.FOLLOWED_STACK, "shop")

    stored = round_()
    kept = Project.unpack(stored.credentials["Project"]).files
    assert kept == {"compose.yaml": compose, "/a": "USED", "/.env": ""}
    assert (stored.credentials["Variables"], round_()) == ("{}", stored)
