"""Refusals have a code beside their message, by which our clients decide."""

from __future__ import annotations

import json

from swarmlet.client.sync import refusal_of
from tests.api.fake import H2

SERVICE = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
}
SECRET = {"Name": "key", "Data": "YQ=="}


async def test_each_refusal_has_its_code_also_from_another_node(api):
    await api.call("POST", "/services/create", SERVICE)
    await api.call("POST", "/secrets/create", SECRET)
    version = (await api.call("GET", "/secrets/key")).json["Version"]["Index"]
    cases = [
        ("name-taken", "POST", "/services/create", SERVICE),
        ("name-taken", "POST", "/secrets/create", SECRET),
        ("out-of-sequence", "POST", "/services/web/update?version=0", SERVICE),
        ("immutable", "POST", f"/secrets/key/update?version={version}", SECRET | {"Data": "Yg=="}),
        ("no-such-service", "GET", "/services/none", None),
        ("no-such-volume", "GET", "/swarmlet/nodes/h1/volumes/none/contents", None),
        ("no-such-node", "GET", "/swarmlet/nodes/none/volumes/none/archive", None),
        ("no-such-image", "GET", "/images/none/json", None),
        ("unknown-route", "GET", "/swarmlet/none", None),
        ("invalid", "POST", "/services/create", {"Name": 1}),
    ]
    for code, *call in cases:
        assert (await api.call(*call)).json.get("code") == code, call
        assert (await api.call(*call, node=H2)).json.get("code") == code, call


def test_the_words_of_a_refusal_count_only_if_it_has_no_code():
    of_1_0 = {"message": "update out of sequence: service is at version 3, not 2"}
    assert refusal_of(json.dumps(of_1_0).encode(), 409).is_overtaken
    assert not refusal_of(json.dumps(of_1_0 | {"code": "invalid"}).encode(), 400).is_overtaken
