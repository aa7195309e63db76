"""What a file can say about its services' data, and which services it has only renamed."""

import json

import pytest

from swarmlet.stack.compose.translate import read_text
from swarmlet.stack.document import Findings
from swarmlet.stack.plan import Present
from swarmlet.stack.renames import predecessors

VOLUMES = {
    "data": {},
    "other": {},
    "copied": {"driver_opts": {"copies": 2, "size": "1g"}},
    "share": {"driver_opts": {"type": "nfs", "device": ":/export"}},
}


def read(findings=None, **services):
    whole = {name: {"image": "postgres:17", **one} for name, one in services.items()}
    text = json.dumps({"services": whole, "volumes": VOLUMES})
    return read_text("shop", text, findings or Findings())


def mounting(*volumes, **more):
    return {"volumes": list(volumes), **more}


def with_keys(**keys):
    return mounting("data:/data", "/srv/cache:/cache", **{"x-swarmlet": keys})


@pytest.mark.parametrize(
    ("old", "new", "alike"),
    [
        (mounting("data:/data"), mounting("data:/data", image="postgis"), [True]),
        (mounting("copied:/data"), mounting("copied:/data"), [True]),
        (mounting("/srv/db:/data"), mounting("/srv/db:/data", image="postgres:18"), [True]),
        (mounting("/srv/db:/data"), mounting("/srv/db:/data", image="samba"), [False]),
        (mounting("data:/data"), mounting("data:/import"), [False]),
        (mounting("data:/data"), mounting("other:/data"), []),
        (mounting("data:/data:ro"), mounting("data:/data"), []),
        (mounting("share:/data"), mounting("share:/data"), []),
        (mounting("/var/log:/log"), mounting("/var/log:/log"), []),
        (mounting("data:/data", deploy={"mode": "replicated-job"}), mounting("data:/data"), []),
        (mounting("data:/data"), with_keys(share_volumes=True), []),
    ],
)
def test_a_service_that_left_the_file_may_be_the_new_ones_old_self(old, new, alike):
    present = Present({}, {}, {}, {"shop_db": {"Spec": read(db=old).services["shop_db"]}})
    assert [one.is_alike for one in predecessors(read(pg=new), "shop_pg", present)] == alike
    for kept in (old, {**old, "profiles": ["other"]}):
        assert not list(predecessors(read(pg=new, db=kept), "shop_pg", present))


def test_the_keys_become_labels():
    db = with_keys(share_volumes=True, start_empty=["a", "b"], movable_mounts="/cache")
    assert read(db=db).services["shop_db"]["Labels"].items() >= {
        ("swarmlet.share-volumes", "true"),
        ("swarmlet.start-empty", "a,b"),
        ("swarmlet.movable-mounts", "/cache"),
    }


@pytest.mark.parametrize(
    "keys", [{"start_empty": True}, {"movable_mounts": ["/data"]}, {"share_volumes": "data"}]
)
def test_a_key_that_would_have_no_effect_is_refused(keys):
    read(findings := Findings(), db=with_keys(**keys))
    (refusal,) = findings.refusals
    assert next(iter(keys)) in str(refusal)
