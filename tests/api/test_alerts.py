"""The API of alerts, and that nothing shows a URL."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from swarmlet.api.backend import AlertFailure
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.manager.alerts import admit
from swarmlet.model import Alert, AlertState, Incident
from swarmlet.model.alerts import ALERTS_MAX, shown_url, without_secrets
from tests.addons.alerts.webhook import on_loopback
from tests.api.fakecluster import H1

PATH = "/swarmlet/alerts"
URL = "https://anna:s3cret@hooks.test/s3cret?key=s3cret"
SECOND = 10**9


async def add(api, name="shop", **fields):
    cluster = api.fake.cluster
    draft = Draft(cluster.state)
    draft.put(replace(cluster.state.cluster, level=SCHEMA))
    cluster.commit(draft)
    return await api.call("POST", PATH, {"Name": name, "URL": URL, **fields})


async def test_an_alert_is_added_listed_silenced_and_removed(api):
    assert (await add(api)).json == {"Name": "shop"}
    assert (await add(api)).status == 409
    listed = await api.call("GET", PATH)
    assert b"s3cret" not in listed.text
    assert "s3cret" not in repr(api.fake.cluster.state)
    (shown,) = listed.json
    assert shown["Receiver"] == "https://hooks.test/xxxxx"
    assert (shown["After"], shown["Heartbeat"], shown["State"]) == (60 * SECOND, 0, "active")

    async def silences():
        shown = (await api.call("GET", f"{PATH}/shop")).json
        return shown["State"], [one["Condition"] for one in shown["Silences"]]

    silence = f"{PATH}/shop/silence"
    for condition in "node-down/h3", "job-failed":
        assert (await api.call("POST", silence, {"Condition": condition})).status == 204
    assert await silences() == ("active", ["node-down/h3", "job-failed"])
    assert "node-down" in (await api.call("POST", silence, {"Condition": "h3"})).message
    assert (await api.call("POST", silence, {"Duration": 0})).status == 400
    await api.call("POST", silence, {"Duration": 60 * SECOND})
    await api.call("DELETE", f"{silence}?condition=job-failed")
    assert await silences() == ("silenced", ["node-down/h3", ""])
    assert (await api.call("DELETE", f"{silence}?condition=job-failed")).status == 404
    await api.call("DELETE", silence)
    assert await silences() == ("active", [])

    assert (await api.call("DELETE", f"{PATH}/shop")).status == 204
    assert (await api.call("GET", f"{PATH}/shop")).status == 404


async def test_what_is_refused_is_named_without_quoting_the_url(api):
    for fields, said in (
        ({"Name": URL}, "Name: is a URL"),
        ({"Name": "a b"}, "Name"),
        ({"URL": "hooks.test/s3cret"}, "must be one URL"),
        ({"URL": ["s3cret"]}, "must be one URL"),
        ({"URL": f"{URL}\n{URL}"}, "must be one URL"),
        ({"URL": "https://anna:s3cret/x@hooks.test"}, "%2F"),
        ({"URL": "https://[s3cret"}, "no valid host"),
        ({"URL": URL + "x" * 2048}, "more than 2048"),
        ({"URL": "nosuch://s3cret/s3cret"}, "Apprise does not accept"),
        ({"After": -1}, "After"),
        ({"Heartbeat": SECOND}, "from 10 seconds"),
        ({"Severity": "note"}, "warning or critical"),
    ):
        reply = await add(api, **fields)
        assert (reply.status, said in reply.message) == (400, True), reply.message
        assert "s3cret" not in reply.message
    for number in range(ALERTS_MAX):
        assert (await add(api, f"a{number}")).status == 201
    assert "at most" in (await add(api)).message


async def test_a_test_message_and_a_failing_receiver(api, tmp_path):
    with on_loopback(tmp_path) as (hook, address):
        await add(api, URL=f"http://{address}/s3cret")
        assert (await api.call("POST", f"{PATH}/shop/test")).status == 204
        assert [(one["Type"], one["Node"]) for one in hook.messages()] == [("test", "h1")]
        hook.answer_with(400, "no such channel: ")
        alerting = api.fake.nodes[H1].alerting = Mock(**{"failures.return_value": {}})
        refusal = await api.call("POST", f"{PATH}/shop/test")
    error = "the receiver has answered with status 400: no such channel: /xxxxx"
    assert (refusal.status, refusal.message) == (502, f"alert shop: {error}")
    alerting.tested.assert_called_once_with("shop", error)

    async def reported():
        conditions = (await api.call("GET", "/swarmlet/status")).json["Conditions"]
        return [one["Cause"] for one in conditions if one["ID"] == "alert-failing/shop"]

    alerting.failures.return_value = {"shop": AlertFailure("no route", 1e9, 1)}
    shown = (await api.call("GET", f"{PATH}/shop")).json
    assert (shown["State"], shown["Failure"]["Error"]) == ("failing", "no route")
    assert await reported() == []
    alerting.failures.return_value = {"shop": AlertFailure("no route", 1e9, 3)}
    assert await reported() == ["no route"]


def test_a_silence_keeps_the_incidents_that_were_stored_meanwhile():
    read = Alert(id="shop", url=URL, version=1)
    state = AlertState(incidents=(Incident(id="x@1", condition="x", since=1.0),))
    stored = admit(Mock(), replace(read, silences={"": 5.0}), replace(read, version=2, state=state))
    assert (stored.state, stored.silences) == (state, {"": 5.0})


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://10.0.0.5:8080/", "http://10.0.0.5:8080"),
        ("HTTPS://token@hooks.test?token", "https://hooks.test/xxxxx"),
        ("https://anna:123/rest@hooks.test", "https://xxxxx"),
        ("tgram://123:token/456", "tgram://xxxxx"),
    ],
)
def test_how_a_url_is_shown(url, shown):
    assert shown_url(url) == shown


def test_an_error_loses_the_words_of_the_url_in_any_spelling():
    url = "https://anna:P%40ss@hooks.test/T0-ken"
    said = without_secrets("hooks.test refuses ANNA, p@ss, P%40ss and /t0-ken", url)
    assert said == "hooks.test refuses xxxxx, xxxxx@xxxxx, xxxxx%xxxxx and /xxxxx-xxxxx"
