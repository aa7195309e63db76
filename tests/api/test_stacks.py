"""What each role may do with the revisions of stacks and with followed stacks."""

import dataclasses

from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.model import NAMESPACE
from tests.api.signedin import Gated

PATH = "/swarmlet/stacks/shop"
FOLLOW = {
    "Source": "git",
    "Settings": {"URL": "https://git.example.com/shop"},
    "Credentials": {"Token": "hunter2", "Variable.A": "hunter2"},
}


async def test_viewers_read_operators_roll_back_and_admins_follow(api):
    draft = Draft(api.fake.cluster.state)
    draft.put(dataclasses.replace(draft.state.cluster, level=SCHEMA))
    api.fake.cluster.commit(draft)
    task = {"ContainerSpec": {"Image": "app:1", "Env": ["A=hunter2"], "Args": ["hunter2"]}}
    spec = {"Name": "shop_web", "Labels": {NAMESPACE: "shop"}, "TaskTemplate": task}
    await api.call("POST", f"{PATH}/revisions", {})
    await api.call("POST", "/services/create", spec)
    await api.call("POST", f"{PATH}/revisions/1/finish", {"State": "deployed"})
    site = Gated(api)
    viewer, operator, admin = [
        await site.add(role, role) for role in ("viewer", "operator", "admin")
    ]

    assert (await site.ask(operator, "PUT", f"{PATH}/follow", FOLLOW)).status == 403
    assert (await site.ask(admin, "PUT", f"{PATH}/follow", FOLLOW)).status == 200
    assert b"hunter2" not in (await site.ask(admin, "GET", PATH)).text
    assert b"hunter2" in (await site.ask(admin, "GET", f"{PATH}/revisions/1")).text
    for path in (PATH, f"{PATH}/revisions/1", "/swarmlet/stacks", "/swarmlet/history"):
        reply = await site.ask(viewer, "GET", path)
        assert (reply.status, b"hunter2" in reply.text) == (200, False)

    assert (await site.ask(viewer, "POST", f"{PATH}/rollback?to=1")).status == 403
    assert (await site.ask(operator, "POST", f"{PATH}/rollback?to=1")).json == {"Number": 2}
    assert (await site.ask(viewer, "GET", PATH)).json["Revisions"][-1]["By"]["Name"] == "operator"
    assert (await site.ask(operator, "POST", f"{PATH}/revisions/2/finish", {})).status == 403
