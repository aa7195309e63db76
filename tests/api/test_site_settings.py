"""The settings of a site through the API, and the orders of its hub, with a fake cluster."""

from dataclasses import replace

import pytest

from swarmlet.api.fleet import siteupgrade
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.model import Fleet, Table
from tests.api import test_upgrade
from tests.api.test_upgrade import DATA, PACKAGE, UPLOAD

folders = test_upgrade.folders
PATH = "/swarmlet/site/settings"
#: The fake cluster's clock shows 22:13 in UTC.
CLOSED, OPEN = ({"window": text, "time_zone": "UTC"} for text in ("02:00-04:00", "22:00-23:00"))


@pytest.fixture
def site(api):
    draft = Draft(api.fake.cluster.state)
    draft.put(replace(draft.state.cluster, level=SCHEMA))
    draft.put(Fleet(site="shop"))
    api.fake.cluster.commit(draft)
    return api


def alerts(path):
    return {"alerts": {"ops": {"to": f"https://a.example/{path}"}}}


async def order(site, id_, settings, **more):
    body = {"ID": id_, "Settings": settings, "Waits": True, **more}
    return (await site.call("POST", f"{PATH}/order", body)).json


def hook(site):
    return site.fake.cluster.state.find(Table.ALERT, "ops").url.rpartition("/")[2]


async def test_only_a_later_revision_waits_for_the_window(site):
    await site.call("POST", PATH, {"maintenance": CLOSED})
    assert not (await order(site, "2.10.0", alerts("first")))["DueAt"]
    assert not (await order(site, "2.10.11", alerts("variable")))["DueAt"]
    assert (await order(site, "3.12.11", alerts("later")))["DueAt"]
    assert hook(site) == "variable"
    await order(site, "1.13.11", alerts("earlier"), Earlier=True)
    assert (await order(site, "1.5.0", alerts("of a restored hub")))["ID"] == "1.13.11"
    assert hook(site) == "earlier"


async def test_settings_that_are_there_already_write_nothing(site):
    await order(site, "1.10.0", alerts("hunter2"))
    index = site.fake.cluster.state.index
    await order(site, "1.10.0", alerts("hunter2"))
    shown = await site.call("GET", PATH)
    assert (await site.call("POST", PATH, shown.json)).json["Changes"] == {}
    assert (site.fake.cluster.state.index, b"hunter2" in shown.text) == (index, False)


async def test_one_bad_section_keeps_all_from_being_applied(site):
    index, bad = site.fake.cluster.state.index, {"dashboard": {"certificate": "none"}}
    reply = await site.call("POST", PATH, alerts("a") | bad | {"swarm": {"image_copies": 3}})
    assert (reply.status, reply.message.startswith("dashboard: ")) == (400, True)
    assert site.fake.cluster.state.index == index


async def test_an_upgrade_begins_only_within_the_window(site, monkeypatch):
    survey = siteupgrade.survey

    async def as_packaged(node, view):
        hosts = await survey(node, view)
        return [replace(one, report=replace(one.report, current="0.1.0")) for one in hosts]

    monkeypatch.setattr(siteupgrade, "survey", as_packaged)
    await site.call("PUT", UPLOAD, body=DATA)
    body = {"ID": "1.10.0", "Request": {"Packages": [PACKAGE]}, "Waits": True}
    for window in (CLOSED, OPEN):
        await site.call("POST", PATH, {"maintenance": window})
        found = (await site.call("POST", "/swarmlet/fleet/upgrade/order", body)).json
        assert bool(found.get("DueAt")) == (window is CLOSED), found
        assert bool(site.fake.cluster.state.rows(Table.UPGRADE)) == (window is OPEN)
