"""The history: what it says of a change, how large it gets, and going back by it."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest

from swarmlet.api.cluster.differences import DIFFERENCES_MAX
from swarmlet.api.cluster.redaction import MASK
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.manager import history, webroots
from swarmlet.model import Replicated, Table
from swarmlet.util.codec import pack
from tests.api.signedin import Gated
from tests.api.test_roles import SPEC, stored, update


@pytest.fixture
async def site(api):
    site = Gated(api)
    site.anna = await site.add("anna", "admin")
    assert (await site.ask(site.anna, "POST", "/services/create", SPEC)).status == 201
    return site


async def entries(site, query=""):
    return (await site.ask(site.anna, "GET", f"/swarmlet/history{query}")).json


def container(**fields):
    return lambda spec: spec["TaskTemplate"]["ContainerSpec"].update(fields)


def replicas(count):
    return lambda spec: spec["Mode"]["Replicated"].update(Replicas=count)


def differences(entry):
    return {
        one["Field"].rpartition("Spec.")[2]: (one["Old"], one["New"])
        for one in entry["Differences"]
    }


async def test_an_entry_has_the_caller_and_the_difference_and_is_part_of_the_change(site):
    await update(site, site.anna, container(Image="app:2", Env=["DB=other", "NEW=1"]))
    await update(site, site.anna, lambda spec: None)  # changes nothing
    changed, created = await entries(site, "?service=web")
    assert changed["By"] == {"Name": "anna", "Via": "token", "Detail": "laptop"}
    assert [(one["Revision"], one["Action"]) for one in (created, changed)] == [
        (1, "create"),
        (2, "update"),
    ]
    assert differences(changed) == {
        "Image": ("app:1", "app:2"),
        "Env.DB": (MASK, MASK),
        "Env.FROM_NODE": (MASK, ""),
        "Env.NEW": ("", MASK),
    }
    await update(site, site.anna, replicas(0))
    state = site.fake.cluster.state
    (service,) = state.services.values()
    assert history.entries(state)[-1].version == service.version  # the index of one Raft entry


async def test_other_objects_are_recorded_without_what_is_secret(site):
    for method, path, document in (
        ("POST", "/secrets/create", {"Name": "key", "Data": "aHVudGVyMg=="}),
        ("DELETE", "/secrets/key", None),
        ("POST", "/networks/create", {"Name": "lan", "Driver": "overlay"}),
        ("POST", "/swarmlet/users", {"Name": "otto"}),
        ("POST", "/swarmlet/users/otto/update", {"Role": "operator"}),
        ("POST", "/swarmlet/users/otto/password", {"Password": "hunter2hunter2"}),
        ("POST", "/swarmlet/users/otto/tokens", {"Name": "ci"}),
    ):
        assert (await site.ask(site.anna, method, path, document)).status < 300
    found = (await entries(site, "?limit=7"))[::-1]
    assert [(one["Action"], one["Kind"], one["Name"], differences(one)) for one in found] == [
        ("create", "secret", "key", {}),
        ("remove", "secret", "key", {}),
        ("create", "network", "lan", {"Driver": ("", "overlay")}),
        ("create", "user", "otto", {"Role": ("", "viewer")}),
        ("update", "user", "otto", {"Role": ("viewer", "operator")}),
        ("update", "user", "otto", {"Password": ("", MASK)}),
        ("update", "user", "otto", {"Tokens.ci": ("", "active")}),
    ]


async def test_a_new_root_for_web_sites_is_recorded(site, api):
    cluster = api.fake.cluster
    draft = Draft(cluster.state)
    draft.put(replace(cluster.state.cluster, level=SCHEMA))
    draft.put(webroots.new_root(cluster.state))
    cluster.commit(draft)
    assert (await site.ask(site.anna, "POST", "/swarmlet/ingress/ca/rotate", {})).status == 204
    found = {one["Name"]: differences(one) for one in await entries(site, "?limit=2")}
    assert found["swarm-ca"] == {"Root": (MASK, MASK)}
    assert "ValidUntil" in found["swarm-ca-previous"]


async def test_a_rollback_goes_to_any_revision_that_is_kept(site, monkeypatch):
    monkeypatch.setattr(history, "SPECS_MAX", 3)
    first, otto = stored(site), await site.add("otto", "operator")
    await update(site, site.anna, container(Image="app:2", Env=[]))
    await update(site, site.anna, replicas(5))
    assert (await update(site, otto, dict.clear, "&rollback=1")).status == 200
    assert stored(site) == first
    found = await entries(site, "?service=web")
    assert (found[0]["Action"], found[0]["By"]["Name"]) == ("rollback", "otto")
    assert [one["Restorable"] for one in found] == [True, True, True, False]
    for revision in (1, 99):
        refused = await update(site, otto, dict.clear, f"&rollback={revision}")
        assert (refused.status, "those kept are 2, 3, 4" in refused.message) == (400, True)
    assert (await update(site, otto, dict.clear, "&rollback=0")).status == 400
    await update(site, otto, dict.clear, "&rollback=3")
    assert stored(site).mode == Replicated(5)


async def test_a_removed_service_keeps_its_history_and_none_of_its_variables(site):
    await site.ask(site.anna, "DELETE", "/services/web")
    assert [one["Action"] for one in await entries(site, "?service=web")] == ["remove", "create"]
    rows = site.fake.cluster.state.rows(Table.HISTORY).values()
    assert not any(b"hunter2" in pack(row) for row in rows)
    await site.ask(site.anna, "POST", "/services/create", SPEC)
    assert [one["Revision"] for one in await entries(site, "?service=web")] == [1]
    assert (await site.ask(site.anna, "GET", "/swarmlet/history?service=typo")).status == 404


async def test_it_is_bounded_in_count_and_bytes(site, monkeypatch):
    monkeypatch.setattr(history, "ENTRIES_MAX", 10)
    for count in range(15):
        await update(site, site.anna, replicas(count % 2))
    assert [one["ID"] for one in await entries(site)] == list(range(16, 6, -1))
    monkeypatch.setattr(history, "BYTES_MAX", 100_000)
    for number in range(8):
        labels = {f"{number}{key}" * 50: "\N{SNOWMAN}" * 200 for key in range(30)}
        await update(site, site.anna, lambda spec, labels=labels: spec.update(Labels=labels))
        rows = site.fake.cluster.state.rows(Table.HISTORY).values()
        assert sum(len(pack(row)) for row in rows) <= 100_000
    newest = (await entries(site))[0]
    assert (len(newest["Differences"]), newest["Omitted"]) == (DIFFERENCES_MAX, 60 - 24)
    big = copy.deepcopy(SPEC) | {"Name": "big", "Labels": {str(n): "x" * 4000 for n in range(10)}}
    assert (await site.ask(site.anna, "POST", "/services/create", big)).status == 201
    assert (await entries(site))[0]["Restorable"] is False


async def test_invitations_are_listed_checked_and_revoked(site):
    async def check(token):
        asked = {"Token": token, "DryRun": True}
        return (await site.call("POST", "/swarmlet/invitations/accept", asked)).status

    invite = site.anna, "POST", "/swarmlet/invitations"
    tokens = [
        (await site.ask(*invite, {"Role": role})).json["Token"] for role in ("admin", "viewer")
    ]
    listed = await site.ask(site.anna, "GET", "/swarmlet/invitations")
    assert [(one["Role"], one["By"]) for one in listed.json] == [
        ("admin", "anna"),
        ("viewer", "anna"),
    ]
    assert [await check(token) for token in tokens * 2] == [200] * 4
    path = f"/swarmlet/invitations/{listed.json[0]['ID']}"
    assert [(await site.ask(site.anna, "DELETE", path)).status for _ in range(2)] == [204, 404]
    assert [await check(token) for token in tokens] == [403, 200]
    last = (await entries(site))[0]
    assert (last["Action"], last["Kind"], last["Name"]) == ("remove", "invitation", "admin")


async def test_it_tells_who_has_begun_a_reboot(site, api):
    draft = Draft(api.fake.cluster.state)
    draft.put(replace(draft.state.cluster, level=SCHEMA))
    api.fake.cluster.commit(draft)
    await site.ask(site.anna, "POST", "/swarmlet/reboot", {"All": True, "Force": True})
    newest = (await entries(site))[0]
    assert (newest["By"]["Name"], newest["Action"], newest["Kind"]) == ("anna", "create", "reboot")
