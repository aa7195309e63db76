"""The API of upgrades: what it refuses, and how a package gets from node to node."""

import hashlib
from dataclasses import replace

import pytest

from swarmlet.api.cluster.upgradesurvey import survey
from swarmlet.api.host import installation
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.daemon import upgrader
from swarmlet.manager import upgrades
from swarmlet.manager.upgrades import Copy
from swarmlet.model import Package
from tests.api.fakecluster import H1

PATH = "/swarmlet/upgrade"
DATA = bytes(range(256)) * 4000
DIGEST = f"sha256:{hashlib.sha256(DATA).hexdigest()}"
UPLOAD = f"{PATH}/packages/{DIGEST}?size={len(DATA)}"
PACKAGE = {"Digest": DIGEST, "Size": len(DATA), "Version": "9.0", "Architecture": "amd64"}
PACKAGE |= {"Level": SCHEMA, "OldestLevel": 1}


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    monkeypatch.setattr(installation, "_folder", lambda call: tmp_path / call.node.status.node_id)


async def test_a_copy_that_broke_off_goes_on_where_it_was(api, tmp_path):
    leader = api.fake.nodes[H1]

    async def hosts():
        return await survey(leader, leader.control.view)

    assert (await api.call("PUT", UPLOAD, body=DATA)).status == 200
    worker = (await hosts())[0].id
    there = UPLOAD.replace(PATH, installation.PATH)
    assert (await api.call("PUT", there, body=DATA[:1000], node=worker)).status == 503
    target, *_, source = await hosts()
    package = Package("amd64", DIGEST, len(DATA))
    assert (source.has(package), target.has(package)) == (True, False)
    with (tmp_path / H1 / DIGEST).open("r+b") as file:
        file.write(b"these bytes are not sent again")
    await upgrader._copy(leader, Copy(package, source, target))
    assert [file.read_bytes() for file in (tmp_path / worker).iterdir()] == [DATA]


@pytest.mark.parametrize("body", [DATA[::-1], DATA + b"more"], ids=["other", "longer"])
async def test_other_bytes_are_not_kept(api, tmp_path, body):
    assert "does not have the digest" in (await api.call("PUT", UPLOAD, body=body)).message
    assert list((tmp_path / H1).iterdir()) == []


async def test_a_package_is_refused_if_the_disk_would_be_nearly_full(api, monkeypatch):
    monkeypatch.setattr("swarmlet.upgrade.layout.SPARE_BYTES", 2**60)
    refused = await api.call("PUT", UPLOAD, body=b"x")
    assert (refused.status, refused.message[:21]) == (507, "not enough free space")


@pytest.mark.parametrize(
    ("order", "reason"),
    [
        ({}, "packages of one version"),
        ({"Packages": [PACKAGE, PACKAGE | {"Version": "9.1"}]}, "packages of one version"),
        ({"Packages": [PACKAGE | {"Digest": "../x"}]}, "a digest is"),
        ({"Packages": [PACKAGE | {"Version": "../x"}]}, "invalid"),
        ({"Packages": [PACKAGE], "Timeout": 10**15}, "an hour at most"),
        ({"Packages": [PACKAGE]}, "has not been uploaded"),
    ],
)
async def test_a_wrong_order_starts_nothing(api, order, reason):
    assert reason in (await api.call("POST", PATH, order)).message
    assert (await api.call("GET", PATH)).status == 404


async def test_an_upgrade_is_a_condition_and_says_why_it_has_halted(api):
    def put(row):
        draft = Draft(api.fake.cluster.state)
        draft.put(row)
        api.fake.cluster.commit(draft)

    async def conditions():
        found = (await api.call("GET", "/swarmlet/status")).json["Conditions"]
        return [(one["ID"], one["Severity"]) for one in found if one["ID"].startswith("upgrade")]

    put(replace(api.fake.cluster.state.cluster, level=SCHEMA))
    await api.call("PUT", UPLOAD, body=DATA)
    assert (await api.call("POST", PATH, {"Packages": [PACKAGE]})).status == 202
    assert await conditions() == [("upgrade", "note")]
    assert {node["State"] for node in (await api.call("GET", PATH)).json["Nodes"]} == {"manual"}
    put(replace(upgrades.stored(api.fake.nodes[H1].control.view), halted="h2: it ended"))
    assert await conditions() == [("upgrade-halted", "warning")]
