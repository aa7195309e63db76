"""Reboots that a hub or a user orders, at a site with a fake cluster."""

from dataclasses import replace

from swarmlet.cluster.state import Draft
from swarmlet.manager import reboots
from tests.api import test_site_settings
from tests.api.test_site_settings import CLOSED
from tests.api.test_upgrade import PACKAGE

site = test_site_settings.site
LATER = 4e9


async def order(site, id_="1.10.0", at=LATER, **request):
    body = {"ID": id_, "IssuedAt": at, "Waits": True, "Request": request}
    return (await site.call("POST", "/swarmlet/fleet/reboot/order", body)).json


def stored(site):
    return reboots.stored(site.fake.cluster.state)


def change(site, **fields):
    draft = Draft(site.fake.cluster.state)
    draft.put(replace(stored(site), **fields))
    site.fake.cluster.commit(draft)


async def test_an_order_is_carried_out_once_and_resumed_with_the_nodes_that_are_left(site):
    assert (await order(site, Force=True))["State"] == "deploying"
    first, *others = stored(site).pending
    change(site, done=(first,), pending=tuple(others), halted="it is not back")
    assert await order(site) == {"ID": "1.10.0", "State": "failed", "Message": "it is not back"}
    await order(site, "1.20.0", Force=True)
    assert (stored(site).halted, stored(site).pending) == ("", tuple(others))
    change(site, step=reboots.COMPLETE)
    assert (await order(site, "1.20.0"))["State"] == "deployed"

    assert (await site.call("POST", "/swarmlet/reboot", {"All": True, "Force": True})).status == 202
    await site.call("DELETE", "/swarmlet/reboot")
    assert (await order(site, "1.20.0"))["State"] == "deployed", "a user's reboot is not the hub's"


async def test_nodes_that_have_joined_since_do_not_reboot(site):
    await order(site, at=-1.0)
    assert (stored(site).step, stored(site).pending) == (reboots.COMPLETE, ())


async def test_no_upgrade_begins_during_a_reboot(site):
    await site.call("POST", "/swarmlet/reboot", {"All": True, "Force": True})
    refused = await site.call("POST", "/swarmlet/upgrade?plan=1", {"Packages": [PACKAGE]})
    assert (refused.status, "a reboot is under way" in refused.json["message"]) == (409, True)


async def test_it_waits_for_the_window(site):
    await site.call("POST", test_site_settings.PATH, {"maintenance": CLOSED | {"reboot": True}})
    assert (await order(site))["DueAt"]
    assert stored(site) is None
    assert (await site.call("GET", test_site_settings.PATH)).json["maintenance"]["reboot"]
